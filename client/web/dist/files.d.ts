/** Moves attachments between blobs and the gateway, a few chunks at a time. */
import type { DeviceCalls, FileReference, Promised } from "./device_calls.js";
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
}
export type Transfer = Promised<DeviceCalls>["transfer"];
export declare function passiveType(mediaType: string): string;
export declare function hashBlob(blob: Blob, signal: AbortSignal | undefined): Promise<Uint8Array>;
export declare function upload(transfer: Transfer, file: FileReference, blob: Blob, options: TransferOptions): Promise<void>;
export declare function download(transfer: Transfer, file: FileReference, offset: number, options: TransferOptions): AsyncGenerator<Uint8Array<ArrayBuffer>>;
