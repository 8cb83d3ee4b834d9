/* tslint:disable */
/* eslint-disable */

/** What the connection has to do. */
export type Command =
| { kind: "requestToken" | "close" }
| { kind: "open"; value: string }
| { kind: "send"; value: Uint8Array<ArrayBuffer> };



/**
 * A running device.
 *
 * Each transaction has these steps: calls of the application, the task of `transact`, and then
 * `commit` or `rollBack`. While that task runs, only the connection and queries may be used.
 */
export class DeviceCore {
    private constructor();
    free(): void;
    [Symbol.dispose](): void;
    /**
     * Makes a call of the definition. A change needs a new `id`, and joins the next transaction. A
     * query returns its answer, and a read a `Task`.
     */
    call(name: string, args: Array<any>, id: string): unknown;
    /**
     * Carries out the actions of a durable transaction, and returns its events.
     */
    commit(): unknown[];
    /**
     * The milliseconds until the next transaction is due without a call.
     */
    dueAfter(): number;
    /**
     * Handles a failure of the socket or the network.
     */
    fail(reason: string, is_fatal: boolean, elapsed_ms: number): void;
    isLookingUp(user: string): boolean;
    isPresent(user: string): boolean;
    isTyping(user: string): boolean;
    lookUp(user: string): void;
    /**
     * Call it until it returns nothing: after each other call, and at `wakeAt`.
     */
    nextCommand(elapsed_ms: number): Command | undefined;
    /**
     * Loads or creates a device. The result is a `DeviceCore`. `key` encrypts the database.
     */
    static open(user: string, device: number, key: Uint8Array | number[] | null | undefined, gateways: string[], has_tokens: boolean): Task;
    /**
     * Call it when the socket is open.
     */
    opened(elapsed_ms: number): void;
    /**
     * Handles a binary message of the socket.
     */
    receiveFrame(frame: Uint8Array | number[], elapsed_ms: number): void;
    /**
     * `text` is the login token, or why there is none.
     */
    receiveToken(is_token: boolean, text: string, elapsed_ms: number): void;
    /**
     * Skips the pause before the next attempt.
     */
    retryNow(): void;
    /**
     * Abandons a transaction that has failed, or could not begin.
     */
    rollBack(): void;
    safetyNumber(user: string): string | undefined;
    /**
     * An empty token removes the stored one.
     */
    setPushToken(token: string): void;
    /**
     * Connects now, also after the connection was stopped.
     */
    start(): void;
    /**
     * Like a change. The result of `beginUpload` is the upload.
     */
    step(step: string, argument: any, id: string): void;
    /**
     * Says goodbye, and disconnects.
     */
    stop(): void;
    /**
     * Queues what has arrived for the next transaction. Returns the events about the connection,
     * which do not wait for one.
     */
    takeConnectionEvents(): unknown[];
    takeTransfer(): unknown;
    /**
     * Handles inputs and calls. The result has an entry for each call: its result, or an `Error`
     * if it was refused.
     */
    transact(): Task;
    /**
     * Sends a request about a file. `takeTransfer` returns its result with the same `number`.
     */
    transfer(number: number, file: any, operation: number, index: number, chunk: Uint8Array | number[], may_hold: boolean): void;
    unlinkedDevices(): Uint16Array;
    /**
     * When the next command is due, on the scale of `elapsed_ms`.
     */
    wakeAt(): number | undefined;
}

/**
 * SHA-256 of a whole file.
 */
export class FileHasher {
    free(): void;
    [Symbol.dispose](): void;
    /**
     * In hexadecimal.
     */
    digest(): string;
    constructor();
    update(chunk: Uint8Array | number[]): void;
}

/**
 * See the module documentation.
 */
export class Task {
    private constructor();
    free(): void;
    [Symbol.dispose](): void;
    /**
     * Continues with the answer to the last request. A request is the name of a method of the
     * transaction, and its arguments.
     */
    resume(answer: any): { request: [string, ...unknown[]] } | { result: unknown };
}

export class VideoCleaner {
    free(): void;
    [Symbol.dispose](): void;
    clean(offset: number, bytes: Uint8Array | number[]): Uint8Array;
    /**
     * The end of that part; 0 when all metadata is found.
     */
    end(): number;
    constructor(file_bytes: number);
    read(bytes: Uint8Array | number[]): void;
    /**
     * The start of the part to read next.
     */
    start(): number;
}

/**
 * Returns the number of a `MediaKind`.
 */
export function classify(name: string, media_type: string, start: Uint8Array | number[], bytes: number): number;

/**
 * Encodes `text` as a QR code. Returns its square matrix, row by row: 1 for a dark module, 0 for a
 * light one.
 */
export function encodeQrCode(text: string): Uint8Array;

/**
 * Encrypts a database that had no key so far.
 */
export function encryptPlainRows(key: Uint8Array | number[]): Task;

/**
 * Extends the digest of a file. The Web Crypto API cannot stream, and needs TLS.
 */
export function hashChunk(digest: Uint8Array | number[], chunk: Uint8Array | number[]): Uint8Array;

/**
 * Returns the content of an envelope. `records` are those of the recipient. `from_keys` is the
 * agreement key of the sending device, followed by its signing key.
 */
export function openEnvelope(records: any[], to_user: string, from_user: string, from_device: number, from_keys: Uint8Array | number[], message_id: Uint8Array | number[], body: Uint8Array | number[]): any;

