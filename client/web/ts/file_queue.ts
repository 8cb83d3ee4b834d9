/** Keeps files on the device until their messages are written. Each recipient's go in order. */
import type { Database } from "./database.js";
import type { DeviceCalls, QueueSource } from "./device_calls.js";
import { MessengerError, OwnerChangedError, reasonOf } from "./errors.js";
import { FileRows } from "./file_rows.js";
import { downloadBlob, type QueueOptions, sendFile, type Transfer } from "./files.js";
import type { QueuedFile } from "./types.js";

const QUEUED_FILES_MAX = 256;
/** A larger file is not copied into the database. */
const KEPT_BYTES_MAX = 256 << 20;
const PROGRESS_INTERVAL_MS = 200;
const NOT_KEPT = "the file was not stored on this device: send it again";

/** The stored form of a queued file. */
interface Description {
  id: string;
  /** Later files have higher numbers. */
  order: number;
  to: string;
  bytes: number;
  type: string;
  options: Omit<QueueOptions, "thumbnail"> & { name: string; thumbnail?: number[] | undefined };
  /** True if the file outlasts a restart. */
  isKept: boolean;
  /** Of a forwarded file, whose content is at the server. */
  reference?: string | undefined;
  failure?: string | undefined;
}

interface Entry {
  description: Description;
  /** The content, unless the database has it. */
  blob?: Blob | undefined;
  /** Set while the content is copied into the database. */
  storing?: Promise<void> | undefined;
  /** Set during the upload. */
  sending?: Promise<void> | undefined;
  sentBytes: number;
  cancellation: AbortController;
}

export interface QueueHost {
  user: string;
  call(name: keyof DeviceCalls, args: unknown[]): Promise<unknown>;
  onChange(files: QueuedFile[]): void;
}

export class FileQueue {
  readonly #rows: FileRows<Description>;
  readonly #host: QueueHost;
  #entries: Entry[] = [];
  /** Resolves when all changes so far have ended. They run one after the other. */
  #idle: Promise<unknown> = Promise.resolve();
  #reportedAt = 0;
  #wasEmpty = true;
  #isClosed = false;

  constructor(database: Database, host: QueueHost) {
    this.#rows = new FileRows(database);
    this.#host = host;
  }

