/** @import { QueuedFile, QueueOptions } from "../client/index.js" */
/** @import { Session } from "../session.js" */
/** @import { FileCache } from "./file_cache.js" */
import { isolate } from "../format.js";
import { create, createButton, find, showError, updateChildren } from "../page.js";
import { describePicture } from "./media.js";

/** Files that wait on this device. Each becomes a message when the server has it. */
export class Uploads {
  #messenger;
  /** Gets what the user has taken back. @type {(to: string, caption: string, file?: File) => void} */
  onReturn = () => undefined;
  /** The files that this tab has queued, by id. @type {Map<string, File>} */
  #ownFiles = new Map();
  /** By all that a row shows, except the progress. @type {Map<string, HTMLElement>} */
  #rows = new Map();
  #list = find("uploads").appendChild(create("div"));
  /** Resolves when the earlier files are in the queue. @type {Promise<unknown>} */
  #queued = Promise.resolve();
  /** The files whose calls have not returned. @type {Set<{to: string, file: File}>} */
  #preparing = new Set();
  #hasUnkeptFile = false;

  /** @param {Session} session @param {FileCache} cache */
  constructor({ messenger }, cache) {
    this.#messenger = messenger;
    addEventListener("beforeunload", (event) => {
      if (this.#preparing.size > 0 || this.#hasUnkeptFile) event.preventDefault();
    });
    messenger.on("queuedFilesChanged", ({ files }) => this.#show(files));
    messenger.on("message", (message) => {
      const file = message.from === messenger.user && this.#ownFiles.get(message.id);
      if (!file) return;
      this.#ownFiles.delete(message.id);
      cache.keep(message, file).catch(showError);
    });
    this.#start().catch(showError);
  }

  /**
   * Resolves when the file is stored on this device. Files keep the order of the calls.
   * @param {string} to @param {File} file @param {QueueOptions} options
   */
  async send(to, file, options) {
    const call = { to, file };
    this.#preparing.add(call);
    const settings = this.#messenger.conversationSettings(to);
    const prepared = Promise.all([describePicture(file), settings, this.#queued]);
    const stored = prepared.then(([picture, { timerSeconds }]) =>
      this.#messenger.queueFile(to, file, { ...options, ...picture, timerSeconds }),
    );
    // The next file waits only for this call, not for the copy of the content.
    this.#queued = prepared.catch(() => undefined);
    await stored.finally(() => this.#preparing.delete(call));
  }

  /** Also shows what `sendFile` has left, for example in the chat of release 0.3. */
  async #start() {
    const uploads = await this.#messenger.uploads();
    const files = await this.#messenger.queuedFiles();
    this.#show(files);
    for (const { id, to, file } of uploads) {
      if (files.some((it) => it.id === id) || !(await this.#isUnfinished(id))) continue;
      const giveUp = async () => {
        await this.#messenger.cancelUpload(id);
        this.onReturn(to, file.caption);
        row.remove();
      };
      const state = "Unfinished. Attach it again to continue.";
      const row = createRow({ to, ...file }, state, createButton({}, giveUp, "Give up"));
      find("uploads").append(row);
      this.#messenger.on("message", (it) => it.id === id && row.remove());
    }
  }

  /** @param {string} id */
  async #isUnfinished(id) {
    return !(await this.#messenger.message(this.#messenger.user, id));
  }

  /** @param {QueuedFile[]} files */
  #show(files) {
    this.#hasUnkeptFile = files.some((it) => it.copy !== "kept" && !it.failure);
    // A small file may be sent before its call returns the id.
    for (const { to, file } of this.#preparing)
      for (const it of files)
        if (it.to === to && it.name === file.name && it.bytes === file.size)
          this.#ownFiles.set(it.id, file);
    const rows = files.map((file) => {
      const key = JSON.stringify([file.id, file.caption, file.copy === "none", file.failure]);
      const row = this.#rows.get(key) ?? this.#createRow(file);
      Object.assign(row.querySelector("progress") ?? {}, {
        max: file.bytes,
        value: file.sentBytes,
      });
      return /** @type {const} */ ([key, row]);
    });
    this.#rows = new Map(rows);
    updateChildren(this.#list, [...this.#rows.values()]);
  }

  /** @param {QueuedFile} file */
  #createRow(file) {
    if (file.failure) {
      const retry = createButton({}, () => this.#messenger.retryFile(file.id), "Try again");
      const ariaLabel = `Remove ${file.name}`;
      const remove = createButton({ ariaLabel }, () => this.#takeBack(file), "Remove");
      const problem = create("span", { className: "problem", role: "alert" });
      problem.textContent = `Not sent: ${file.failure}`;
      return createRow(file, problem, retry, remove);
    }
    return createRow(
      file,
      file.copy === "none" ? "Too large to be stored here. Keep this page open." : "",
      create("progress", { ariaLabel: "Upload" }),
      createButton({}, () => this.#takeBack(file), "Stop"),
    );
  }

  /** @param {QueuedFile} file */
  async #takeBack({ id, to, caption, failure }) {
    const file = this.#ownFiles.get(id);
    await this.#messenger.cancelFile(id);
    this.#ownFiles.delete(id);
    // The upload may have ended just before.
    if (await this.#isUnfinished(id)) this.onReturn(to, caption, failure ? undefined : file);
  }
}

/** @param {{to: string, name: string, caption: string}} file @param {(Node | string)[]} parts */
function createRow({ to, name, caption }, ...parts) {
  const text = `${isolate(name)} to ${isolate(to)}${caption && `: ${isolate(caption)}`}`;
  const label = create("span", { className: "line grow" }, text);
  return create("div", { className: "transfer hint" }, label, ...parts);
}
