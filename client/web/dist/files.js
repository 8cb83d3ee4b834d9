import { MessengerError, toMessengerError } from "./errors.js";
import { hashChunk } from "./switchboard_web.js";
const FILE_BYTES_MAX = 2 ** 31;
const CHUNK_BYTES = 120 * 1024;
const [READ, CREATE, WRITE] = [0, 1, 2];
const CHUNKS_IN_FLIGHT_MAX = 8;
const PASSIVE_TYPE = /^(image\/(png|jpeg|gif|webp|avif)|(audio|video)\/[\w.-]+)(?=;|$)/;
export function passiveType(mediaType) {
    return PASSIVE_TYPE.exec(mediaType)?.[0] ?? "application/octet-stream";
}
function abortable(work, signal) {
    return new Promise((resolve, reject) => {
        const abort = () => reject(signal?.reason);
        if (signal?.aborted)
            abort();
        signal?.addEventListener("abort", abort);
        void work.then(resolve, reject).finally(() => signal?.removeEventListener("abort", abort));
    });
}
async function* mapChunks(bytes, first, { signal, onProgress }, work) {
    const count = Math.max(1, Math.ceil(bytes / CHUNK_BYTES));
    const inFlight = [];
    for (let index = first; index < count; index++) {
        while (inFlight.length < Math.min(CHUNKS_IN_FLIGHT_MAX, count - index)) {
            const started = work(index + inFlight.length);
            started.catch(() => undefined);
            inFlight.push(started);
        }
        yield await abortable(inFlight.shift(), signal);
        onProgress?.(Math.min(bytes, (index + 1) * CHUNK_BYTES), bytes);
    }
}
async function readChunk(blob, index) {
    const slice = blob.slice(index * CHUNK_BYTES, (index + 1) * CHUNK_BYTES);
    const buffer = await slice.arrayBuffer().catch((error) => Promise.reject(toMessengerError(error)));
    return new Uint8Array(buffer);
}
export async function hashBlob(blob, signal) {
    if (!(blob instanceof Blob) || blob.size > FILE_BYTES_MAX) {
        throw new MessengerError("invalid", "invalid file: use a Blob of up to 2 GiB");
    }
    let digest = new Uint8Array(32);
    for await (const chunk of mapChunks(blob.size, 0, { signal }, (index) => readChunk(blob, index))) {
        digest = hashChunk(digest, chunk);
    }
    return digest;
}
export async function upload(transfer, file, blob, options) {
    const durable = await abortable(transfer(file, CREATE, 0), options.signal);
    const chunks = mapChunks(file.bytes, 0, options, async (index) => {
        if (!durable[index])
            await transfer(file, WRITE, index, await readChunk(blob, index));
    });
    while (!(await chunks.next()).done)
        ;
}
export async function* download(transfer, file, offset, options) {
    if (!(Number.isInteger(offset) && offset >= 0 && offset <= file?.bytes)) {
        throw new MessengerError("invalid", "invalid file or offset: use the `file` of a message");
    }
    yield* mapChunks(file.bytes, Math.floor(offset / CHUNK_BYTES), options, async (index) => {
        return (await transfer(file, READ, index)).subarray(Math.max(0, offset - index * CHUNK_BYTES));
    });
}
