/** @import { MessageDetails } from "../client/index.js" */
/** @import { Session } from "../session.js" */
/** @import { FileCache } from "./file_cache.js" */
import { isolate } from "../format.js";
import { create, createButton, find, showError } from "../page.js";
import { describePicture } from "./media.js";

/** Files on their way to the server. Each becomes a message when it has arrived there. */
export class Uploads {
  #messenger;
  #cache;
  #runningCount = 0;

  /** @param {Session} session @param {FileCache} cache */
  constructor({ messenger }, cache) {
    this.#messenger = messenger;
    this.#cache = cache;
    // After a reload, the page can no longer read the file.
    addEventListener("beforeunload", (event) => {
      if (this.#runningCount > 0) event.preventDefault();
    });
    this.#showUnfinished().catch(showError);
  }

  /**
   * Rejects with an `AbortError` if the user stops it.
   * @param {string} to @param {File} file
   * @param {{caption: string, details?: MessageDetails, asFile?: boolean}} options
   */
  async send(to, file, options) {
    const stop = new AbortController();
    const progress = create("progress", { ariaLabel: "Upload" });
    const row = addRow(
      to,
      file.name,
      progress,
      createButton({}, () => stop.abort(), "Stop"),
    );
    this.#runningCount++;
    try {
      const id = await this.#messenger.sendFile(to, file, {
        ...options,
        ...(await describePicture(file)),
        signal: stop.signal,
        onProgress: (value, max) => Object.assign(progress, { max, value }),
      });
      this.#cache.keep({ from: this.#messenger.user, id }, file).catch(showError);
    } catch (error) {
      // The file returns to the draft, so it must not appear as unfinished later.
      const failed = (await this.#messenger.uploads()).findLast(
        (it) => it.to === to && it.file.name === file.name && it.file.bytes === file.size,
      );
      if (failed && !stop.signal.aborted) this.#messenger.cancelUpload(failed.id).catch(showError);
      throw error;
    } finally {
      this.#runningCount--;
      row.remove();
    }
  }

  async #showUnfinished() {
    for (const { id, to, file } of await this.#messenger.uploads()) {
      const giveUp = () => this.#messenger.cancelUpload(id).then(() => row.remove());
      const row = addRow(
        to,
        file.name,
        "Unfinished. Attach it again to continue.",
        createButton({}, giveUp, "Give up"),
      );
      this.#messenger.on(
        "message",
        (message) => message.file?.reference === file.reference && row.remove(),
      );
    }
  }
}

/** @param {string} to @param {string} name @param {(Node | string)[]} parts */
function addRow(to, name, ...parts) {
  const label = create("span", { className: "line grow" }, `${isolate(name)} to ${isolate(to)}`);
  return find("uploads").appendChild(
    create("div", { className: "transfer hint" }, label, ...parts),
  );
}
