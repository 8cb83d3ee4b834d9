/** Moves attachments between blobs and the gateway, several chunks at a time. */
import type { DeviceCalls, FileReference, Promised } from "./device_calls.js";
import { MessengerError, reasonOf, TransferError, toMessengerError } from "./errors.js";
import {
  classify,
  FileHasher,
  hashChunk,
  removeMetadata,
  VideoCleaner,
} from "./switchboard_web.js";
import type { MessageDetails, Upload } from "./types.js";

// Numbers of the device protocol.
const FILE_BYTES_MAX = 2 ** 31;
const CHUNK_BYTES = 120 * 1024;
const [READ, CREATE, WRITE] = [0, 1, 2] as const;

// Numbers of `MediaKind` in the core.
const PICTURE = 0;
const VIDEO = 1;
const UNSUPPORTED = 2;

const CHUNKS_IN_FLIGHT_MAX = 16;
/** Types that a browser shows without running anything. */
const PASSIVE_TYPE = /^(image\/(png|jpeg|gif|webp|avif)|(audio|video)\/[\w.-]+)(?=;|$)/;

export interface TransferOptions {
  signal?: AbortSignal | undefined;
  onProgress?: ((done: number, total: number) => void) | undefined;
}

export interface FileOptions extends TransferOptions {
  /** Default: the name of the `File`. */
  name?: string | undefined;
  caption?: string | undefined;
  details?: MessageDetails | undefined;
  /** A picture of up to 32 KiB, which travels in the message. */
  thumbnail?: Uint8Array | undefined;
  width?: number | undefined;
  height?: number | undefined;
  /** Sends a picture or a video unchanged. By default it loses its location and other metadata. */
  asFile?: boolean | undefined;
  /** The timer when the user pressed Send, if that was before this call. Default: the present one. */
  timerSeconds?: number | undefined;
}

export type QueueOptions = Omit<FileOptions, keyof TransferOptions>;

/** A file as it leaves the device. */
export interface FileContent {
  size: number;
  /** True for a picture or a video in a format that keeps its metadata. */
  isUnsupported: boolean;
  readChunk(index: number): Promise<Uint8Array>;
}

export interface BlobDigests {
  /** Of the whole content, in hexadecimal. */
  sha256: string;
  /** For each chunk, the hash of the previous link and the chunk. The first link is zeros. */
  chain: Uint8Array[];
  /** The last link, which finds an unfinished upload. */
  digest: Uint8Array;
}

/** The file has changed since it was chosen or hashed. */
export class FileChangedError extends MessengerError {
  constructor() {
    super("invalid", "the file has changed during the upload: send it again");
  }
}

export type Transfer = Promised<DeviceCalls>["transfer"];

export function passiveType(mediaType: string): string {
  return PASSIVE_TYPE.exec(mediaType)?.[0] ?? "application/octet-stream";
}

function abortable<T>(work: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal?.reason);
    if (signal?.aborted) abort();
    signal?.addEventListener("abort", abort);
    void work.then(resolve, reject).finally(() => signal?.removeEventListener("abort", abort));
  });
}

/** Yields the results for the chunks from `first` on, in order. */
async function* mapChunks<T>(
  bytes: number,
  first: number,
  { signal, onProgress }: TransferOptions,
  work: (index: number) => Promise<T>,
): AsyncGenerator<T> {
  const count = Math.max(1, Math.ceil(bytes / CHUNK_BYTES));
  const inFlight: Promise<T>[] = [];
  for (let index = first; index < count; index++) {
    while (inFlight.length < Math.min(CHUNKS_IN_FLIGHT_MAX, count - index)) {
      const started = work(index + inFlight.length);
      started.catch(() => undefined);
      inFlight.push(started);
    }
    yield await abortable(inFlight.shift() as Promise<T>, signal);
    onProgress?.(Math.min(bytes, (index + 1) * CHUNK_BYTES), bytes);
  }
}

async function readBlob(blob: Blob): Promise<Uint8Array> {
  try {
    return new Uint8Array(await blob.arrayBuffer());
  } catch (error) {
    // Browsers and Node.js refuse to read a file whose date has changed.
    const hasChanged = (error as Error)?.name === "NotReadableError";
    throw hasChanged ? new FileChangedError() : toMessengerError(error);
  }
}

const readChunk = (blob: Blob, index: number) =>
  readBlob(blob.slice(index * CHUNK_BYTES, (index + 1) * CHUNK_BYTES));

export function checkBlob(blob: Blob): void {
  if (!(blob instanceof Blob) || blob.size > FILE_BYTES_MAX) {
    throw new MessengerError("invalid", "invalid file: use a Blob of up to 2 GiB");
  }
}