export function removeMetadata(file: Uint8Array | number[]): Uint8Array;

export type InitInput = RequestInfo | URL | Response | BufferSource | WebAssembly.Module;

export interface InitOutput {
    readonly memory: WebAssembly.Memory;
    readonly __wbg_devicecore_free: (a: number, b: number) => void;
    readonly __wbg_filehasher_free: (a: number, b: number) => void;
    readonly __wbg_task_free: (a: number, b: number) => void;
    readonly __wbg_videocleaner_free: (a: number, b: number) => void;
    readonly classify: (a: number, b: number, c: number, d: number, e: number, f: number, g: number) => [number, number, number];
    readonly devicecore_call: (a: number, b: number, c: number, d: any, e: number, f: number) => [number, number, number];
    readonly devicecore_commit: (a: number) => any;
    readonly devicecore_dueAfter: (a: number) => number;
    readonly devicecore_fail: (a: number, b: number, c: number, d: number, e: number) => void;
    readonly devicecore_isLookingUp: (a: number, b: number, c: number) => number;
    readonly devicecore_isPresent: (a: number, b: number, c: number) => number;
    readonly devicecore_isTyping: (a: number, b: number, c: number) => number;
    readonly devicecore_lookUp: (a: number, b: number, c: number) => void;
    readonly devicecore_nextCommand: (a: number, b: number) => any;
    readonly devicecore_open: (a: number, b: number, c: number, d: number, e: number, f: number, g: number, h: number) => number;
    readonly devicecore_opened: (a: number, b: number) => void;
    readonly devicecore_receiveFrame: (a: number, b: number, c: number, d: number) => void;
    readonly devicecore_receiveToken: (a: number, b: number, c: number, d: number, e: number) => void;
    readonly devicecore_retryNow: (a: number) => void;
    readonly devicecore_rollBack: (a: number) => void;
    readonly devicecore_safetyNumber: (a: number, b: number, c: number) => [number, number];
    readonly devicecore_setPushToken: (a: number, b: number, c: number) => void;
    readonly devicecore_start: (a: number) => void;
    readonly devicecore_step: (a: number, b: number, c: number, d: any, e: number, f: number) => [number, number];
    readonly devicecore_stop: (a: number) => void;
    readonly devicecore_takeConnectionEvents: (a: number) => any;
    readonly devicecore_takeTransfer: (a: number) => any;
    readonly devicecore_transact: (a: number) => number;
    readonly devicecore_transfer: (a: number, b: number, c: any, d: number, e: number, f: number, g: number, h: number) => void;
    readonly devicecore_unlinkedDevices: (a: number) => [number, number];
    readonly devicecore_wakeAt: (a: number) => [number, number];
    readonly encodeQrCode: (a: number, b: number) => [number, number, number, number];
    readonly encryptPlainRows: (a: number, b: number) => number;
    readonly filehasher_digest: (a: number) => [number, number];
    readonly filehasher_new: () => number;
    readonly filehasher_update: (a: number, b: number, c: number) => void;
    readonly hashChunk: (a: number, b: number, c: number, d: number) => [number, number];
    readonly openEnvelope: (a: number, b: number, c: number, d: number, e: number, f: number, g: number, h: number, i: number, j: number, k: number, l: number, m: number) => [number, number, number];
    readonly removeMetadata: (a: number, b: number) => [number, number, number, number];
    readonly task_resume: (a: number, b: any) => [number, number, number];
    readonly videocleaner_clean: (a: number, b: number, c: number, d: number) => [number, number];
    readonly videocleaner_end: (a: number) => number;
    readonly videocleaner_new: (a: number) => number;
    readonly videocleaner_read: (a: number, b: number, c: number) => [number, number];
    readonly videocleaner_start: (a: number) => number;
    readonly __wbindgen_malloc: (a: number, b: number) => number;
    readonly __wbindgen_realloc: (a: number, b: number, c: number, d: number) => number;
    readonly __wbindgen_free: (a: number, b: number, c: number) => void;
    readonly __wbindgen_exn_store: (a: number) => void;
    readonly __externref_table_alloc: () => number;
    readonly __wbindgen_externrefs: WebAssembly.Table;
    readonly __externref_drop_slice: (a: number, b: number) => void;
    readonly __externref_table_dealloc: (a: number) => void;
    readonly __wbindgen_start: () => void;
}

export type SyncInitInput = BufferSource | WebAssembly.Module;

/**
 * Instantiates the given `module`, which can either be bytes or
 * a precompiled `WebAssembly.Module`.
 *
 * @param {{ module: SyncInitInput }} module - Passing `SyncInitInput` directly is deprecated.
 *
 * @returns {InitOutput}
 */
export function initSync(module: { module: SyncInitInput } | SyncInitInput): InitOutput;

/**
 * If `module_or_path` is {RequestInfo} or {URL}, makes a request and
 * for everything else, calls `WebAssembly.instantiate` directly.
 *
 * @param {{ module_or_path: InitInput | Promise<InitInput> }} module_or_path - Passing `InitInput` directly is deprecated.
 *
 * @returns {Promise<InitOutput>}
 */
export default function __wbg_init (module_or_path?: { module_or_path: InitInput | Promise<InitInput> } | InitInput | Promise<InitInput>): Promise<InitOutput>;
