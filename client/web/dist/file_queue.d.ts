/** Keeps files on the device until their messages are written. Each recipient's go in order. */
import type { Database } from "./database.js";
import type { DeviceCalls, QueueSource } from "./device_calls.js";
import { type QueueOptions } from "./files.js";
import type { QueuedFile } from "./types.js";
export interface QueueHost {
    user: string;
    call(name: keyof DeviceCalls, args: unknown[]): Promise<unknown>;
    onChange(files: QueuedFile[]): void;
}
export declare class FileQueue {
    #private;
    constructor(database: Database, host: QueueHost);
    /** Loads the files of earlier runs, and continues with them. */
    start(): Promise<void>;
    close(): void;
    list(): Promise<QueuedFile[]>;
    /** Resolves with the id when the description is stored. The content follows. */
    add(id: string, to: string, source: QueueSource, options: QueueOptions & {
        name: string;
    }): Promise<string>;
    retry(id: string): Promise<void>;
    cancel(id: string): Promise<void>;
}
