/** The methods that an application calls, on all platforms. */
import type { CoreChanges, CoreQueries, CoreReads } from "./api.js";
import type { DeviceCalls, Promised } from "./device_calls.js";
import { type FileOptions, type QueueOptions, type TransferOptions } from "./files.js";
import type { Listeners } from "./listeners.js";
import type { AccessList, AccessPolicy, Activity, Attachment, Conversation, ConversationSettings, DeviceName, Listener, Message, MessageDetails, MessengerEvents, MessengerOptions, Page, QueuedFile, RecoveryStatus, ReportSummary, Status, Upload } from "./types.js";
/** Passes calls to a device, which may run in another tab. */
export interface DeviceHost {
    call(name: keyof DeviceCalls, args: unknown[]): Promise<unknown>;
    close(): Promise<void>;
    wipe(): Promise<void>;
}
/** Loads the WebAssembly module once. A second instance would replace the memory of the first. */
export declare function loadModule(source: () => MessengerOptions["module"] | Promise<BufferSource>): Promise<void>;
export declare function checkOptions({ user, device, gateways }: MessengerOptions): void;
/** Creates an id whose order is the order of time (UUIDv7). */
export declare function newMessageId(): string;
/** The compiler names each call of the core that has no method. These have other signatures. */
type OwnSignatures = "sendData" | "sendWithDetails" | "link" | "history" | "sendCustom";
type CoreMethods = Promised<Omit<CoreChanges & CoreQueries & CoreReads, OwnSignatures>>;
export declare class BaseMessenger implements CoreMethods {
    #private;
    readonly user: string;
    /** As in the options. If it is 0, ask `deviceNumber`. */
    readonly device: number;
    protected constructor(options: MessengerOptions, listeners: Listeners, host: DeviceHost);
    /** Calls `listener` for each event of a type. Returns a function that removes it. */
    on<Type extends keyof MessengerEvents>(type: Type, listener: Listener<Type>): () => void;
    /** The connection, and the code that links this device if it is new. */
    status(): Promise<Status>;
    /**
     * Writes a message. Resolves with its id when it is stored on this device. It is sent as soon as
     * possible, also after a restart. A text can have `details`, for example to make it a reply.
     */
    send(to: string, body: string | Uint8Array, { details }?: {
        details?: MessageDetails;
    }): Promise<string>;
    /**
     * Sends content of the application. Clients that do not know the kind show `fallback`. Content
     * that is not `stored` is the event `transient` on the devices that get it within a minute.
     */
    sendCustom(to: string, kind: string, data: Uint8Array, { fallback, unread, wakes, stored }?: {
        fallback?: string | undefined;
        stored?: boolean | undefined;
        unread?: boolean | undefined;
        wakes?: boolean | undefined;
    }): Promise<string>;
    /** Reacts to a message of `author`. An empty `emoji` takes the reaction back. */
    react(author: string, id: string, emoji: string): Promise<string>;
    /** Replaces the text or the caption of a message of this user. */
    edit(id: string, text: string): Promise<string>;
    /** Replaces a message of this user with a placeholder, for both users. */
    deleteForEveryone(id: string): Promise<string>;
    /** Deletes a message of `author` on all devices of this user. */
    deleteForMe(author: string, id: string): Promise<void>;
    /** Like `deleteForMe`, for all messages that this device has with `user`, and queued files. */
    deleteConversation(user: string): Promise<void>;
    /** Lets new messages of both users disappear this long after they were sent or shown; 0: never. */
    setTimer(user: string, seconds: number): Promise<string>;
    /** Mutes a conversation on all devices of this user, or ends that. */
    setMuted(user: string, muted: boolean): Promise<void>;
    /** The event `settingsChanged` says when to ask again. */
    conversationSettings(user: string): Promise<ConversationSettings>;
    /** A message of `author`, for example one that a reply names. */
    message(author: string, id: string): Promise<Message | undefined>;
    /**
     * Uploads a file of up to 2 GiB, and then writes its message. Resolves with the id of that. After
     * a restart, a call with the same recipient, name and content resumes the upload.
     */
    sendFile(to: string, blob: Blob, options?: FileOptions): Promise<string>;
    /**
     * Like `send`, for a file of up to 2 GiB. Resolves with the id of its message when it is stored on
     * this device. It is sent as soon as possible, also after a restart.
     */
    queueFile(to: string, blob: Blob, options?: QueueOptions): Promise<string>;
    /**
     * Like `queueFile`, for a copy of the attachment of a message, with its caption. It need not be
     * downloaded: the device reads it from the server when its turn comes.
     */
    forwardFile(to: string, file: Attachment): Promise<string>;
    /** Whether a picture or a video cannot be cleaned. If so, tell the user before sending it. */
    mayRevealLocation(blob: Blob, { name }?: QueueOptions): Promise<boolean>;
    /** The files that wait on this device, oldest first. See the event `queuedFilesChanged`. */
    queuedFiles(): Promise<QueuedFile[]>;
    /** Sends a queued file again that has failed. */
    retryFile(id: string): Promise<void>;
    /** Removes a file from the queue. Does nothing if its message is written already. */
    cancelFile(id: string): Promise<void>;
    /** The files that are being uploaded, or whose upload was interrupted. */
    uploads(): Promise<Upload[]>;
    /** Gives up on an upload, and frees its quota. */
    cancelUpload(id: string): Promise<void>;
    /**
     * Yields the authentic bytes of an attachment from `offset` on. It waits for a connection. Without
     * an offset, it checks the file's digest before the last bytes.
     */
    readFile(file: Attachment, options?: TransferOptions & {
        offset?: number;
    }): AsyncGenerator<Uint8Array<ArrayBuffer>>;
    /** A whole attachment. Only pictures, audio and video keep their type, so no HTML or SVG can run. */
    downloadFile(file: Attachment, options?: TransferOptions): Promise<Blob>;
    /**
     * Turns recovery on, or brings the backup up to date. Resolves with the recovery key when the
     * server has the backup. With `newKey`, the previous key no longer opens it. Without, the call
     * fails rather than replace a backup whose key this device has never had.
     */
    backUp({ newKey }?: {
        newKey?: boolean | undefined;
    }): Promise<string>;
    /** Turns recovery off on all devices of the user, and deletes the backup. */
    deleteBackup(): Promise<void>;
    /** Joins the account without another device. Resolves when this one has the history. */
    restore(recoveryKey: string): Promise<void>;
    /**
     * Whether this device is new, and its user has a backup. Then ask for the recovery key before
     * `resetAccount`. The event `recoveryChanged` says when to ask again.
     */
    hasBackupToRestore(): Promise<boolean>;
    /** Whether this device is new, and the account has a device that could link it. */
    canBeLinked(): Promise<boolean>;
    /** Whether `backUp` has failed because the user has a backup with an unknown key. */
    hasOtherBackup(): Promise<boolean>;
    /** The event `recoveryChanged` says when to ask again. */
    recoveryStatus(): Promise<RecoveryStatus>;
    /** Sends a failed message again. Does nothing for any other message. */
    retry(id: string): Promise<void>;
    /** Makes a waiting message fail, unless it has left this device. The event `notSent` reports it. */
    cancel(id: string): Promise<void>;
    /**
     * These messages of a user were shown whole, in a window that is in use. Their sender sees them as
     * read, and their timers start on all devices of this user.
     */
    markShown(from: string, ids: string[]): Promise<void>;
    /**
     * The user has passed these messages without seeing them. Their sender is not told. A message that
     * disappears stays unread.
     */
    markSkipped(from: string, ids: string[]): Promise<void>;
    /** Sets whether senders learn that this user has read their messages, on all devices. */
    setReadReceipts(enabled: boolean): Promise<void>;
    /** On by default. The event `settingsChanged` says when to ask again. */
    sendsReadReceipts(): Promise<boolean>;
    /** The newest messages of a conversation, or those before an earlier page. */
    history(user: string, { before, count }?: {
        before?: number | undefined;
        count?: number;
    }): Promise<Page>;
    /** All conversations, the one with the newest message first. */
    conversations(): Promise<Conversation[]>;
    /** Like `search`, for the names of the users in `conversations`. */
    searchContacts(text: string): Promise<string[]>;
    /**
     * The newest messages that contain a text, also in the name of their file, newest first. Letter
     * case and accents do not matter.
     */
    search(text: string, count?: number): Promise<Message[]>;
    /**
     * Call it at every key press, and with `false` when the text is removed. Typing ends by itself
     * after 6 s, and with the next message. It needs an earlier message between the two users.
     */
    setTyping(to: string, typing?: boolean): Promise<void>;
    /**
     * Two users see each other's presence if both allow it and each has written to the other. This
     * device stores the choice. Default: not allowed.
     */
    allowPresence(allowed: boolean): Promise<void>;
    isPresenceAllowed(): Promise<boolean>;
    /** Asks for `presence` events of up to 16 users. They replace those of the previous call. */
    watchPresence(users: string[]): Promise<void>;
    /** Whether a user is typing or present now. */
    activity(user: string): Promise<Activity>;
    /**
     * The number that two users compare, to make sure that nobody reads their messages. A connected
     * or starting device first asks for the present key of the user.
     */
    safetyNumber(user: string): Promise<string | undefined>;
    /** False if the last `safetyNumber` got no answer, so that it may be that of a replaced key. */
    hasCurrentKey(user: string): Promise<boolean>;
    /** Names a linked device of this user, with up to 64 bytes. An empty name removes the name. */
    setDeviceName(device: number, name: string): Promise<void>;
    /** The event `settingsChanged` says when to ask again. */
    deviceNames(): Promise<DeviceName[]>;
    /** The known devices of a user. */
    devices(user: string): Promise<number[]>;
    /** The devices of this user that have logged in, but do not belong to the account. */
    unlinkedDevices(): Promise<number[]>;
    /** The number of this device; 0 until the gateway has given it one. */
    deviceNumber(): Promise<number>;
    /** Whether this device belongs to the account of its user. */
    isLinked(): Promise<boolean>;
    /** Adds a new device of this user. `code` is the text of its event `notLinked`. */
    link(code: string): Promise<void>;
    /** Removes another device of this user. */
    removeDevice(device: number): Promise<void>;
    /**
     * Whether the key of a user has changed, and `confirmKey` was not called since. The event
     * `keyChanged` comes only once, so ask when you open a conversation.
     */
    hasChangedKey(user: string): Promise<boolean>;
    /**
     * The person who uses this device has seen that the key of a user has changed. Only then, the new
     * devices of the user get earlier messages that are not delivered, or that they have requested.
     */
    confirmKey(user: string): Promise<void>;
    /** Gives the user a new key and removes all other devices. For users who have lost them. */
    resetAccount(): Promise<void>;
    /** Nothing of `user` arrives any more, on any device. The user is not told. */
    block(user: string): Promise<void>;
    /** Ends a block. What the user has written before does not arrive. */
    unblock(user: string): Promise<void>;
    /** Lets a user write under the policy `allowedOnly`. */
    allow(user: string): Promise<void>;
    /** Takes back `allow`. */
    disallow(user: string): Promise<void>;
    /** Sets who may write to this user. */
    setAccessPolicy(policy: AccessPolicy): Promise<void>;
    /** Who may write to this user. The event `accessChanged` says when to ask again. */
    accessList(): Promise<AccessList>;
    /**
     * Discloses messages of `user` to the back end; without `ids`, the latest 20. The report stays on
     * this device until the event `reported`. `reason` has up to 2,048 bytes.
     */
    report(user: string, ids?: string[], reason?: string): Promise<ReportSummary>;
    /** The number of reports that the server does not have yet. */
    unsentReports(): Promise<number>;
    /** Connects now, also after the connection was stopped. */
    reconnect(): Promise<void>;
    /**
     * Asks for wake-ups while this device is not connected. In a browser, pass the JSON of a
     * `PushSubscription`. An empty token ends the wake-ups. The device stores the token, and logs in
     * again if it has changed.
     */
    setPushToken(token: string): Promise<void>;
    /** Ends the use in this tab or process. Messages that were not sent stay in the database. */
    close(): Promise<void>;
    /**
     * Closes the device in all tabs, and deletes its keys and messages. For a user who signs out.
     * Messages that were not sent are lost. The device stays in the user's list until another device
     * removes it.
     */
    wipe(): Promise<void>;
}
export {};
