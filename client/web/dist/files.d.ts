/** Moves attachments between blobs and the gateway, several chunks at a time. */
import type { DeviceCalls, FileReference, Promised } from "./device_calls.js";
import { MessengerError } from "./errors.js";
import type { MessageDetails } from "./types.js";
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
export declare class FileChangedError extends MessengerError {
    constructor();
}
export type Transfer = Promised<DeviceCalls>["transfer"];
export declare function passiveType(mediaType: string): string;
export declare function checkBlob(blob: Blob): void;
/** Removes the metadata of a picture or a video, unless `asFile` is set. */
export declare function openContent(blob: Blob, options: QueueOptions): Promise<FileContent>;
export declare function nameOf(blob: Blob, options: QueueOptions): string;
/** Returns the id of the message: `newId`, unless an unfinished upload is resumed. */
export declare function sendFile(device: {
    call(name: keyof DeviceCalls, args: unknown[]): Promise<unknown>;
}, newId: string, to: string, blob: Blob, options: FileOptions): Promise<string>;
export declare function downloadBlob(transfer: Transfer, file: FileReference, type: string, options: TransferOptions): Promise<Blob>;
export declare function download(transfer: Transfer, file: FileReference, offset: number, options: TransferOptions): AsyncGenerator<Uint8Array<ArrayBuffer>>;
