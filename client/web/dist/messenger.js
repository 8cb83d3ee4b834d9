import { MessengerError, toMessengerError } from "./errors.js";
import { download, hashBlob, passiveType, upload, } from "./files.js";
import init from "./switchboard_web.js";
import { WATCHED_USERS_MAX } from "./watched_users.js";
const PUSH_TOKEN_BYTES_MAX = 4_096;
const RECOVERY_CHECK_INTERVAL_MS = 50;
let loadedModule;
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
    if (device !== 0)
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
    const isHex = /^\uFFFD([0-9a-f]{2})*$/i.test(user);
    const bytes = isHex ? (user.length - 1) / 2 : new TextEncoder().encode(user).length;
    if (bytes < 1 || bytes > 64)
        throw new RangeError(`the user id has ${bytes} bytes: use 1 to 64`);
}
function withoutProxies(value) {
    if (Array.isArray(value))
        return Array.from(value, withoutProxies);
    const isObject = typeof value === "object" && !(value instanceof Uint8Array);
    return isObject ? JSON.parse(JSON.stringify(value)) : value;
}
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
    on(type, listener) {
        return this.#listeners.add(type, listener);
    }
    status() {
        return this.#call("status");
    }
    async send(to, body, { details } = {}) {
        checkUser(to);
        if (typeof body !== "string" && !(body instanceof Uint8Array)) {
            throw new MessengerError("invalid", "invalid body: use a string or a Uint8Array");
        }
        if (typeof body !== "string") {
            if (details)
                throw new MessengerError("invalid", "invalid details: only a text can have them");
            return this.#change("sendData", to, body);
        }
        if (details === undefined || details === null)
            return this.#change("send", to, body);
        return this.#change("sendWithDetails", to, body, details);
    }
    sendCustom(to, kind, data, { fallback = "", unread = true, wakes = true, stored = true } = {}) {
        return this.#change("sendCustom", to, kind, data, fallback, unread, wakes, stored);
    }
    react(author, id, emoji) {
        return this.#change("react", author, id, emoji);
    }
    edit(id, text) {
        return this.#change("edit", id, text);
    }
    deleteForEveryone(id) {
        return this.#change("deleteForEveryone", id);
    }
    deleteForMe(author, id) {
        return this.#change("deleteForMe", author, id);
    }
    deleteConversation(user) {
        return this.#change("deleteConversation", user);
    }
    async setTimer(user, seconds) {
        if (seconds !== seconds >>> 0)
            throw new MessengerError("invalid", "invalid timer: use whole seconds");
        return this.#change("setTimer", user, seconds);
    }
    setMuted(user, muted) {
        return this.#change("setMuted", user, muted);
    }
    conversationSettings(user) {
        return this.#read("conversationSettings", user);
    }
    message(author, id) {
        return this.#read("message", author, id);
    }
    async sendFile(to, blob, options = {}) {
        const { signal, onProgress, details, ...fields } = options;
        const digest = await hashBlob(blob, signal);
        const name = fields.name ?? blob.name ?? "file";
        const mediaType = blob.type || "application/octet-stream";
        const begin = { ...fields, details: withoutProxies(details), to, name, mediaType, digest, bytes: blob.size };
        const { id, file } = (await this.#host.call("step", ["beginUpload", begin, newMessageId()]));
        try {
            await upload(this.#transfer, file, blob, { signal, onProgress });
        }
        catch (error) {
            if (signal?.aborted)
                await this.cancelUpload(id);
            throw error;
        }
        await this.#call("step", "finishUpload", undefined, id);
        return id;
    }
    uploads() {
        return this.#ask("uploads");
    }
    cancelUpload(id) {
        return this.#change("cancelUpload", id);
    }
    readFile(file, options = {}) {
        return download(this.#transfer, file, options.offset ?? 0, options);
    }
    async downloadFile(file, options = {}) {
        const parts = [];
        for await (const chunk of this.readFile(file, options))
            parts.push(new Blob([chunk]));
        return new Blob(parts, { type: passiveType(file.mediaType) });
    }
    #transfer = ({ reference, bytes }, ...args) => this.#call("transfer", { reference, bytes }, ...args);
    async backUp({ newKey = false } = {}) {
        const key = await this.#recover("backUp", newKey);
        if (!key)
            throw new MessengerError("recovery", "another device has turned recovery off");
        return key;
    }
    async deleteBackup() {
        await this.#recover("deleteBackup");
    }
    async restore(recoveryKey) {
        await this.#recover("restore", recoveryKey);
    }
    recoveryStatus() {
        return this.#ask("recoveryStatus");
    }
    async #recover(step, argument) {
        await this.#call("step", step, argument, newMessageId());
        for (;;) {
            const { busy, failure, key } = await this.recoveryStatus();
            if (failure)
                throw new MessengerError("recovery", failure);
            if (!busy)
                return key;
            await new Promise((resolve) => setTimeout(resolve, RECOVERY_CHECK_INTERVAL_MS));
        }
    }
    retry(id) {
        return this.#change("retry", id);
    }
    cancel(id) {
        return this.#change("cancel", id);
    }
    async markShown(from, ids) {
        checkUser(from);
        return this.#change("markShown", from, ids);
    }
    async history(user, { before, count = 50 } = {}) {
        const page = await this.#read("history", user, before, count);
        for (const marks of ["gaps", "keyChanges"])
            if (!page[marks]?.length)
                delete page[marks];
        return Object.assign({ before: undefined }, page);
    }
    conversations() {
        return this.#read("conversations");
    }
    search(text, count = 50) {
        return this.#read("search", text, count);
    }
    async setTyping(to, typing = true) {
        checkUser(to);
        return this.#change("setTyping", to, typing);
    }
    allowPresence(allowed) {
        return this.#change("allowPresence", allowed);
    }
    isPresenceAllowed() {
        return this.#ask("isPresenceAllowed");
    }
    async watchPresence(users) {
        users.forEach(checkUser);
        if (users.length > WATCHED_USERS_MAX) {
            const message = `too many watched users (${users.length}): use up to ${WATCHED_USERS_MAX}`;
            throw new MessengerError("invalid", message);
        }
        return this.#call("watchPresence", this.#tabId, users);
    }
    activity(user) {
        return this.#call("activity", user);
    }
    safetyNumber(user) {
        return this.#call("safetyNumber", user);
    }
    devices(user) {
        return this.#ask("devices", user);
    }
    unlinkedDevices() {
        return this.#call("unlinkedDevices");
    }
    deviceNumber() {
        return this.#ask("deviceNumber");
    }
    isLinked() {
        return this.#ask("isLinked");
    }
    async link(code) {
        await this.#change("link", code);
    }
    async removeDevice(device) {
        checkDevice(device);
        return this.#change("removeDevice", device);
    }
    hasChangedKey(user) {
        return this.#ask("hasChangedKey", user);
    }
    confirmKey(user) {
        return this.#change("confirmKey", user);
    }
    resetAccount() {
        return this.#change("resetAccount");
    }
    async block(user) {
        checkUser(user);
        return this.#change("block", user);
    }
    async unblock(user) {
        checkUser(user);
        return this.#change("unblock", user);
    }
    async allow(user) {
        checkUser(user);
        return this.#change("allow", user);
    }
    async disallow(user) {
        checkUser(user);
        return this.#change("disallow", user);
    }
    setAccessPolicy(policy) {
        return this.#change("setAccessPolicy", policy);
    }
    accessList() {
        return this.#ask("accessList");
    }
    async report(user, ids, reason = "") {
        checkUser(user);
        return this.#change("report", user, ids, reason);
    }
    unsentReports() {
        return this.#ask("unsentReports");
    }
    reconnect() {
        return this.#call("reconnect");
    }
    async setPushToken(token) {
        if (typeof token !== "string" ||
            new TextEncoder().encode(token).length > PUSH_TOKEN_BYTES_MAX) {
            const message = `invalid push token: use a string of up to ${PUSH_TOKEN_BYTES_MAX} bytes`;
            throw new MessengerError("invalid", message);
        }
        return this.#call("setPushToken", token);
    }
    close() {
        return this.#host.close();
    }
    wipe() {
        return this.#host.wipe().catch((error) => Promise.reject(toMessengerError(error)));
    }
    #change(name, ...args) {
        return this.#call("change", name, args, newMessageId());
    }
    #ask(name, ...args) {
        return this.#call("ask", name, args);
    }
    #read(name, ...args) {
        return this.#call("read", name, args);
    }
    #call(name, ...args) {
        return this.#host.call(name, args.map(withoutProxies));
    }
}
