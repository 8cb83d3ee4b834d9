/** @import { Message, MessageState, Messenger } from "../client/index.js" */
import { AttachmentView } from "../files/attachment_view.js";
import { createTime, linkify, summarize } from "../format.js";
import {
  create,
  createButton,
  createIcon,
  showError,
  touchScreen,
  updateChildren,
} from "../page.js";

/**
 * @typedef {object} BubbleContext
 * @property {Messenger} messenger
 * @property {import("../files/file_cache.js").FileCache} files
 * @property {(bubble: Bubble) => void} openMenu
 * @property {(message: Message) => Promise<void>} reveal
 */

const OWN_STATES = ["waiting", "sent", "delivered", "read", "failed"];

/** A message in the log. It has elements only while it is near the visible part. */
export class Bubble {
  /** @type {AttachmentView | undefined} */
  attachment;
  #context;
  /** @type {{item: HTMLElement, details: HTMLElement, menu: HTMLElement, quote?: HTMLElement} | undefined} */
  #parts;

  /** @param {Message} message @param {BubbleContext} context */
  constructor(message, context) {
    this.message = message;
    this.#context = context;
  }

  get isOwn() {
    return OWN_STATES.includes(this.message.state);
  }

  get isRendered() {
    return Boolean(this.#parts);
  }

  get element() {
    if (this.#parts) return this.#parts.item;
    const openMenu = () => this.#context.openMenu(this);
    const item = create("li", { className: this.isOwn ? "own" : "received" });
    item.onclick = ({ target }) => {
      const isControl = target instanceof Element && target.closest("a, button, audio, video");
      if (touchScreen.matches && !isControl) openMenu();
    };
    const menu = createButton({ className: "actions", ariaLabel: "Actions" }, openMenu);
    this.#parts = { item, menu, details: create("span", { className: "details" }) };
    this.#render();
    return item;
  }

  release() {
    this.#parts = undefined;
    this.#releaseAttachment();
  }

  #releaseAttachment() {
    this.attachment?.release();
    this.attachment = undefined;
  }

  /** @param {Message} message */
  update(message) {
    const { state, refusal } = this.message;
    this.message = { ...message, state, refusal };
    this.#render();
  }

  /** It takes the reaction back if it is the user's. @param {string} emoji @param {Partial<HTMLButtonElement>} properties */
  createReactionButton(emoji, properties) {
    const { messenger } = this.#context;
    const { from, id, reactions = [] } = this.message;
    const isOwn = reactions.some((it) => it.user === messenger.user && it.emoji === emoji);
    return createButton(
      { ...properties, ariaPressed: String(isOwn) },
      () => messenger.react(from, id, isOwn ? "" : emoji),
      emoji,
    );
  }

  /**
   * Shows a state, unless the message has a higher one. A failed message may get any state.
   * @param {MessageState} state @param {string} [refusal]
   */
  setState(state, refusal) {
    const isHigher = OWN_STATES.indexOf(state) > OWN_STATES.indexOf(this.message.state);
    if (!this.isOwn || !(isHigher || this.message.state === "failed")) return;
    this.message = { ...this.message, state, refusal };
    this.#renderDetails();
  }

  #render() {
    const { message } = this;
    const parts = this.#parts;
    if (!parts) return;
    parts.quote = message.details?.reply && (parts.quote ?? create("blockquote"));
    this.attachment?.update(message);
    if (message.file)
      this.attachment ??= new AttachmentView(message, message.file, this.#context.files);
    else this.#releaseAttachment();
    parts.item.classList.toggle("with-file", Boolean(message.file));
    parts.item.classList.toggle("deleted", Boolean(message.deleted));
    parts.item.classList.toggle("timer", message.timerSeconds !== undefined);
    const content = [
      this.attachment?.element,
      ...linkify(message.file?.caption ?? summarize(message)),
    ];
    updateChildren(
      parts.item,
      [parts.quote, ...content, parts.details, this.#createReactions(), parts.menu].filter(
        (part) => part !== undefined,
      ),
    );
    this.#renderDetails();
    if (parts.quote) this.renderQuote().catch(showError);
  }

  #createReactions() {
    const groups = Map.groupBy(this.message.reactions ?? [], ({ emoji }) => emoji);
    const buttons = [...groups].map(([emoji, reactions]) => {
      const title = reactions.map(({ user }) => user).join(" and ");
      const button = this.createReactionButton(emoji, {
        title,
        ariaLabel: `${emoji} from ${title}`,
      });
      if (reactions.length > 1) button.append(` ${reactions.length}`);
      return button;
    });
    return buttons.length > 0 ? create("div", { className: "reactions" }, ...buttons) : undefined;
  }

  /** A reply has no copy of the original, so it shows what this device has. */
  async renderQuote() {
    const { messenger, reveal } = this.#context;
    const { conversation, details } = this.message;
    const [quote, reply] = [this.#parts?.quote, details?.reply];
    if (!quote || !reply) return;
    const original = await messenger.message(reply.user, reply.id);
    if (original?.conversation !== conversation)
      return quote.replaceChildren("The original is not on this device.");
    const author = original.from === messenger.user ? "You" : original.from;
    quote.replaceChildren(
      createButton(
        { className: "line", ariaLabel: `${author}: show the original` },
        () => reveal(original),
        author,
      ),
      create("bdi", { className: "line" }, summarize(original)),
    );
  }

  #renderDetails() {
    const details = this.#parts?.details;
    if (!details) return;
    const { id, state, refusal = "", encrypted, writtenAt, edited, expiresAt } = this.message;
    details.replaceChildren(createTime(writtenAt, "clock"));
    if (expiresAt) details.prepend(createIcon("timer", "Disappears"));
    if (edited) details.prepend("edited · ");
    if (this.message.details?.forwarded) details.prepend("forwarded · ");
    if (!encrypted) details.prepend("not encrypted · ");
    if (!this.isOwn) return;
    const label = create(
      "span",
      { className: "state", title: refusal },
      state === "failed" ? "not delivered" : state,
    );
    label.dataset.state = state;
    details.append(" ", label);
    const { messenger } = this.#context;
    if (state === "waiting")
      details.append(createButton({ ariaLabel: "Cancel" }, () => messenger.cancel(id)));
    if (state === "failed")
      details.append(createButton({ ariaLabel: "Try again" }, () => messenger.retry(id)));
  }
}