  /** Loads the files of earlier runs, and continues with them. */
  start(): Promise<void> {
    return this.#change(async () => {
      const descriptions = await this.#rows.descriptions();
      for (const description of descriptions.sort((one, other) => one.order - other.order)) {
        if (!description.isKept) description.failure = NOT_KEPT;
        this.#entries.push({ description, sentBytes: 0, cancellation: new AbortController() });
      }
    });
  }

  close(): void {
    this.#isClosed = true;
    this.#rows.close();
  }

  async list(): Promise<QueuedFile[]> {
    await this.#idle;
    return this.#entries.map(toQueuedFile);
  }

  /** Resolves with the id when the description is stored. The content follows. */
  add(id: string, to: string, source: QueueSource, options: QueueOptions & { name: string }) {
    const blob = source instanceof Blob ? source : undefined;
    return this.#change(async () => {
      // The same file takes the place of one that has failed.
      const earlier = this.#entries.find(
        ({ description: it }) =>
          it.id === id ||
          (it.failure &&
            it.to === to &&
            it.options.name === options.name &&
            it.bytes === source.size),
      );
      if (earlier && !earlier.description.failure) return id;
      if (!earlier && this.#entries.length >= QUEUED_FILES_MAX)
        throw new MessengerError("invalid", `${QUEUED_FILES_MAX} files wait already: cancel some`);
      const description = {
        id: earlier?.description.id ?? id,
        order: (this.#entries.at(-1)?.description.order ?? 0) + 1,
        to,
        bytes: source.size,
        type: source.type,
        options: { ...options, thumbnail: options.thumbnail && Array.from(options.thumbnail) },
        isKept: !blob,
        reference: source instanceof Blob ? undefined : source.reference,
      };
      await this.#rows.describe(description.id, description);
      const entry: Entry = { description, blob, sentBytes: 0, cancellation: new AbortController() };
      if (blob && blob.size <= KEPT_BYTES_MAX) entry.storing = this.#storeContent(entry, blob);
      this.#entries = [...this.#entries.filter((it) => it !== earlier), entry];
      return description.id;
    });
  }

  retry(id: string): Promise<void> {
    return this.#change(async () => {
      const description = this.#find(id)?.description;
      if (!description?.failure) return;
      await this.#rows.describe(id, { ...description, failure: undefined });
      description.failure = undefined;
    });
  }

  cancel(id: string): Promise<void> {
    return this.#change(async () => {
      const entry = this.#find(id);
      if (!entry) return;
      entry.cancellation.abort();
      await Promise.all([entry.storing, entry.sending]);
      await this.#cancelUpload(id);
      await this.#remove(entry);
    });
  }

  #find(id: string): Entry | undefined {
    return this.#entries.find((it) => it.description.id === id);
  }

  #change<T>(work: () => Promise<T>): Promise<T> {
    const result = this.#idle.then(work).finally(() => this.#continue());
    this.#idle = result.catch(() => undefined);
    return result;
  }

  #cancelUpload(id: string): Promise<unknown> {
    return this.#host.call("change", ["cancelUpload", [id], id]);
  }

  async #remove(entry: Entry): Promise<void> {
    await this.#rows.delete(entry.description.id);
    this.#entries = this.#entries.filter((it) => it !== entry);
  }

  /** Starts the uploads that are next, and reports the files. */
  #continue(): void {
    if (this.#isClosed) return;
    const recipients = new Set<string>();
    for (const entry of this.#entries) {
      const { to, failure } = entry.description;
      if (failure || recipients.has(to)) continue;
      recipients.add(to);
      if (!entry.storing && !entry.cancellation.signal.aborted) entry.sending ??= this.#send(entry);
    }
    this.#reportedAt = performance.now();
    const isEmpty = this.#entries.length === 0;
    if (!(isEmpty && this.#wasEmpty)) this.#host.onChange(this.#entries.map(toQueuedFile));
    this.#wasEmpty = isEmpty;
  }

  /** If the database has no room, the file is sent from memory. */
  async #storeContent(entry: Entry, blob: Blob): Promise<void> {
    const { description } = entry;
    try {
      await this.#rows.putContent(description.id, blob, entry.cancellation.signal);
      await this.#rows.describe(description.id, { ...description, isKept: true });
      description.isKept = true;
      entry.blob = undefined;
    } catch {
      await this.#rows.deleteContent(description.id).catch(() => undefined);
    }
    entry.storing = undefined;
    this.#continue();
  }

  async #send(entry: Entry): Promise<void> {
    const { description } = entry;
    try {
      // The last run may have ended after it had written the message.
      const isWritten = await this.#host.call("read", [
        "message",
        [this.#host.user, description.id],
      ]);
      if (!isWritten) await this.#upload(entry);
      await this.#remove(entry);
    } catch (error) {
      if (error instanceof OwnerChangedError || this.#isClosed) return;
      if (entry.cancellation.signal.aborted) return;
      await this.#cancelUpload(description.id).catch(() => undefined);
      description.failure = reasonOf(error);
      // Without the stored failure, the next run tries again.
      await this.#rows.describe(description.id, description).catch(() => undefined);
    }
    entry.sending = undefined;
    this.#continue();
  }

  async #loadContent({ description, blob, cancellation }: Entry): Promise<Blob | undefined> {
    const { id, bytes, type, reference, isKept } = description;
    if (!reference) return isKept ? this.#rows.content(id, bytes, type) : blob;
    const transfer = ((...args) => this.#host.call("transfer", args)) as Transfer;
    return downloadBlob(transfer, { reference, bytes }, type, cancellation);
  }

  async #upload(entry: Entry): Promise<void> {
    const { id, to, options } = entry.description;
    const blob = await this.#loadContent(entry);
    if (!blob) throw new Error(NOT_KEPT);
    await sendFile(this.#host, id, to, blob, {
      ...options,
      thumbnail: options.thumbnail && Uint8Array.from(options.thumbnail),
      signal: entry.cancellation.signal,
      onProgress: (done) => {
        entry.sentBytes = done;
        if (performance.now() - this.#reportedAt >= PROGRESS_INTERVAL_MS) this.#continue();
      },
    });
  }
}

function toQueuedFile({ description, storing, sentBytes }: Entry): QueuedFile {
  const { id, to, bytes, options, isKept, failure } = description;
  const copy = storing ? "storing" : isKept ? "kept" : "none";
  const { name, caption = "" } = options;
  return { id, to, name, caption, bytes, sentBytes, copy, ...(failure && { failure }) };
}
