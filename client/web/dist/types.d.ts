/** Types of the public API. */
/**
 * The progress of a message.
 *
 * - Written by this user: `waiting` (stored on this device only), `sent` (durable at the server),
 *   `delivered`, `read`, or `failed` (refused permanently).
 * - Received: `unread`, or `shown`.
 */
export type MessageState = "waiting" | "sent" | "delivered" | "read" | "failed" | "unread" | "shown";
export interface Message {
    /** Unique among the messages of its sender. */
    id: string;
    /** The user who has written the message. */
    from: string;
    /** The device on which it was written. */
    fromDevice: number;
    /** The other user of the conversation. */
    conversation: string;
    /** When it was written, in Unix milliseconds by the clock of the sending device. */
    writtenAt: number;
    /** Whether it was encrypted between the devices. */
    encrypted: boolean;
    state: MessageState;
    /** Why the message has failed. */
    refusal?: string;
    /** The text. Unset if the message has `data`. */
    text?: string;
    /** Data of the application. */
    data?: Uint8Array;
}
/** Messages of a conversation, oldest first. */
export interface Page {
    messages: Message[];
    /** Pass it to `history` for the messages before these. Unset if there are none. */
    before?: number;
}
/** A conversation with its newest message. */
export interface Conversation {
    user: string;
    newest: Message;
    /** Number of messages that were not shown. */
    unread: number;
}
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
    /** The login token is missing, invalid or expired. */
    tokenRefused: boolean;
};
/** What the events `typing` and `presence` have last said about a user. */
export interface Activity {
    typing: boolean;
    present: boolean;
}
export interface Status {
    connection: ConnectionState;
    /** The code that links this device, if it does not belong to the account yet. */
    linkCode?: string;
}
/** What a messenger reports. All tabs get the same events. */
export interface MessengerEvents {
    /** A message was stored: a received one, or one that this user has written on any device. */
    message: Message;
    /**
     * A message of this user has reached a state. States may arrive in any order; the highest one is
     * valid.
     */
    state: {
        id: string;
        state: MessageState;
    };
    /** A message was refused permanently. */
    notSent: {
        id: string;
        reason: string;
    };
    /** Messages of a user were shown, in any tab or on another device. */
    shown: {
        user: string;
        ids: string[];
    };
    connection: ConnectionState;
    /** A user has started or stopped typing a message to this one. */
    typing: {
        user: string;
        typing: boolean;
    };
    /** A watched user has come or gone. */
    presence: {
        user: string;
        present: boolean;
    };
    /** `allowPresence` was called, in any tab. */
    presenceAllowed: {
        allowed: boolean;
    };
    /** No device of this user encrypts yet. Messages wait until one does. */
    waitingForKeys: {
        user: string;
    };
    /** A user has new devices. */
    devicesAdded: {
        user: string;
        devices: number[];
    };
    devicesRemoved: {
        user: string;
        devices: number[];
    };
    /** A user has a new key. Compare the safety number, then call `confirmKey`. */
    keyChanged: {
        user: string;
    };
    /** The server has returned keys that are not authentic. They were ignored. */
    invalidKeys: {
        user: string;
        reason: string;
    };
    /** A message cannot be read. It was requested again. */
    unreadable: {
        user: string;
        reason: string;
    };
    /** A message was ignored, because it is not authentic. */
    forged: {
        user: string;
    };
    /** A newer release has written a message. It appears after an update. */
    updateNeeded: {
        user: string;
    };
    /** This device is new. Pass the code to `link` on another device of the user. */
    notLinked: {
        code: string;
    };
    /** This device belongs to the account. */
    linked: Record<never, never>;
    /** Another device has removed this one. */
    removed: Record<never, never>;
    /** Earlier messages have arrived at this device, or were sent to a new one. */
    history: {
        device: number;
        messages: number;
        total: number;
    };
    /**
     * The database cannot be written, for example because no space is left. Nothing is acknowledged
     * until it can.
     */
    storageFailed: {
        reason: string;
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
    /** The gateway has not stored the push token. */
    pushTokenRefused: {
        reason: string;
    };
    /**
     * The clock of this device is more than five minutes ahead of the gateway's, or behind it if the
     * number is negative. Messages show wrong times, and typing and presence do not work.
     */
    wrongClock: {
        aheadMs: number;
    };
}
export type Listener<Type extends keyof MessengerEvents> = (detail: MessengerEvents[Type]) => void;
export interface MessengerOptions {
    /** The id of the user, 1 to 64 bytes in UTF-8. */
    user: string;
    /** The number of this device among the devices of the user. Default: 1. */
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
