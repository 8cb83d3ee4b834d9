/* tslint:disable */
/* eslint-disable */

/** The answer to a login token. Times are by the clock of the gateway. Errors may be empty. */
export type LoginAnswer = { tokenExpiresAt: number } & (
| { kind: "welcome"; keepaliveMs: number; serverTime: number; pushTokenError: string }
| { kind: "renewed"; error: string }
);



/** What the database has to do, in this order and in one transaction. */
export type Change =
| { kind: "putRecord"; name: string; value: Uint8Array }
| { kind: "deleteRecord"; name: string }
| { kind: "addMessage"; message: StoredRow }
| { kind: "addHistory"; position: number; message: StoredRow }
| { kind: "refuse"; key: string; reason: string }
| { kind: "raiseState"; key: string; state: number }
| { kind: "loadSent"; requestId: Uint8Array; key: string }
| { kind: "loadHistory"; device: number; skip: number };

/** A message as the database stores it. */
export interface StoredRow {
    /** The id and the sender. */
    key: string;
    /** The other user of the conversation. */
    conversation: string;
    state: number;
    content: Uint8Array;
}

/** Why a connection has ended. */
export interface ConnectionEnd {
    reason: string;
    isReplaced: boolean;
    isFatal: boolean;
    isTokenRefused: boolean;
    retryAfterMs: number;
}



/**
 * The protocol, encryption and conversations of a device.
 *
 * Each transaction has these steps: [`Self::begin`]; [`Self::handle_inputs`] and calls of the
 * application; store what [`Self::take_changes`] returns; [`Self::commit`] or
 * [`Self::roll_back`].
 */
export class DeviceCore {
    free(): void;
    [Symbol.dispose](): void;
    /**
     * Switches presence on or off. Call it within a transaction.
     */
    allowPresence(is_allowed: boolean): void;
    /**
     * Begins a transaction. Returns whether [`Self::reload`] has to be called first.
     */
    begin(): boolean;
    /**
     * Carries out the actions of the transaction, and returns the events for the application. Call
     * it after all changes are stored.
     */
    commit(): any[];
    /**
     * Accepts the new key of `user`. Call it when the person who uses this device has seen that
     * the key has changed.
     */
    confirmKey(user: string): void;
    /**
     * The known devices of a user.
     */
    devices(user: string): Uint16Array;
    /**
     * Handles the end of the connection.
     */
    disconnected(reason: string): void;
    /**
     * Encodes `Goodbye`, the last frame of a connection.
     */
    static goodbye(): Uint8Array;
    /**
     * Handles what has arrived from the gateway.
     */
    handleInputs(): void;
    /**
     * Whether the key of a user has changed, and [`Self::confirm_key`] was not called since.
     */
    hasChangedKey(user: string): boolean;
    /**
     * Whether [`Self::handle_inputs`] has something to do.
     */
    hasInputs(): boolean;
    /**
     * Encodes `Hello`, the first frame of a connection. An empty `push_token` removes the stored
     * one.
     */
    hello(token: string, push_token?: string | null): Uint8Array;
    /**
     * Handles the result of `loadHistory`: the next messages, and the total number of messages.
     * The last byte of each message is its state.
     */
    historyLoaded(device: number, messages: Uint8Array[], total: number): void;
    /**
     * The last value of [`Self::allow_presence`].
     */
    isPresenceAllowed(): boolean;
    /**
     * Whether `user` is present, according to the last `presence` event.
     */
    isPresent(user: string): boolean;
    /**
     * Whether `user` is typing, according to the last `typing` event.
     */
    isTyping(user: string): boolean;
    /**
     * Adds a new device of this user to the account. `code` is the text that it shows.
     */
    link(code: string): void;
    /**
     * Marks messages from the user `from` as shown, and reports them as read.
     */
    markShown(from: string, ids: string[]): void;
    /**
     * The next frame to send, if there is one.
     */
    nextFrame(now_ms: number): Uint8Array | undefined;
    /**
     * Opens a device. It gets new keys if `stored` is empty.
     */
    constructor(user: string, device: number, stored: StoredDevice);
    /**
     * Encodes a `Ping` frame, which keeps the connection alive.
     */
    static ping(): Uint8Array;
    /**
     * Lets the next transaction repeat and expire signals.
     */
    pollSignals(): void;
    /**
     * Handles a frame of the gateway. Returns the settings of the connection after `Welcome` and
     * `Renewed`. Throws a `ConnectionEnd` if the gateway ends the connection.
     */
    receiveFrame(frame: Uint8Array | number[], now_ms: number): LoginAnswer | undefined;
    /**
     * Reloads the state from the database after a failed transaction.
     */
    reload(stored: StoredDevice): void;
    /**
     * Removes another device of this user.
     */
    removeDevice(device: number): void;
    /**
     * Encodes the frame that replaces the login token of the connection.
     */
    static renew(token: string): Uint8Array;
    /**
     * Gives the user a new key, and removes all other devices.
     */
    resetAccount(): void;
    /**
     * Abandons a transaction that could not be stored. The next transaction handles the inputs
     * again.
     */
    rollBack(): void;
    /**
     * Returns the safety number of this device's user and `user`.
     */
    safetyNumber(user: string): string | undefined;
    /**
     * Writes a message. The database must not have a message with this id.
     */
    send(id: string, to: string, text?: string | null, data?: Uint8Array | number[] | null): void;
    /**
     * Handles the result of `loadSent`. `content` is `None` if the database does not have the
     * message.
     */
    sentLoaded(request_id: Uint8Array | number[], content: Uint8Array | number[] | null | undefined, state: number): void;
    /**
     * Tells a user whether this device's user is typing. Call it within a transaction.
     */
    setTyping(to: string, is_typing: boolean): void;
    /**
     * When to call [`Self::poll_signals`], in Unix milliseconds. Each transaction can change it.
     */
    signalsWakeAt(): number | undefined;
    /**
     * Takes the pending database operations: the changes to store, then the requests to load.
     */
    takeChanges(): Change[];
    /**
     * Retries the work that is waiting for the keys of other users. Call it once or twice a
     * minute.
     */
    tick(): void;
    /**
     * When to call [`Self::next_frame`] again if nothing else happens.
     */
    wakeAt(): number | undefined;
    /**
     * Replaces the users whose presence is watched. Call it within a transaction.
     */
    watchPresence(users: string[]): void;
}

