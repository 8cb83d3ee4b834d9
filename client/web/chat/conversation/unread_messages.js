/** @import { Messenger } from "../client/index.js" */
/** @import { Bubble } from "./bubble.js" */

const ROUNDING_PIXELS = 1;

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
  /** @type {WeakSet<Bubble>} */
  #seenTops = new WeakSet();
  /** @type {WeakSet<Bubble>} */
  #seenBottoms = new WeakSet();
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

  /**
   * Marks the messages as read that the user could see whole: both edges have been on the screen,
   * and the file is ready.
   * @param {Bubble[]} bubbles @param {DOMRect} screen
   */
  markSeen(bubbles, screen) {
    const isOnScreen = (/** @type {number} */ y) =>
      y >= screen.top - ROUNDING_PIXELS && y <= screen.bottom + ROUNDING_PIXELS;
    const seen = [];
    for (const bubble of bubbles) {
      if (!this.#bubbles.has(bubble) || bubble.attachment?.isReady === false) continue;
      const { top, bottom } = bubble.element.getBoundingClientRect();
      if (isOnScreen(top)) this.#seenTops.add(bubble);
      if (isOnScreen(bottom)) this.#seenBottoms.add(bubble);
      if (this.#seenTops.has(bubble) && this.#seenBottoms.has(bubble)) seen.push(bubble);
    }
    this.#mark("markShown", seen);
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
