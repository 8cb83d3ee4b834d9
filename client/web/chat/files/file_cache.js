/** @import { Attachment, Message } from "../client/index.js" */
/** @import { Session } from "../session.js" */
import { showError } from "../page.js";

/** Files up to this size are kept. Such pictures and sounds also load without a click. */
export const SMALL_BYTES_MAX = 16 * 1024 * 1024;

/** @typedef {Pick<Message, "from" | "id">} MessageName */

/** @param {MessageName} message */
const urlOf = ({ from, id }) => `file?${new URLSearchParams({ from, id })}`;

const IV_BYTES = 12;

/** The reference is secret, and lies only in the encrypted database. @param {Attachment} file */
async function deriveKey({ reference }) {
  // Release 0.3 has made copies without the digest, which follows the dot.
  const secret = new TextEncoder().encode(`cache ${reference.split(".")[0]}`);
  const key = await crypto.subtle.digest("SHA-256", secret);
  return crypto.subtle.importKey("raw", key, "AES-GCM", false, ["encrypt", "decrypt"]);
}

/** @param {Blob} blob @param {Attachment} file */
async function encrypt(blob, file) {
  const [key, data] = await Promise.all([deriveKey(file), blob.arrayBuffer()]);
  const iv = crypto.getRandomValues(new Uint8Array(IV_BYTES));
  const sealed = await crypto.subtle.encrypt({ name: "AES-GCM", iv }, key, data);
  return new Blob([iv, sealed], { type: blob.type });
}

/** @param {Blob} blob @param {Attachment} file */
async function decrypt(blob, file) {
  const [key, data] = await Promise.all([deriveKey(file), blob.arrayBuffer()]);
  const iv = data.slice(0, IV_BYTES);
  const plain = await crypto.subtle.decrypt({ name: "AES-GCM", iv }, key, data.slice(IV_BYTES));
  return new Blob([plain], { type: blob.type });
}

/** @param {Blob} blob @param {Attachment} file */
async function hasDigestOf(blob, { reference }) {
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", await blob.arrayBuffer()));
  const digits = Array.from(digest, (byte) => byte.toString(16).padStart(2, "0")).join("");
  return (reference.split(".")[1] ?? digits) === digits;
}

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
    const kept = await this.find(message, file);
    if (kept) return kept;
    const blob = await this.#messenger.downloadFile(file, options);
    await this.keep(message, blob);
    return blob;
  }

  /** Undefined unless the file is on this device. @param {MessageName} message @param {Attachment} file */
  async find(message, file) {
    const kept = await (await this.#cache)?.match(urlOf(message));
    return kept && decrypt(await kept.blob(), file);
  }

  /** @param {MessageName} message @param {Blob} blob */
  async keep(message, blob) {
    const cache = await this.#cache;
    const file = (await this.#messenger.message(message.from, message.id))?.file;
    if (!cache || !file || blob.size > SMALL_BYTES_MAX) return;
    // The chosen file may have had a location, which a forwarded copy must not get.
    if (!(await hasDigestOf(blob, file))) return;
    const response = new Response(await encrypt(blob, file));
    // With a full disk, the file is downloaded again.
    await cache.put(urlOf(message), response).catch(() => undefined);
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
