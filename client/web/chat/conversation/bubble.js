/** @import { Message, MessageState, Messenger } from "../client/index.js" */
import { createTime, linkify, summarize } from "../format.js";
import { create, createButton, showError, touchScreen, updateChildren } from "../page.js";

/**
 * @typedef {object} BubbleContext
 * @property {Messenger} messenger
 * @property {(bubble: Bubble) => void} openMenu
 * @property {(message: Message) => Promise<void>} reveal
 */

const OWN_STATES = ["waiting", "sent", "delivered", "read", "failed"];
/** A quoted message is searched among this many of the newest ones. */
const SEARCHED_MAX = 250;

/** A message in the log. It has elements only while it is near the visible part. */
export class Bubble {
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

  get element() {
    if (this.#parts) return this.#parts.item;
    const openMenu = () => this.#context.openMenu(this);
    const item = create("li", { className: this.isOwn ? "own" : "" });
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
    const content = linkify(summarize(message));
    updateChildren(
      parts.item,
      [parts.quote, ...content, parts.details, parts.menu].filter((part) => part !== undefined),
    );
    this.#renderDetails();
    if (parts.quote) this.renderQuote().catch(showError);
  }

  /** A reply has no copy of the original, so it shows what this device has. */
  async renderQuote() {
    const { messenger, reveal } = this.#context;
    const { conversation, details } = this.message;
    const [quote, reply] = [this.#parts?.quote, details?.reply];
    if (!quote || !reply) return;
    const { messages } = await messenger.history(conversation, { count: SEARCHED_MAX });
    const original = messages.find(({ from, id }) => from === reply.user && id === reply.id);
    if (original?.conversation !== conversation)
      return quote.replaceChildren("The original is not on this device.");
    const author = original.from === messenger.user ? "You" : original.from;
    quote.replaceChildren(
      createButton({ ariaLabel: `${author}: show the original` }, () => reveal(original), author),
      create("bdi", { className: "line" }, summarize(original)),
    );
  }

  #renderDetails() {
    const details = this.#parts?.details;
    if (!details) return;
    const { id, state, refusal = "", encrypted, writtenAt } = this.message;
    details.replaceChildren(createTime(writtenAt, "clock"));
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
