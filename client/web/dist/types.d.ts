/** Types of the public API. */
import type { CoreEvents, Message } from "./api.js";
export type { AccessList, AccessPolicy, Attachment, Conversation, ConversationSettings, CustomContent, DeviceName, HistoryPage as Page, Message, MessageDetails, MessageState, Reaction, RecoveryStatus, ReportSummary, Upload, } from "./api.js";
export type ConnectionState = {
    online: true;
} | {
    online: false;
    reason: string;
    /**
     * The client does not connect again by itself: the login was refused, or the same device has
     * connected from elsewhere. Call `reconnect` to try again.
     */
    stopped: boolean;
    /** The login token is missing, invalid, expired or revoked. Do not use a cached one next. */
    tokenRefused: boolean;
};
/** What the events `typing` and `presence` have last said about a user. */
export interface Activity {
    typing: boolean;
    present: boolean;
}
/** A file that waits on this device. */
export interface QueuedFile {
    /** The id that its message will have. */
    id: string;
    to: string;
    name: string;
    caption: string;
    bytes: number;
    /** How much the server has. */
    sentBytes: number;
    /**
     * Whether the database has the content. With `none`, the file is too large for that, and fails if
     * the tab or the process that runs the device ends first.
     */
    copy: "storing" | "kept" | "none";
    /** Why the file was not sent. It stays in the queue until it is retried or cancelled. */
    failure?: string;
}
export interface Status {
    connection: ConnectionState;
    /** The code that links this device, if it does not belong to the account yet. */
    linkCode?: string;
}
/** What a messenger reports. All tabs get the same events. */
export interface MessengerEvents extends Omit<CoreEvents, "message" | "online" | "offline" | "changed"> {
    /** A message was stored: a received one, or one that this user has written on any device. */
    message: Message;
    connection: ConnectionState;
    /** Another tab has called `wipe`. This messenger is closed. */
    wiped: Record<never, never>;
    /** `allowPresence` was called, in any tab. */
    presenceAllowed: {
        allowed: boolean;
    };
    /** A file was queued, has made progress, has failed, or has left the queue. */
    queuedFilesChanged: {
        files: QueuedFile[];
    };
    /** The database can be written again. */
    storageRecovered: Record<never, never>;
    /** The browser does not promise to keep the database. Ask with `navigator.storage.persist()`. */
    storageTemporary: {
        reason: string;
    };
    /** The login token was not renewed. The client tries again until the current one expires. */
    renewalFailed: {
        reason: string;
    };
}
export type Listener<Type extends keyof MessengerEvents> = (detail: MessengerEvents[Type]) => void;
export interface MessengerOptions {
    /** The id of the user, 1 to 64 bytes in UTF-8. */
    user: string;
    /**
     * The number of this device among the devices of the user. With 0, the gateway gives a new device
     * its number, and the database keeps it. Default: 1.
     */
    device?: number;
    /** WebSocket addresses of gateways, for example `wss://chat.example.org`. */
    gateways: string[];
    /**
     * Returns a login token of your back end. Called for each connection, and before the token
     * expires.
     */
    token?: () => string | Promise<string>;
    /** Listeners that also get the events during `open`. */
    on?: {
        [Type in keyof MessengerEvents]?: Listener<Type>;
    };
    /** `switchboard_web_bg.wasm`, or its address, if it does not lie beside the scripts. */
    module?: string | URL | BufferSource | WebAssembly.Module | Promise<Response>;
}
