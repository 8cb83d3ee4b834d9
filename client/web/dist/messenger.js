import { MessengerError } from "./errors.js";
import init from "./switchboard_web.js";
import { WATCHED_USERS_MAX } from "./watched_users.js";
/** The limit of the gateway. */
const PUSH_TOKEN_BYTES_MAX = 4_096;
let loadedModule;
/** Loads the WebAssembly module once. A second instance would replace the memory of the first. */
export async function loadModule(source) {
    if (!loadedModule) {
        const module = source();
        loadedModule = module === undefined ? init() : init({ module_or_path: module });
        loadedModule.catch(() => (loadedModule = undefined));
    }
    await loadedModule;
}
export function checkOptions({ user, device = 1, gateways }) {
    checkUser(user);
    checkDevice(device);
    if (!Array.isArray(gateways) || gateways.length === 0) {
        throw new MessengerError("invalid", "no gateway configured: add one to `gateways`");
    }
}
function checkDevice(device) {
    if (!Number.isInteger(device) || device < 1 || device > 65_535) {
        throw new RangeError(`invalid device ${device}: use a number from 1 to 65535`);
    }
}
function checkUser(user) {
    // The text of an id that is not UTF-8, as events and messages have it.
    if (user.startsWith("\uFFFD"))
        return;
    const bytes = new TextEncoder().encode(user).length;
    if (bytes < 1 || bytes > 64)
        throw new RangeError(`the user id has ${bytes} bytes: use 1 to 64`);
}
/** Creates an id whose order is the order of time (UUIDv7). */
export function newMessageId() {
    const bytes = crypto.getRandomValues(new Uint8Array(16));
    new DataView(bytes.buffer).setBigUint64(0, (BigInt(Date.now()) << 16n) | 0x7000n | BigInt(bytes[7] ?? 0));
    bytes[8] = 0x80 | ((bytes[8] ?? 0) & 0x3f);
    const digits = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
    return digits.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
export class BaseMessenger {
    user;
    device;
    #listeners;
    #host;
    #tabId = newMessageId();
    constructor(options, listeners, host) {
        this.user = options.user;
        this.device = options.device ?? 1;
        this.#listeners = listeners;
        this.#host = host;
    }
    /** Calls `listener` for each event of a type. Returns a function that removes it. */
    on(type, listener) {
        return this.#listeners.add(type, listener);
    }
    /** The connection, and the code that links this device if it is new. */
    status() {
        return this.#call("status");
    }
    /**
     * Writes a message. Resolves with its id when it is stored on this device. It is sent as soon as
     * possible, also after a restart.
     */
    async send(to, body) {
        checkUser(to);
        if (typeof body !== "string" && !(body instanceof Uint8Array)) {
            throw new MessengerError("invalid", "invalid body: use a string or a Uint8Array");
        }
        const id = newMessageId();
        await this.#call("send", id, to, body);
        return id;
    }
    /** The application has shown these messages of a user. The user sees them as read. */
    markShown(from, ids) {
        return this.#call("markShown", from, ids);
    }
    /** The newest messages of a conversation, or those before an earlier page. */
    history(user, { before, count = 50 } = {}) {
        return this.#call("history", user, before, count);
    }
    /** All conversations, the one with the newest message first. */
    conversations() {
        return this.#call("conversations");
    }
    /** The newest messages that contain a text in any letter case, newest first. */
    search(text, count = 50) {
        return this.#call("search", text, count);
    }
    /**
     * Call it at every key press, and with `false` when the text is removed. Typing ends by itself
     * after 6 s, and with the next message. It needs an earlier message between the two users.
     */
    async setTyping(to, typing = true) {
        checkUser(to);
        return this.#call("setTyping", to, typing);
    }
    /**
     * Two users see each other's presence if both allow it and each has written to the other. This
     * device stores the choice. Default: not allowed.
     */
    allowPresence(allowed) {
        return this.#call("allowPresence", allowed);
    }
    isPresenceAllowed() {
        return this.#call("isPresenceAllowed");
    }
    /** Asks for `presence` events of up to 16 users. They replace those of the previous call. */
    async watchPresence(users) {
        users.forEach(checkUser);
        if (users.length > WATCHED_USERS_MAX) {
            const message = `too many watched users (${users.length}): use up to ${WATCHED_USERS_MAX}`;
            throw new MessengerError("invalid", message);
        }
        return this.#call("watchPresence", this.#tabId, users);
    }
    /** Whether a user is typing or present now. */
    activity(user) {
        return this.#call("activity", user);
    }
    /** The number that two users compare, to make sure that nobody reads their messages. */
    safetyNumber(user) {
        return this.#call("safetyNumber", user);
    }
    /** The known devices of a user. */
    devices(user) {
        return this.#call("devices", user);
    }
    /** Adds a new device of this user. `code` is the text of its event `notLinked`. */
    link(code) {
        return this.#call("link", code);
    }
    /** Removes another device of this user. */
    async removeDevice(device) {
        checkDevice(device);
        return this.#call("removeDevice", device);
    }
    /**
     * The person who uses this device has seen that the key of a user has changed. Only then, the new
     * devices of the user get earlier messages that they have requested.
     */
    confirmKey(user) {
        return this.#call("confirmKey", user);
    }
    /** Gives the user a new key and removes all other devices. For users who have lost them. */
    resetAccount() {
        return this.#call("resetAccount");
    }
    /** Connects now, also after the connection was stopped. */
    reconnect() {
        return this.#call("reconnect");
    }
    /**
     * Asks for wake-ups while this device is not connected. In a browser, pass the JSON of a
     * `PushSubscription`. An empty token ends the wake-ups. The device stores the token, and logs in
     * again if it has changed.
     */
    async setPushToken(token) {
        if (typeof token !== "string" ||
            new TextEncoder().encode(token).length > PUSH_TOKEN_BYTES_MAX) {
            const message = `invalid push token: use a string of up to ${PUSH_TOKEN_BYTES_MAX} bytes`;
            throw new MessengerError("invalid", message);
        }
        return this.#call("setPushToken", token);
    }
    /** Ends the use in this tab or process. Messages that were not sent stay in the database. */
    close() {
        return this.#host.close();
    }
    #call(name, ...args) {
        return this.#host.call(name, args);
    }
}
