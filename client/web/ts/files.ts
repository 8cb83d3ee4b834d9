/** Moves attachments between blobs and the gateway, a few chunks at a time. */
import type { DeviceCalls, FileReference, Promised } from "./device_calls.js";
import { MessengerError, toMessengerError } from "./errors.js";
import { hashChunk } from "./switchboard_web.js";
import type { MessageDetails } from "./types.js";

// Numbers of the device protocol.
const FILE_BYTES_MAX = 2 ** 31;
const CHUNK_BYTES = 120 * 1024;
const [READ, CREATE, WRITE] = [0, 1, 2] as const;

const CHUNKS_IN_FLIGHT_MAX = 8;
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

async function readChunk(blob: Blob, index: number): Promise<Uint8Array> {
  const slice = blob.slice(index * CHUNK_BYTES, (index + 1) * CHUNK_BYTES);
  const buffer = await slice
    .arrayBuffer()
    .catch((error) => Promise.reject(toMessengerError(error)));
  return new Uint8Array(buffer);
}

export async function hashBlob(blob: Blob, signal: AbortSignal | undefined): Promise<Uint8Array> {
  if (!(blob instanceof Blob) || blob.size > FILE_BYTES_MAX) {
    throw new MessengerError("invalid", "invalid file: use a Blob of up to 2 GiB");
  }
  let digest: Uint8Array = new Uint8Array(32);
  for await (const chunk of mapChunks(blob.size, 0, { signal }, (index) =>
    readChunk(blob, index),
  )) {
    digest = hashChunk(digest, chunk);
  }
  return digest;
}

export async function upload(
  transfer: Transfer,
  file: FileReference,
  blob: Blob,
  options: TransferOptions,
) {
  const durable = await abortable(transfer(file, CREATE, 0), options.signal);
  const chunks = mapChunks(file.bytes, 0, options, async (index) => {
    if (!durable[index]) await transfer(file, WRITE, index, await readChunk(blob, index));
  });
  while (!(await chunks.next()).done);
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
  yield* mapChunks(file.bytes, Math.floor(offset / CHUNK_BYTES), options, async (index) => {
    return (await transfer(file, READ, index)).subarray(Math.max(0, offset - index * CHUNK_BYTES));
  });
}
