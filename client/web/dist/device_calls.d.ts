import type { CoreChanges, CoreQueries, CoreReads } from "./api.js";
import type { QueueOptions } from "./files.js";
import type { Activity, Attachment, QueuedFile, Status, Upload } from "./types.js";
export type StepName = "beginUpload" | "finishUpload" | "backUp" | "deleteBackup" | "restore";
export type FileReference = Pick<Attachment, "reference" | "bytes">;
/** The content of a file, or the attachment at the server that it is a copy of. */
export type QueueSource = Blob | {
    reference: string;
    size: number;
    type: string;
};
/**
 * The calls that any tab can make. Each of them may be repeated if the tab that runs the device has
 * closed.
 */
export interface DeviceCalls {
    /** The `id` makes a repeat harmless. */
    change(name: keyof CoreChanges, args: unknown[], id: string): unknown;
    ask(name: keyof CoreQueries, args: unknown[]): unknown;
    read(name: keyof CoreReads, args: unknown[]): unknown;
    /** A change that is a part of a longer call. */
    step(name: StepName, argument: unknown, id: string): Upload | undefined;
    /** A `FileRequest` of the device protocol. The core encrypts and decrypts the chunk. */
    transfer(file: FileReference, operation: number, index: number, chunk?: Uint8Array, mayHold?: boolean): Uint8Array<ArrayBuffer>;
    /** Returns the id, which is that of a failed file if this one replaces it. */
    queueFile(id: string, to: string, source: QueueSource, options: QueueOptions & {
        name: string;
    }): string;
    queuedFiles(): QueuedFile[];
    retryFile(id: string): void;
    cancelFile(id: string): void;
    status(): Status;
    unlinkedDevices(): number[];
    safetyNumber(user: string): string | undefined;
    reconnect(): void;
    watchPresence(tab: string, users: string[]): void;
    activity(user: string): Activity;
    setPushToken(token: string): void;
}
/** The same methods, each returning a promise. */
export type Promised<Calls> = {
    [Name in keyof Calls]: Calls[Name] extends (...args: infer Args) => infer Result ? (...args: Args) => Promise<Result> : never;
};
