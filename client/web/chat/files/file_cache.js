/** @import { Attachment, Message } from "../client/index.js" */
/** @import { Session } from "../session.js" */
import { showError } from "../page.js";

/** Files up to this size are kept. Such pictures and sounds also load without a click. */
export const SMALL_BYTES_MAX = 16 * 1024 * 1024;

/** @typedef {Pick<Message, "from" | "id">} MessageName */

/** @param {MessageName} message */
const urlOf = ({ from, id }) => `file?${new URLSearchParams({ from, id })}`;

/** Keeps small files as long as their messages: for offline use, and beyond their time on the server. */
export class FileCache {
  #messenger;
  /** Undefined if the browser denies it, or without HTTPS. @type {Promise<Cache | undefined>} */
  #cache;

  /** @param {Session} session */
  constructor({ messenger, signOutSteps }) {
    const name = `switchboard files of ${messenger.user}/${messenger.device}`;
    this.#messenger = messenger;
    this.#cache = Promise.resolve(globalThis.caches?.open(name)).catch(() => undefined);
    signOutSteps.push(() => caches.delete(name));
    messenger.on("messageRemoved", (message) => this.#delete(message));
    messenger.on("messageChanged", ({ message }) => message.deleted && this.#delete(message));
    this.#sweep().catch(showError);
  }

  /**
   * @param {MessageName} message @param {Attachment} file
   * @param {{signal: AbortSignal, onProgress: (done: number, total: number) => void}} options
   */
  async load(message, file, options) {
    const kept = await (await this.#cache)?.match(urlOf(message));
    if (kept) return kept.blob();
    const blob = await this.#messenger.downloadFile(file, options);
    await this.keep(message, blob);
    return blob;
  }

  /** @param {MessageName} message @param {Blob} blob */
  async keep(message, blob) {
    if (blob.size > SMALL_BYTES_MAX) return;
    // With a full disk, the file is downloaded again.
    await (await this.#cache)?.put(urlOf(message), new Response(blob)).catch(() => undefined);
    await this.#deleteIfUnused(message);
  }

  /** Messages also expire while the page is closed. */
  async #sweep() {
    for (const { url } of (await (await this.#cache)?.keys()) ?? []) {
      const { from, id } = Object.fromEntries(new URL(url).searchParams);
      await this.#deleteIfUnused({ from, id });
    }
  }

  /** @param {MessageName} message */
  async #deleteIfUnused(message) {
    if (!(await this.#messenger.message(message.from, message.id))?.file)
      await this.#delete(message);
  }

  /** @param {MessageName} message */
  async #delete(message) {
    await (await this.#cache)?.delete(urlOf(message));
  }
}
