/** @import { Message } from "../client/index.js" */
/** @import { Session } from "../session.js" */
import { isolate, summarize } from "../format.js";
import { find, onClick, onSubmit, reasonOf, showError, showNotice, touchScreen } from "../page.js";

/**
 * What the user has prepared in one conversation.
 * @typedef {object} Draft
 * @property {string} text
 * @property {Message} [quoted]
 */

/** Safari ends the composition of a character before its Enter, which has this code. */
const COMPOSING_KEY_CODE = 229;
const field = find("message", "textarea");

/** The text box, with a draft for each conversation. The texts survive a reload of the tab. */
export class Composer {
  #session;
  /** By recipient. @type {Map<string, Draft>} */
  #drafts = new Map();

  /** @param {Session} session */
  constructor(session) {
    this.#session = session;
    this.#keepTexts(`drafts of ${session.name}`);
    session.onOpen(() => {
      // The user may write first, and then choose the recipient.
      const early = this.#drafts.get("")?.text ?? "";
      this.#drafts.delete("");
      this.#draft.text += early;
      this.#render();
    });
    onSubmit("composer", () => this.#submit());
    onClick("cancel-context", () => this.#cancelContext());
    field.addEventListener("input", () => {
      this.#draft.text = field.value;
      const { messenger, recipient } = session;
      if (recipient) messenger.setTyping(recipient, field.value !== "").catch(showError);
    });
    field.addEventListener("keydown", (event) => {
      if (event.isComposing || event.keyCode === COMPOSING_KEY_CODE) return;
      if (event.key === "Escape") this.#cancelContext();
      // The keyboard of a phone has no other way to begin a line.
      if (event.key !== "Enter" || event.shiftKey || touchScreen.matches) return;
      event.preventDefault();
      field.form?.requestSubmit();
    });
  }

  /** @param {Message} message */
  reply(message) {
    this.#change({ quoted: message });
  }

  get #draft() {
    const draft = this.#drafts.get(this.#session.recipient) ?? { text: "" };
    this.#drafts.set(this.#session.recipient, draft);
    return draft;
  }

  /** @param {string} key */
  #keepTexts(key) {
    /** @type {[string, string][]} */
    const stored = JSON.parse(sessionStorage.getItem(key) ?? "[]");
    for (const [user, text] of stored) this.#drafts.set(user, { text });
    const store = () => {
      const texts = [...this.#drafts].flatMap(([user, { text }]) => (text ? [[user, text]] : []));
      if (texts.length > 0) sessionStorage.setItem(key, JSON.stringify(texts));
      else sessionStorage.removeItem(key);
    };
    addEventListener("pagehide", store);
    document.addEventListener("visibilitychange", store);
    this.#session.signOutSteps.push(() => {
      this.#drafts.clear();
      store();
    });
  }

  /** @param {Partial<Draft>} changes */
  #change(changes) {
    Object.assign(this.#draft, changes);
    this.#render();
    field.focus();
  }

  #cancelContext() {
    this.#change({ quoted: undefined });
  }

  #render() {
    const { text, quoted } = this.#draft;
    if (field.value !== text) field.value = text;
    find("context").hidden = !quoted;
    find("context-title").textContent = quoted ? `Reply to ${isolate(quoted.from)}` : "";
    find("context-text").textContent = quoted ? summarize(quoted) : "";
  }

  async #submit() {
    const { messenger, recipient } = this.#session;
    if (!recipient) return find("recipient").focus();
    const draft = this.#draft;
    const { quoted } = draft;
    const text = field.value;
    if (!text.trim()) return;
    const details = quoted && { reply: { user: quoted.from, id: quoted.id } };
    this.#change({ text: "", quoted: undefined });
    try {
      await messenger.send(recipient, text, { details });
    } catch (error) {
      Object.assign(draft, { text: text + draft.text, quoted });
      this.#render();
      showNotice(`Not stored: ${reasonOf(error)}`);
    }
  }
}
