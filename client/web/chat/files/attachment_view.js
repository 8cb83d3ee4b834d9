/** @import { Attachment, Message } from "../client/index.js" */
/** @import { FileCache } from "./file_cache.js" */

import { TransferError } from "../client/index.js";
import { isolate } from "../format.js";
import {
  create,
  createButton,
  createIcon,
  find,
  openDialog,
  reasonOf,
  showNotice,
} from "../page.js";
import { SMALL_BYTES_MAX } from "./file_cache.js";
import { createSafeUrl, formatSize, kindOf } from "./media.js";

/** The browser has begun to read a saved file after this time. */
const SAVE_MS = 10_000;
const viewer = find("viewer", "dialog");
const viewerPicture = find("viewer-picture", "img");

/** The file in a message: a picture, a player, or a button that saves it. */
export class AttachmentView {
  element = create("div", { className: "attachment" });
  #message;
  #file;
  #cache;
  #status = create("div", { className: "transfer hint" });
  #download = new AbortController();
  /** The address of the content; undefined after a failure. @type {Promise<string | undefined> | undefined} */
  #loading;
  /** @type {string[]} */
  #urls = [];
  #savingCount = 0;
  #isReleased = false;
  /** True when the file has loaded, or never will. */
  #hasLoaded = false;
  #isUnplayed = false;
  /** @type {HTMLImageElement | HTMLMediaElement | undefined} */
  #media;
  #visibility = new IntersectionObserver(
    (changes) => {
      if (!changes.some(({ isIntersecting }) => isIntersecting)) return;
      this.#visibility.disconnect();
      void this.#load();
    },
    { root: find("log"), rootMargin: "100% 0px" },
  );

  /** @param {Message} message @param {Attachment} file @param {FileCache} cache */
  constructor(message, file, cache) {
    this.#message = message;
    this.#file = file;
    this.#cache = cache;
    const kind = kindOf(file.mediaType);
    const isSmall = file.bytes <= SMALL_BYTES_MAX;
    if (kind === "image") this.#showPicture();
    else if (isSmall && (kind === "audio" || kind === "video")) this.#showPlayer(kind);
    else this.#showFile();
    this.update(message);
  }

  /** A new message learns only afterwards that it disappears. @param {Message} message */
  update(message) {
    this.#message = message;
    if (this.#loadsByItself && !this.#loading) this.#visibility.observe(this.element);
  }

  /**
   * Whether the file lets its message count as seen. One that disappears must be on this device,
   * and a recording must have been played: it may be longer than its timer.
   */
  get isReady() {
    if (this.#message.expiresAt) return this.#hasLoaded && !this.#isUnplayed;
    return this.#hasLoaded || !this.#loadsByItself;
  }

  get #loadsByItself() {
    const { expiresAt, state } = this.#message;
    const isAwaited = this.#media || (expiresAt && state === "unread");
    return Boolean(isAwaited) && this.#file.bytes <= SMALL_BYTES_MAX;
  }

  #reportProgress() {
    this.element.dispatchEvent(new Event("attachmentready", { bubbles: true }));
  }

  /** The recording was played or saved, or cannot be played. */
  #endPlaying() {
    this.#isUnplayed = false;
    this.#reportProgress();
  }

  async save() {
    this.#savingCount++;
    const href = await this.#load();
    if (href) create("a", { href, download: this.#file.name }).click();
    else if (this.#isReleased) showNotice(`${isolate(this.#file.name)} was not saved.`);
    if (href) this.#endPlaying();
    setTimeout(() => {
      this.#savingCount--;
      if (this.#isReleased) this.release();
    }, SAVE_MS);
  }

  release() {
    this.#isReleased = true;
    this.#visibility.disconnect();
    if (this.#urls.includes(viewerPicture.src)) {
      viewer.close();
      viewerPicture.removeAttribute("src");
    }
    // Saving continues when the user opens another conversation.
    if (this.#savingCount > 0) return;
    this.#download.abort();
    for (const url of this.#urls) URL.revokeObjectURL(url);
  }

  #showPicture() {
    const { name, width, height, thumbnail } = this.#file;
    const picture = create("img", { alt: name });
    // The picture has its final size before it loads, so the log does not jump.
    picture.style.aspectRatio = String(
      width && height ? Math.min(Math.max(width / height, 0.75), 3) : 1.5,
    );
    if (thumbnail) picture.src = this.#createUrl(new Blob([thumbnail.slice()]), "image/jpeg");
    const enlarge = async () => {
      const src = await this.#load();
      if (!src) return;
      Object.assign(viewerPicture, { src, alt: name });
      find("save-picture").onclick = () => this.save();
      openDialog("viewer");
    };
    this.#media = picture;
    this.element.append(createButton({ className: "picture" }, enlarge, picture), this.#status);
  }

  /** @param {"audio" | "video"} kind */
  #showPlayer(kind) {
    const player = create(kind, { controls: true, ariaLabel: this.#file.name });
    player.onplay = () => {
      for (const other of document.querySelectorAll(kind)) if (other !== player) other.pause();
    };
    player.onended = () => this.#endPlaying();
    this.#isUnplayed = true;
    this.#media = player;
    this.element.append(player, this.#status);
  }

  #showFile() {
    this.#endPlaying();
    const { name, bytes } = this.#file;
    const label = create(
      "span",
      {},
      create("bdi", {}, name),
      create("span", { className: "hint line" }, formatSize(bytes)),
    );
    this.element.replaceChildren(
      createButton({ className: "row" }, () => this.save(), createIcon("save", "Save"), label),
      this.#status,
    );
  }

  #load() {
    this.#loading ??= this.#fetch();
    return this.#loading;
  }

  async #fetch() {
    this.#download = new AbortController();
    const { signal } = this.#download;
    const progress = create("progress", { ariaLabel: "Download" });
    this.#status.replaceChildren(
      progress,
      createButton({}, () => this.#download.abort(), "Stop"),
    );
    try {
      const blob = await this.#cache.load(this.#message, this.#file, {
        signal,
        onProgress: (value, max) => Object.assign(progress, { max, value }),
      });
      signal.throwIfAborted();
      const url = this.#createUrl(blob, this.#file.mediaType);
      if (this.#media) Object.assign(this.#media, { src: url, onerror: () => this.#showFile() });
      this.#status.replaceChildren();
      this.#hasLoaded = true;
      this.#reportProgress();
      return url;
    } catch (error) {
      if (error instanceof TransferError && ["notFound", "damaged"].includes(error.code)) {
        this.#hasLoaded = true;
        this.#endPlaying();
      }
      this.#loading = undefined;
      this.#status.replaceChildren(signal.aborted ? "Stopped" : `Not loaded: ${reasonOf(error)}`);
      if (this.#media) this.#status.append(createButton({}, () => this.#load(), "Try again"));
      return undefined;
    }
  }

  /** @param {Blob} blob @param {string} type */
  #createUrl(blob, type) {
    const url = createSafeUrl(blob, type);
    this.#urls.push(url);
    return url;
  }
}
