/** @import { Messenger } from "../client/index.js" */
/** @import { Bubble } from "./bubble.js" */

/** The loaded messages of a conversation that the user has not seen. */
export class UnreadMessages {
  /** @type {Set<Bubble>} */
  #bubbles = new Set();
  /**
   * Disappearing messages that the user has passed. They stay unread, because their timers would
   * otherwise start and run out unseen.
   * @type {WeakSet<Bubble>}
   */
  #passed = new WeakSet();
  #messenger;
  #user;

  /** @param {Messenger} messenger @param {string} user */
  constructor(messenger, user) {
    this.#messenger = messenger;
    this.#user = user;
  }

  get size() {
    return this.#bubbles.size;
  }

  /** The number in the database, which includes those that are not loaded. */
  async countStored() {
    const conversations = await this.#messenger.conversations();
    return conversations.find(({ user }) => user === this.#user)?.unread ?? 0;
  }

  /** @param {Bubble} bubble */
  add(bubble) {
    if (bubble.message.state === "unread") this.#bubbles.add(bubble);
  }

  /** @param {Bubble} bubble */
  delete(bubble) {
    this.#bubbles.delete(bubble);
  }

  /** Whether the log has to keep a message from leaving the screen. @param {Bubble} bubble */
  isAhead(bubble) {
    return this.#bubbles.has(bubble) && !this.#passed.has(bubble);
  }

  /** Their sender sees these messages as read. @param {Bubble[]} bubbles */
  markShown(bubbles) {
    this.#mark("markShown", bubbles);
  }

  /** Ends the state `unread` without a read receipt. @param {Bubble[]} bubbles */
  markSkipped(bubbles) {
    const disappears = (/** @type {Bubble} */ { message }) => Boolean(message.expiresAt);
    for (const bubble of bubbles.filter(disappears)) this.#passed.add(bubble);
    this.#mark(
      "markSkipped",
      bubbles.filter((bubble) => !disappears(bubble)),
    );
  }

  /** @param {"markShown" | "markSkipped"} call @param {Bubble[]} bubbles */
  #mark(call, bubbles) {
    const unread = bubbles.filter((bubble) => this.#bubbles.delete(bubble));
    if (unread.length === 0) return;
    const ids = unread.map(({ message }) => message.id);
    this.#messenger[call](this.#user, ids).catch(() => {
      for (const bubble of unread) this.#bubbles.add(bubble);
    });
  }
}
