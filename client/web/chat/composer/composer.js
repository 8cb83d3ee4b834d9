/** @import { Message } from "../client/index.js" */
/** @import { Session } from "../session.js" */
/** @import { Uploads } from "../files/uploads.js" */
import { isolate, summarize, typedText } from "../format.js";
import { find, onClick, onSubmit, reasonOf, showError, showNotice, touchScreen } from "../page.js";
import { keyOf } from "../session.js";
import { listenForFiles, showFiles, unchangedFiles } from "./attached_files.js";
import { VoiceRecorder } from "./voice_recorder.js";

/**
 * What the user has prepared in one conversation.
 * @typedef {object} Draft
 * @property {string} text
 * @property {Message} [quoted]
 * @property {File[]} [files]
 * @property {string[]} [lostFiles] The names of the files that a reload has dropped.
 * @property {{message: Message, text: string}} [edit] It hides the text and the quote until it ends.
 */

/**
 * What a reload keeps beside the text. A message is only named, and an edit is not kept, so that a
 * deleted message leaves no copy.
 * @typedef {object} StoredContext
 * @property {{from: string, id: string}} [quoted]
 * @property {string[]} [fileNames]
 */

/** Safari ends the composition of a character before its Enter, which has this code. */
const COMPOSING_KEY_CODE = 229;
const field = find("message", "textarea");

/**
 * Returns no entry for an empty draft.
 * @param {string} user @param {Draft} draft @returns {[string, string, StoredContext][]}
 */
function toStoredDraft(user, { text, quoted, files = [], lostFiles = [] }) {
  const fileNames = [...lostFiles, ...files.map(({ name }) => name)];
  if (!text && !quoted && fileNames.length === 0) return [];
  const context = { quoted: quoted && { from: quoted.from, id: quoted.id }, fileNames };
  return [[user, text, context]];
}

/** The text box, with a draft for each conversation. A reload keeps its text and its quote. */
export class Composer {
  #session;
  #uploads;
  #recorder = new VoiceRecorder();
  /** By recipient. @type {Map<string, Draft>} */
  #drafts = new Map();

