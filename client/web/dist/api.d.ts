/** The progress of a message. */
export type MessageState =
    /** A message of this user that is stored on this device only. */
    | "waiting"
    /** It is durable at the server. */
    | "sent"
    /** A device of the recipient has stored it. */
    | "delivered"
    /** The recipient has read it. */
    | "read"
    /** It was refused or cancelled, or was not delivered in time. */
    | "failed"
    /** A received message that was not shown. */
    | "unread"
    /** A received message that was shown. */
    | "shown";
/** Additional fields of a text message. A client that does not know the kind shows the text alone. Later releases may add kinds. Exactly one field is set. */
export interface MessageDetails {
    /** An answer to the message `id`, which `user` has written in this conversation. */
    reply?: { user: string; id: string };
    /** A copy of another message. It does not say who has written that one. */
    forwarded?: Record<never, never>;
}
/** A reaction to a message. */
export interface Reaction {
    /** The user who has reacted. */
    user: string;
    /** Any short text. */
    emoji: string;
}
/** A file that belongs to a message. */
export interface Attachment {
    /** Safe to use as the name of a file. */
    name: string;
    /** As the sender claims. Do not open a file as HTML or SVG because it says so. */
    mediaType: string;
    /** The size. */
    bytes: number;
    /** The text that the sender has written; empty if there is none. */
    caption: string;
    /** A small picture. */
    thumbnail?: Uint8Array;
    /** In pixels; 0 if unknown. */
    width: number;
    /** Like `width`. */
    height: number;
    /** Secret: it finds, decrypts and checks the file. */
    reference: string;
}
/** Content of a kind that the application defines. */
export interface CustomContent {
    /** A name such as `org.example.poll`. */
    kind: string;
    /** Opaque to Switchboard. */
    data: Uint8Array;
}
/** A file that is being uploaded, or whose upload was interrupted. */
export interface Upload {
    /** The id that its message will have. */
    id: string;
    /** The recipient. */
    to: string;
    /** Send the same bytes with the same name to resume the upload. */
    file: Attachment;
}
/** The settings of a conversation. */
export interface ConversationSettings {
    /** Whether the application should show no notifications. */
    muted: boolean;
    /** New messages disappear this long after they were sent or shown; 0: never. */
    timerSeconds: number;
}
/** The name that a user has given to one of their devices. */
export interface DeviceName {
    /** The number of the device. */
    device: number;
    /** Only the devices of this user know it. */
    name: string;
}
/** The state of recovery on this device. */
export interface RecoveryStatus {
    /** The recovery key. Unset while recovery is off. */
    key?: string;
    /** Whether a backup or a restore that the application has asked for is running. */
    busy: boolean;
    /** Why the last backup or restore has failed. */
    failure?: string;
}
/** A message in the database of this device. */
export interface Message {
    /** Unique among the messages of its sender. */
    id: string;
    /** The user who has written the message. */
    from: string;
    /** The device on which it was written. */
    fromDevice: number;
    /** The other user of the conversation. */
    conversation: string;
    /** When it was written, by the clock of the sending device. In JavaScript, Unix milliseconds. */
    writtenAt: number;
    /** Whether it was encrypted between the devices. */
    encrypted: boolean;
    /** The progress of the message. */
    state: MessageState;
    /** Why the message has failed. */
    refusal?: string;
    /** The text. Unset if the message has data. */
    text?: string;
    /** Data of the application. */
    data?: Uint8Array;
    /** Unset for a plain text, and for a kind that this release does not know. */
    details?: MessageDetails;
    /** True if the text is that of an edit. */
    edited?: boolean;
    /** True if the author has deleted it for everyone. The text is a placeholder. */
    deleted?: boolean;
    /** At most one of each user. Unset if there are none. */
    reactions?: Reaction[];
    /** When the message disappears. Until it is sent or shown, it stays, and this is only the earliest time. */
    expiresAt?: number;
    /** The message says that its sender has set the timer to this; 0: off. */
    timerSeconds?: number;
    /** The attachment. The text is its caption, or else names the file. */
    file?: Attachment;
    /** Content of the application. The text is its fallback. */
    custom?: CustomContent;
}
/** A part of a conversation. */
export interface HistoryPage {
    /** The messages, oldest first. */
    messages: Message[];
    /** The cursor to pass to `history` for older messages. Unset if there are none. */
    before?: number;
    /** Where this device lacks messages. Each is the number of messages before the gap. */
    gaps?: number[];
    /** Where the other user got a new key, counted like `gaps`. */
    keyChanges?: number[];
}
/** A conversation with its newest message. */
export interface Conversation {
    /** The other user. */
    user: string;
    /** The newest message. */
    newest: Message;
    /** Number of messages that were not shown. */
    unread: number;
    /** True if the conversation is muted. */
    muted?: boolean;
}
/** Who may write to a user. */
export type AccessPolicy =
    /** As the operator has chosen for all users. */
    | "clusterDefault"
    /** Every user who is neither blocked nor forbidden. */
    | "everybody"
    /** Only allowed users. */
    | "allowedOnly";