/**
 * The records of a device, and its unfinished messages in the order of storing.
 */
export class StoredDevice {
    free(): void;
    [Symbol.dispose](): void;
    /**
     * Adds a message that is not finished. Returns false if it is damaged.
     */
    addMessage(content: Uint8Array | number[], state: number): boolean;
    /**
     * Adds a record.
     */
    addRecord(name: string, value: Uint8Array | number[]): void;
    /**
     * Creates the state of a device that has stored nothing.
     */
    constructor();
}

/**
 * Decodes a message of the database for the application. `undefined` if it is damaged.
 */
export function decodeMessage(content: Uint8Array | number[], state: number): any;

/**
 * Encodes `text` as a QR code. Returns its square matrix, row by row: 1 for a dark module, 0 for a
 * light one.
 */
export function encodeQrCode(text: string): Uint8Array;

/**
 * Returns the content of an envelope. `from_keys` is the agreement key of the sending device,
 * followed by its signing key.
 */
export function openEnvelope(recipient: StoredDevice, to_user: string, from_user: string, from_device: number, from_keys: Uint8Array | number[], message_id: Uint8Array | number[], body: Uint8Array | number[]): any;

/**
 * Adds the reason for a refusal to an encoded message. Returns `undefined` if the message is
 * damaged.
 */
export function withRefusal(content: Uint8Array | number[], reason: string): Uint8Array | undefined;

export type InitInput = RequestInfo | URL | Response | BufferSource | WebAssembly.Module;

export interface InitOutput {
    readonly memory: WebAssembly.Memory;
    readonly __wbg_devicecore_free: (a: number, b: number) => void;
    readonly __wbg_storeddevice_free: (a: number, b: number) => void;
    readonly decodeMessage: (a: number, b: number, c: number) => any;
    readonly devicecore_allowPresence: (a: number, b: number) => void;
    readonly devicecore_begin: (a: number) => number;
    readonly devicecore_commit: (a: number) => any;
    readonly devicecore_confirmKey: (a: number, b: number, c: number) => void;
    readonly devicecore_devices: (a: number, b: number, c: number) => [number, number];
    readonly devicecore_disconnected: (a: number, b: number, c: number) => void;
    readonly devicecore_goodbye: () => [number, number];
    readonly devicecore_handleInputs: (a: number) => void;
    readonly devicecore_hasChangedKey: (a: number, b: number, c: number) => number;
    readonly devicecore_hasInputs: (a: number) => number;
    readonly devicecore_hello: (a: number, b: number, c: number, d: number, e: number) => [number, number];
    readonly devicecore_historyLoaded: (a: number, b: number, c: number, d: number, e: number) => void;
    readonly devicecore_isPresenceAllowed: (a: number) => number;
    readonly devicecore_isPresent: (a: number, b: number, c: number) => number;
    readonly devicecore_isTyping: (a: number, b: number, c: number) => number;
    readonly devicecore_link: (a: number, b: number, c: number) => [number, number];
    readonly devicecore_markShown: (a: number, b: number, c: number, d: number, e: number) => [number, number];
    readonly devicecore_nextFrame: (a: number, b: number) => [number, number];
    readonly devicecore_open: (a: number, b: number, c: number, d: number) => [number, number, number];
    readonly devicecore_ping: () => [number, number];
    readonly devicecore_pollSignals: (a: number) => void;
    readonly devicecore_receiveFrame: (a: number, b: number, c: number, d: number) => [number, number, number];
    readonly devicecore_reload: (a: number, b: number) => [number, number];
    readonly devicecore_removeDevice: (a: number, b: number) => [number, number];
    readonly devicecore_renew: (a: number, b: number) => [number, number];
    readonly devicecore_resetAccount: (a: number) => void;
    readonly devicecore_rollBack: (a: number) => void;
    readonly devicecore_safetyNumber: (a: number, b: number, c: number) => [number, number];
    readonly devicecore_send: (a: number, b: number, c: number, d: number, e: number, f: number, g: number, h: number, i: number) => [number, number];
    readonly devicecore_sentLoaded: (a: number, b: number, c: number, d: number, e: number, f: number) => void;
    readonly devicecore_setTyping: (a: number, b: number, c: number, d: number) => void;
    readonly devicecore_signalsWakeAt: (a: number) => [number, number];
    readonly devicecore_takeChanges: (a: number) => any;
    readonly devicecore_tick: (a: number) => void;
    readonly devicecore_wakeAt: (a: number) => [number, number];
    readonly devicecore_watchPresence: (a: number, b: number, c: number) => [number, number];
    readonly encodeQrCode: (a: number, b: number) => [number, number, number, number];
    readonly openEnvelope: (a: number, b: number, c: number, d: number, e: number, f: number, g: number, h: number, i: number, j: number, k: number, l: number) => [number, number, number];
    readonly storeddevice_addMessage: (a: number, b: number, c: number, d: number) => number;
    readonly storeddevice_addRecord: (a: number, b: number, c: number, d: number, e: number) => void;
    readonly storeddevice_new: () => number;
    readonly withRefusal: (a: number, b: number, c: number, d: number) => [number, number];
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