  /** @param {Session} session @param {Uploads} uploads */
  constructor(session, uploads) {
    this.#uploads = uploads;
    this.#session = session;
    uploads.onReturn = (to, caption, file) =>
      this.#takeBack(this.#draftFor(to), caption, file ? [file] : []);
    this.#keepDrafts(`drafts of ${session.name}`);
    session.onOpen(() => {
      void this.#recorder.stop();
      // The user may write first, and then choose the recipient.
      const early = this.#drafts.get("")?.text ?? "";
      this.#drafts.delete("");
      this.#draft.text += early;
      this.#render();
    });
    listenForFiles((files) => this.#hasRecipient() && this.#attach(this.#draft, files));
    onClick("record", () => {
      if (this.#recorder.isActive) return this.#recorder.stop();
      // The note stays in this conversation, also if the user opens another one.
      const draft = this.#draft;
      return this.#hasRecipient() && this.#recorder.start((note) => this.#attach(draft, [note]));
    });
    session.messenger.on("messageRemoved", (removed) => this.#forget(keyOf(removed)));
    session.messenger.on(
      "messageChanged",
      ({ message }) => message.deleted && this.#forget(keyOf(message)),
    );
    onSubmit("composer", () => this.#submit());
    onClick("cancel-context", () => this.#cancelContext());
    onClick("forget-files", () => this.#change({ lostFiles: [] }));
    field.addEventListener("input", () => {
      (this.#draft.edit ?? this.#draft).text = field.value;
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
    this.#change({ quoted: message, edit: undefined });
  }

  /** @param {Message} message */
  edit(message) {
    this.#change({ edit: { message, text: typedText(message) } });
  }

  get #draft() {
    return this.#draftFor(this.#session.recipient);
  }

  /** @param {string} recipient */
  #draftFor(recipient) {
    const draft = this.#drafts.get(recipient) ?? { text: "" };
    this.#drafts.set(recipient, draft);
    return draft;
  }

  /** @param {string} key */
  #keepDrafts(key) {
    /** @type {[string, string, StoredContext?][]} */
    const stored = JSON.parse(sessionStorage.getItem(key) ?? "[]");
    for (const [user, text, context = {}] of stored) {
      this.#drafts.set(user, { text, lostFiles: context.fileNames });
      this.#loadQuote(this.#draftFor(user), context).catch(showError);
    }
    const store = () => {
      const drafts = [...this.#drafts].flatMap(([user, draft]) => toStoredDraft(user, draft));
      if (drafts.length > 0) sessionStorage.setItem(key, JSON.stringify(drafts));
      else sessionStorage.removeItem(key);
    };
    addEventListener("pagehide", store);
    document.addEventListener("visibilitychange", store);
    this.#session.signOutSteps.push(() => {
      this.#drafts.clear();
      store();
    });
  }

  /** @param {Draft} draft @param {StoredContext} context */
  async #loadQuote(draft, { quoted }) {
    const { messenger } = this.#session;
    const original = quoted && (await messenger.message(quoted.from, quoted.id));
    if (original && !original.deleted) draft.quoted ??= original;
    this.#render();
  }

  /** @param {Partial<Draft>} changes */
  #change(changes) {
    Object.assign(this.#draft, changes);
    this.#render();
    field.focus();
  }

  #cancelContext() {
    this.#change(this.#draft.edit ? { edit: undefined } : { quoted: undefined });
  }

  /** A deleted message must not stay visible here. @param {string} key */
  #forget(key) {
    for (const draft of this.#drafts.values()) {
      const { quoted, edit } = draft;
      if (quoted && keyOf(quoted) === key) draft.quoted = undefined;
      if (edit && keyOf(edit.message) === key) draft.edit = undefined;
      if (draft.quoted !== quoted || draft.edit !== edit) this.#render();
    }
  }

  #hasRecipient() {
    if (this.#session.recipient) return true;
    showNotice("Choose a conversation first.");
    find("recipient").focus();
    return false;
  }

  /** @param {Draft} draft @param {File[]} files */
  #attach(draft, files) {
    draft.files = [...(draft.files ?? []), ...files];
    draft.lostFiles = draft.lostFiles?.filter((name) => files.every((it) => it.name !== name));
    this.#render();
    if (!touchScreen.matches && draft === this.#draft) field.focus();
  }

  #render() {
    const { quoted, edit, files = [], lostFiles = [] } = this.#draft;
    const { text } = edit ?? this.#draft;
    if (field.value !== text) field.value = text;
    const subject = edit?.message ?? quoted;
    find("context").hidden = !subject;
    find("context-title").textContent = edit
      ? "Edit"
      : quoted
        ? `Reply to ${isolate(quoted.from)}`
        : "";
    find("context-text").textContent = subject ? summarize(subject) : "";
    find("lost-files").hidden = lostFiles.length === 0;
    find("lost-files-text").textContent =
      `The reload has not kept your files. Attach them again: ${lostFiles.map(isolate).join(", ")}`;
    showFiles(files, this.#session.messenger, (removed) =>
      this.#change({ files: files.filter((file) => file !== removed) }),
    );
  }

  async #submit() {
    if (!this.#hasRecipient()) return;
    const draft = this.#draft;
    if (this.#recorder.isActive) await this.#recorder.stop();
    if (draft === this.#draft)
      await (draft.edit ? this.#sendEdit(draft, draft.edit.message) : this.#send(draft));
  }

  /** @param {Draft} draft @param {Message} message */
  async #sendEdit(draft, message) {
    const text = field.value;
    if (!text.trim() && !message.file) return;
    if (text !== typedText(message)) await this.#session.messenger.edit(message.id, text);
    draft.edit = undefined;
    this.#render();
  }

  /** The first file gets the text and the quote. What fails returns to the draft. @param {Draft} draft */
  async #send(draft) {
    const { messenger, recipient } = this.#session;
    const { quoted, files = [] } = draft;
    const text = field.value;
    if (!text.trim() && files.length === 0) return;
    this.#change({ text: "", quoted: undefined, files: [], lostFiles: [] });
    const details = quoted && { reply: { user: quoted.from, id: quoted.id } };
    // All files are stored at once, because the page may close at any time.
    const stored = files.map((file, at) =>
      this.#uploads.send(recipient, file, {
        ...(at === 0 && { caption: text, details }),
        asFile: unchangedFiles.has(file),
      }),
    );
    const results = await Promise.allSettled(
      files.length > 0 ? stored : [messenger.send(recipient, text, { details })],
    );
    for (const [at, result] of results.entries()) {
      if (result.status === "fulfilled") continue;
      if (at === 0) draft.quoted ??= quoted;
      this.#takeBack(draft, at === 0 ? text : "", files.slice(at, at + 1));
      showNotice(`Not sent: ${reasonOf(result.reason)}`);
    }
  }

  /** @param {Draft} draft @param {string} text @param {File[]} files */
  #takeBack(draft, text, files) {
    draft.text = [text, draft.text].filter(Boolean).join("\n");
    this.#attach(draft, files);
  }
}