/** Removes the metadata of a picture or a video, unless `asFile` is set. */
export async function openContent(blob: Blob, options: QueueOptions): Promise<FileContent> {
  checkBlob(blob);
  try {
    const name = String(nameOf(blob, options));
    const kind = !options.asFile && classify(name, blob.type, await readChunk(blob, 0), blob.size);
    const cleaned = kind === PICTURE && removeMetadata(await readBlob(blob));
    const source = cleaned ? new Blob([cleaned as Uint8Array<ArrayBuffer>]) : blob;
    // It changes nothing unless it has read a video. The garbage collector frees it.
    const cleaner = new VideoCleaner(source.size);
    while (kind === VIDEO && cleaner.end() > 0)
      cleaner.read(await readBlob(source.slice(cleaner.start(), cleaner.end())));
    return {
      size: source.size,
      isUnsupported: kind === UNSUPPORTED,
      readChunk: async (index) =>
        cleaner.clean(index * CHUNK_BYTES, await readChunk(source, index)),
    };
  } catch (error) {
    throw error instanceof MessengerError ? error : new MessengerError("invalid", reasonOf(error));
  }
}

async function hashContent(content: FileContent, signal?: AbortSignal): Promise<BlobDigests> {
  let [digest, bytes]: [Uint8Array, number] = [new Uint8Array(32), 0];
  const [chain, hasher] = [[digest], new FileHasher()];
  try {
    for await (const chunk of mapChunks(content.size, 0, { signal }, content.readChunk)) {
      hasher.update(chunk);
      digest = hashChunk(digest, chunk);
      chain.push(digest);
      bytes += chunk.length;
    }
    if (bytes !== content.size) throw new FileChangedError();
    return { sha256: hasher.digest(), chain, digest };
  } finally {
    hasher.free();
  }
}

/** All chunks are durable when this resolves. */
async function upload(
  transfer: Transfer,
  file: FileReference,
  content: FileContent,
  { chain }: BlobDigests,
  { signal, onProgress }: TransferOptions,
) {
  const writeMissing = async (mayHold: boolean, options: TransferOptions) => {
    const durable = await abortable(transfer(file, CREATE, 0), signal);
    const chunks = mapChunks(file.bytes, 0, options, async (index) => {
      if (durable[index]) return;
      const chunk = await content.readChunk(index);
      // A changed chunk is never encrypted, because an earlier attempt may have used its nonce.
      if (`${hashChunk(chain[index] as Uint8Array, chunk)}` !== `${chain[index + 1]}`) {
        throw new FileChangedError();
      }
      await transfer(file, WRITE, index, chunk, mayHold);
    });
    while (!(await chunks.next()).done);
  };
  const mayHold = file.bytes > CHUNK_BYTES;
  await writeMissing(mayHold, { signal, onProgress });
  // A gateway loses the chunks that it holds if it stops.
  if (mayHold) await writeMissing(false, { signal });
}

export function nameOf(blob: Blob, options: QueueOptions): string {
  return options.name ?? (blob as File | undefined)?.name ?? "file";
}

/** Returns the id of the message: `newId`, unless an unfinished upload is resumed. */
export async function sendFile(
  device: { call(name: keyof DeviceCalls, args: unknown[]): Promise<unknown> },
  newId: string,
  to: string,
  blob: Blob,
  options: FileOptions,
): Promise<string> {
  const { signal, onProgress, asFile, ...fields } = options;
  const name = nameOf(blob, options);
  const content = await openContent(blob, options);
  const digests = await hashContent(content, signal);
  const [{ digest, sha256 }, bytes] = [digests, content.size];
  const mediaType = blob.type || "application/octet-stream";
  const begin = { ...fields, to, name, mediaType, digest, sha256, bytes };
  const { id, file } = (await device.call("step", ["beginUpload", begin, newId])) as Upload;
  const transfer = ((...args) => device.call("transfer", args)) as Transfer;
  try {
    const reference = { reference: file.reference, bytes: file.bytes };
    await upload(transfer, reference, content, digests, { signal, onProgress });
  } catch (error) {
    if (signal?.aborted || error instanceof FileChangedError)
      await device.call("change", ["cancelUpload", [id], id]);
    throw error;
  }
  await device.call("step", ["finishUpload", undefined, id]);
  return id;
}

export async function downloadBlob(
  transfer: Transfer,
  file: FileReference,
  type: string,
  options: TransferOptions,
): Promise<Blob> {
  // A browser can move blobs to its disk.
  const parts = [];
  for await (const chunk of download(transfer, file, 0, options)) parts.push(new Blob([chunk]));
  return new Blob(parts, { type });
}

export async function* download(
  transfer: Transfer,
  file: FileReference,
  offset: number,
  options: TransferOptions,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  if (!(Number.isInteger(offset) && offset >= 0 && offset <= file?.bytes)) {
    throw new MessengerError("invalid", "invalid file or offset: use the `file` of a message");
  }
  const chunks = mapChunks(file.bytes, Math.floor(offset / CHUNK_BYTES), options, async (index) => {
    return (await transfer(file, READ, index)).subarray(Math.max(0, offset - index * CHUNK_BYTES));
  });
  const sha256 = String(file.reference).split(".")[1];
  if (!sha256 || offset > 0) return yield* chunks;
  const hasher = new FileHasher();
  let bytes = 0;
  try {
    for await (const chunk of chunks) {
      hasher.update(chunk);
      bytes += chunk.length;
      if (bytes === file.bytes && hasher.digest() !== sha256) {
        const message = "the file is damaged: it is not the one that its message describes";
        throw new TransferError("damaged", message);
      }
      yield chunk;
    }
  } finally {
    hasher.free();
  }
}
