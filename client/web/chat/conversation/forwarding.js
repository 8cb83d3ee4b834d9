/** Sends a copy of a message to another user. */
/** @import { Message } from "../client/index.js" */
/** @import { FileCache } from "../files/file_cache.js" */
/** @import { Uploads } from "../files/uploads.js" */
/** @import { Session } from "../session.js" */
import { createAvatar, isolate, summarize } from "../format.js";
import {
  create,
  createButton,
  find,
  onSubmit,
  openDialog,
  reasonOf,
  showingErrors,
  showNotice,
} from "../page.js";
import { keyOf } from "../session.js";

const FORWARDED = { forwarded: {} };
const dialog = find("forward", "dialog");
const field = find("forward-to", "input");

export class Forwarding {
  #session;
  #files;
  #uploads;
  /** The message of the open dialog. @type {Message | undefined} */
  #message;

  /** @param {Session} session @param {FileCache} files @param {Uploads} uploads */
  constructor(session, files, uploads) {
    this.#session = session;
    this.#files = files;
    this.#uploads = uploads;
    field.addEventListener(
      "input",
      showingErrors(() => this.#listContacts()),
    );
    onSubmit("forward-form", () => field.value.trim() && this.#sendTo(field.value.trim()));
    session.messenger.on("messageRemoved", (removed) => this.#update(removed, undefined));
    session.messenger.on("messageChanged", ({ message }) => this.#update(message, message));
  }

  /** Asks for the recipient. @param {Message} message */
  async open(message) {
    this.#show(message);
    field.value = "";
    await this.#listContacts();
    if (this.#message) openDialog("forward");
  }

  /** A deleted message must not stay visible here. @param {Message | undefined} message */
  #show(message) {
    this.#message = message?.deleted ? undefined : message;
    find("forward-text").textContent = this.#message ? summarize(this.#message) : "";
    if (!this.#message) dialog.close();
  }

  /** @param {{from: string, id: string}} name @param {Message | undefined} message */
  #update(name, message) {
    if (this.#message && keyOf(this.#message) === keyOf(name)) this.#show(message);
  }

  async #listContacts() {
    const text = field.value.trim();
    const users = await this.#session.messenger.searchContacts(text);
    if (text !== field.value.trim()) return;
    const createRow = (/** @type {string} */ user) => {
      const name = create("bdi", { className: "line" }, user);
      const send = () => this.#sendTo(user);
      return create("li", {}, createButton({ className: "row" }, send, createAvatar(user), name));
    };
    find("forward-contacts").replaceChildren(...users.map(createRow));
  }

  /** @param {string} user */
  async #sendTo(user) {
    const message = this.#message;
    if (!message) return;
    this.#show(undefined);
    try {
      if (message.file) await this.#sendFile(user, message, message.file);
      else await this.#session.messenger.send(user, message.text ?? "", { details: FORWARDED });
      showNotice(`Forwarded to ${isolate(user)}.`);
    } catch (error) {
      showNotice(`Not forwarded: ${reasonOf(error)}`);
    }
  }

  /**
   * The copy has a file of its own, because the author can delete the original.
   * @param {string} user @param {Message} message @param {NonNullable<Message["file"]>} file
   */
  async #sendFile(user, message, file) {
    const blob = await this.#files.find(message, file);
    if (!blob) return this.#session.messenger.forwardFile(user, file);
    const copy = new File([blob], file.name, { type: file.mediaType });
    const options = { caption: file.caption, details: FORWARDED, asFile: true };
    return this.#uploads.send(user, copy, options);
  }
}