/** The access list as this device knows it, with its own changes. */
export interface AccessList {
    /** Nothing of these users arrives. */
    blocked: string[];
    /** These users may write even if the policy admits only allowed users. */
    allowed: string[];
    /** The back end has forbidden these users to write. */
    forbidden: string[];
    /** Who may write. */
    policy: AccessPolicy;
    /** Whether the server has yet to answer a change of this device. */
    hasUnsentChanges: boolean;
}
/** The ids of the messages that were named for a report. */
export interface ReportSummary {
    /** The report discloses these messages. */
    included: string[];
    /** These are left out, because this device cannot prove that the user has sent them. A message is in both lists if only its file is left out. */
    unproven: string[];
}
/** The events that the clients of all platforms share. */
export interface CoreEvents {
    /** A message was stored: a received one, or one that this user has written elsewhere. */
    message: { message: Message };
    /** A message of this user has reached a higher state. A failed one can be retried, or arrive after all. */
    state: { conversation: string; id: string; state: MessageState };
    /** A message has failed. The application can retry it. */
    notSent: { conversation: string; id: string; reason: string };
    /** Messages from `user` were shown on another device, or in any tab of a browser. */
    shown: { user: string; ids: string[] };
    /** A user has started or stopped typing. */
    typing: { user: string; typing: boolean };
    /** A watched user has become present or absent. */
    presence: { user: string; present: boolean };
    /** The device is connected. */
    online: Record<never, never>;
    /** The device is not connected. If it is `stopped`, it waits for `reconnect`: the login was refused, or the same device has connected from elsewhere. */
    offline: { reason: string; stopped: boolean; tokenRefused: boolean };
    /** The server has not stored the push token. The previous one stays in use. */
    pushTokenRefused: { reason: string };
    /** The device has caught up after connecting: it has stored all messages from its mailbox. It has also sent all its own messages, except those that wait for a recipient's keys. */
    drained: Record<never, never>;
    /** No device of `user` encrypts yet. Messages wait until one does. */
    waitingForKeys: { user: string };
    /** A user has new devices. */
    devicesAdded: { user: string; devices: number[] };
    /** A user has removed devices. */
    devicesRemoved: { user: string; devices: number[] };
    /** A user has a new key. Compare the safety number, then confirm the key. */
    keyChanged: { user: string };
    /** The server has returned keys that are not authentic. They were ignored. */
    invalidKeys: { user: string; reason: string };
    /** A message from `user` cannot be read. It was requested again. */
    unreadable: { user: string; reason: string };
    /** A message that names `user` as its sender was ignored, because it is not authentic. */
    forged: { user: string };
    /** `user` has written a message with a newer release. It appears after an update. */
    updateNeeded: { user: string };
    /** This device is new. Pass the code to `link` on another device of the user. If another device has the same device number, linking replaces that device. */
    notLinked: { code: string; numberTaken: boolean };
    /** This device belongs to the account. */
    linked: Record<never, never>;
    /** Another device has removed this one. */
    removed: Record<never, never>;
    /** Progress of the history transfer to a new device, which may be this device. */
    history: { device: number; messages: number; total: number; complete: boolean };
    /** Another process has changed the database. Load the visible messages again. */
    changed: Record<never, never>;
    /** The database cannot be written. Nothing is acknowledged or sent until it can. */
    storageFailed: { reason: string };
    /** The clock of this device is more than five minutes ahead of the gateway's, or behind it if the number is negative. Messages show wrong times, and typing and presence do not work. */
    wrongClock: { aheadMs: number };
    /** Messages were written for an earlier key of `user`. They wait until the new key is confirmed. */
    waitingForConfirmation: { user: string };
    /** This device lacks messages, and asks for them. A page has a mark in their place. */
    gapOpened: { conversation: string };
    /** A missing message has arrived, or will not come. Load the visible messages again. */
    gapFilled: { conversation: string };
    /** This device may have missed messages, and asks other devices about them. */
    catchingUp: { reason: string };
    /** The recipient does not accept messages from this user. `NotSent` follows. */
    notAllowed: { conversation: string; id: string };
    /** The access list has changed, on any device or at the back end. */
    accessChanged: Record<never, never>;
    /** The server has refused a change of the access list, which is undone. */
    accessRefused: { reason: string };
    /** The server has all reports of this device about `user`. */
    reported: { user: string };
    /** The server has refused a report. It is sent again after an hour, or after a restart. */
    reportDelayed: { user: string; reason: string };
    /** A message was edited, deleted for everyone, or has other reactions. It also follows a new message that has any of these, or that will disappear. */
    messageChanged: { message: Message };
    /** A message was deleted for this user, or has disappeared. */
    messageRemoved: { conversation: string; from: string; id: string };
    /** The timer or the muting of a conversation may have changed. If `conversation` is this user, so may the read receipts and the names of devices. */
    settingsChanged: { conversation: string };
    /** Content of the application that is not stored. */
    transient: { message: Message };
    /** The status of recovery has changed. */
    recoveryChanged: Record<never, never>;
}
/** The shared calls that change a device. */
export interface CoreChanges {
    /** Writes a text. Returns its id when it is stored on this device. It is sent as soon as possible, also after a restart. */
    send(to: string, text: string): string;
    /** Like `send`, with details, for example those of a reply. */
    sendWithDetails(to: string, text: string, details: MessageDetails): string;
    /** Like `send`, with data of the application. */
    sendData(to: string, data: Uint8Array): string;
    /** Sends content of the application. Clients that do not know the kind show `fallback`. Content that is not `stored` is an event on the devices that get it within a minute. */
    sendCustom(to: string, kind: string, data: Uint8Array, fallback: string, unread: boolean, wakes: boolean, stored: boolean): string;
    /** Reacts to a message of `author`. An empty `emoji` takes the reaction back. */
    react(author: string, id: string, emoji: string): string;
    /** Replaces the text or the caption of a message of this user. */
    edit(id: string, text: string): string;
    /** Replaces a message of this user with a placeholder, for both users. */
    deleteForEveryone(id: string): string;
    /** Deletes a message of `author` on all devices of this user. */
    deleteForMe(author: string, id: string): void;
    /** Like `delete_for_me`, for all messages that this device has with `user`. */
    deleteConversation(user: string): void;
    /** Lets new messages of both users disappear after this time; 0: never. */
    setTimer(user: string, seconds: number): string;
    /** Mutes a conversation on all devices of this user, or ends that. */
    setMuted(user: string, muted: boolean): void;
    /** Sets whether senders learn that this user has read their messages, on all devices of this user. */
    setReadReceipts(enabled: boolean): void;
    /** Names a linked device of this user, with up to 64 bytes. An empty name removes the name. */
    setDeviceName(device: number, name: string): void;
    /** Gives up on an upload, and frees its quota. */
    cancelUpload(id: string): void;
    /** Sends a failed message again. Does nothing for any other message. */
    retry(id: string): void;
    /** Makes a waiting message fail, unless it has left this device. An event reports it. */
    cancel(id: string): void;
    /** Marks messages from `user` as shown. Their sender sees them as read. */
    markShown(user: string, ids: string[]): void;
    /** The user has passed these messages without seeing them. They are no longer unread, and their sender is not told. A message that disappears stays unread. */
    markSkipped(user: string, ids: string[]): void;
    /** Tells a user whether this user is typing. Call it at every key press. Typing ends by itself after 6 seconds, and with the next message. */
    setTyping(to: string, typing: boolean): void;
    /** Sets whether this device shows its presence and sees that of others. The setting is stored. */
    allowPresence(allowed: boolean): void;
    /** Replaces the users whose presence is reported, at most 16. Both users must allow presence, and each must have written to the other. */
    watchPresence(users: string[]): void;
    /** Accepts the new key of `user`. Call it when the person who uses this device has seen that the key has changed. */
    confirmKey(user: string): void;
    /** Adds a new device of this user, and returns its number. The new device reports the code in its event `NotLinked`. */
    link(code: string): number;
    /** Removes another device of this user. */
    removeDevice(device: number): void;
    /** Gives the user a new key and removes all other devices. For users who have lost them. */
    resetAccount(): void;
    /** Nothing of `user` arrives any more, on any device. The user is not told. */
    block(user: string): void;
    /** Ends a block. What the user has written before does not arrive. */
    unblock(user: string): void;
    /** Lets a user write even if the policy admits only allowed users. */
    allow(user: string): void;
    /** Takes back `allow`. */
    disallow(user: string): void;
    /** Sets who may write to this user. */
    setAccessPolicy(policy: AccessPolicy): void;
    /** Discloses messages of `user` to the back end; without `ids`, the latest 20. The report stays on this device until the server has it. `reason` has up to 2,048 bytes. */
    report(user: string, ids: string[] | undefined, reason: string): ReportSummary;
}
/** Those that look at its state. */
export interface CoreQueries {
    /** Whether this device allows presence. It is off by default. */
    isPresenceAllowed(): boolean;
    /** Whether a user has a new key that was not confirmed. */
    hasChangedKey(user: string): boolean;
    /** Whether the server has named the key of a user since the last request for the safety number. Otherwise the number may be that of a replaced key. */
    hasCurrentKey(user: string): boolean;
    /** Whether senders learn that this user has read their messages. It is on by default. */
    sendsReadReceipts(): boolean;
    /** The linked devices of this user that have a name. */
    deviceNames(): DeviceName[];
    /** The known devices of a user. */
    devices(user: string): number[];
    /** The number of this device; 0 until the gateway has given it one. */
    deviceNumber(): number;
    /** Whether this device belongs to the account of its user. */
    isLinked(): boolean;
    /** Who may write to this user. It works without a connection. */
    accessList(): AccessList;
    /** The files that are being uploaded, or whose upload was interrupted. */
    uploads(): Upload[];
    /** Whether recovery is on, and how the last backup or restore has ended. */
    recoveryStatus(): RecoveryStatus;
    /** Whether this device is new, and its user has a backup. Then ask for the recovery key before `reset_account`. The event `RecoveryChanged` says when to ask again. */
    hasBackupToRestore(): boolean;
    /** Whether `back_up` has failed because the user has a backup with an unknown key. */
    hasOtherBackup(): boolean;
    /** Whether this device is new, and the account has a device that could link it. */
    canBeLinked(): boolean;
    /** The number of reports that the server does not have yet. */
    unsentReports(): number;
}
/** Those that read its database. */
export interface CoreReads {
    /** The newest messages of a conversation, or those before an earlier page. */
    history(user: string, before: number | undefined, count: number): HistoryPage;
    /** All conversations, the one with the newest message first. */
    conversations(): Conversation[];
    /** A message of `author`, for example one that a reply names. */
    message(author: string, id: string): Message | undefined;
    /** The settings of the conversation with `user`. */
    conversationSettings(user: string): ConversationSettings;
    /** The other users of the conversations whose names contain a text. Letter case and accents do not matter. */
    searchContacts(text: string): string[];
    /** The newest messages that contain a text, also in the name of their file, newest first. Letter case and accents do not matter. */
    search(text: string, count: number): Message[];
}
