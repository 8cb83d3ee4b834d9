import { applyChanges, loadDevice } from "./changes.js";
import { Connection } from "./connection.js";
import { MessengerError, OwnerChangedError, reasonOf } from "./errors.js";
import { keepUnread, listConversations, loadPage, searchMessages } from "./queries.js";
import { DeviceCore } from "./switchboard_web.js";
import { WatchedUsers } from "./watched_users.js";
const TICK_INTERVAL_MS = 30_000;
const QUICK_TICK_INTERVAL_MS = 2_000;
const QUICK_TICKS_MAX = 150;
const STORAGE_RETRY_PAUSE_MS = 1_000;
const CALLS_PER_TRANSACTION_MAX = 64;
export class Device {
    #core;
    #database;
    #connection;
    #onEvent;
    #user;
    #watched = new WatchedUsers();
    #signalTimer;
    #tickTimer;
    #quickTicks = 0;
    #calls = [];
    #isRunning = false;
    #isClosed = false;
    #hasStorageFailed = false;
    #status = {
        connection: { online: false, reason: "connecting", stopped: false, tokenRefused: false },
    };
    onEnd = () => undefined;
    constructor(core, { database, WebSocket }, options, onEvent) {
        this.#core = core;
        this.#database = database;
        this.#user = options.user;
        this.#onEvent = onEvent;
        this.#connection = new Connection(core, {
            WebSocket,
            gateways: options.gateways,
            token: options.token,
            onInput: () => void this.#run(),
            onEvent: (event) => {
                if (event.type === "connection")
                    this.#status = { ...this.#status, connection: event.detail };
                onEvent(event);
            },
        });
        database.onLost = (reason) => {
            onEvent({ type: "storageFailed", detail: { reason } });
            this.#end(new Error(reason));
        };
        this.#scheduleTick();
    }
    static async open(platform, options, onEvent) {
        try {
            const [stored, pushToken] = await platform.database.read((transaction) => Promise.all([loadDevice(transaction), transaction.setting("pushToken")]));
            const core = new DeviceCore(options.user, options.device ?? 1, stored);
            const device = new Device(core, platform, options, onEvent);
            device.#connection.setPushToken(pushToken);
            device.#connection.reconnect();
            return device;
        }
        catch (error) {
            await platform.database.close();
            throw error;
        }
    }
    #scheduleTick() {
        clearTimeout(this.#tickTimer);
        if (this.#isClosed)
            return;
        const interval = this.#quickTicks > 0 ? QUICK_TICK_INTERVAL_MS : TICK_INTERVAL_MS;
        this.#tickTimer = setTimeout(() => {
            this.#quickTicks--;
            this.#core.tick();
            void this.#run();
            this.#scheduleTick();
        }, interval);
    }
    #scheduleSignals() {
        clearTimeout(this.#signalTimer);
        const wakeAt = this.#core.signalsWakeAt();
        if (wakeAt === undefined || this.#isClosed)
            return;
        const pause = Math.min(Math.max(wakeAt - Date.now(), 0), TICK_INTERVAL_MS);
        this.#signalTimer = setTimeout(() => {
            this.#core.pollSignals();
            void this.#run();
        }, pause);
    }
    close() {
        this.#isClosed = true;
        clearTimeout(this.#tickTimer);
        clearTimeout(this.#signalTimer);
        this.#connection.close();
        for (const call of this.#calls.splice(0))
            call.reject(new OwnerChangedError());
        return this.#database.close();
    }
    #end(error) {
        if (this.#isClosed)
            return;
        void this.close();
        this.onEnd(error);
    }
    async call(name, args) {
        if (this.#isClosed)
            throw new OwnerChangedError();
        return this.#handlers[name](...args);
    }
    #handlers = {
        status: async () => this.#status,
        send: (id, to, body) => this.#store(async (transaction) => {
            if (await transaction.findMessage(`${id}/${this.#user}`))
                return;
            const [text, data] = typeof body === "string" ? [body, undefined] : [undefined, body];
            this.#core.send(id, to, text, data);
        }),
        markShown: async (from, ids) => {
            await this.#store(async (transaction) => {
                if (from === this.#user)
                    ids = await keepUnread(transaction, from, ids);
                if (ids.length !== 0)
                    this.#core.markShown(from, ids);
            });
            this.#onEvent({ type: "shown", detail: { user: from, ids } });
        },
        history: (user, before, count) => this.#database.read((transaction) => loadPage(transaction, user, before, count)),
        conversations: () => this.#database.read(listConversations),
        search: (text, count) => this.#database.read((transaction) => searchMessages(transaction, text, count)),
        safetyNumber: async (user) => this.#core.safetyNumber(user),
        devices: async (user) => Array.from(this.#core.devices(user)),
        link: (code) => this.#store(() => this.#core.link(code)),
        removeDevice: (device) => this.#store(() => this.#core.removeDevice(device)),
        hasChangedKey: async (user) => this.#core.hasChangedKey(user),
        confirmKey: (user) => this.#store(() => this.#core.confirmKey(user)),
        resetAccount: () => this.#store(() => this.#core.resetAccount()),
        reconnect: async () => this.#connection.reconnect(),
        setTyping: (to, typing) => this.#store(() => this.#core.setTyping(to, typing)),
        allowPresence: async (allowed) => {
            await this.#store(() => this.#core.allowPresence(allowed));
            this.#onEvent({ type: "presenceAllowed", detail: { allowed } });
        },
        isPresenceAllowed: async () => this.#core.isPresenceAllowed(),
        watchPresence: (tab, users) => this.#store(() => this.#core.watchPresence(this.#watched.replace(tab, users))),
        activity: async (user) => ({
            typing: this.#core.isTyping(user),
            present: this.#core.isPresent(user),
        }),
        setPushToken: async (token) => {
            await this.#store((transaction) => transaction.putSetting("pushToken", token));
            this.#connection.setPushToken(token);
        },
    };
    #store(run) {
        return new Promise((resolve, reject) => {
            this.#calls.push({ run, resolve, reject });
            void this.#run();
        });
    }
    async #run() {
        if (this.#isRunning)
            return;
        this.#isRunning = true;
        try {
            while (!this.#isClosed && (this.#calls.length > 0 || this.#core.hasInputs()))
                await this.#step();
        }
        catch (error) {
            this.#end(error);
        }
        finally {
            this.#isRunning = false;
        }
    }
    async #step() {
        const core = this.#core;
        const calls = this.#calls.splice(0, CALLS_PER_TRANSACTION_MAX);
        const stored = [];
        let added;
        try {
            added = await this.#database.write(async (transaction) => {
                if (core.begin())
                    core.reload(await loadDevice(transaction));
                if (this.#hasStorageFailed)
                    await transaction.putSetting("probe", "");
                core.handleInputs();
                for (const call of calls) {
                    try {
                        await call.run(transaction);
                        stored.push(call);
                    }
                    catch (error) {
                        if (error instanceof WebAssembly.RuntimeError || "code" in Object(error))
                            throw error;
                        call.reject(new MessengerError("invalid", reasonOf(error)));
                    }
                }
                return applyChanges(transaction, core);
            });
        }
        catch (error) {
            for (const call of calls)
                call.reject(error);
            if (error instanceof OwnerChangedError || error instanceof WebAssembly.RuntimeError)
                throw error;
            core.rollBack();
            return this.#reportStorageError(error);
        }
        if (this.#hasStorageFailed)
            this.#onEvent({ type: "storageRecovered", detail: {} });
        this.#hasStorageFailed = false;
        const events = core.commit();
        this.#connection.flush();
        this.#scheduleSignals();
        for (const call of stored)
            call.resolve();
        for (const message of added)
            this.#onEvent({ type: "message", detail: message });
        for (const { type, ...detail } of events) {
            const { connection } = this.#status;
            if (type === "waitingForKeys") {
                this.#quickTicks = QUICK_TICKS_MAX;
                this.#scheduleTick();
            }
            if (type === "notLinked")
                this.#status = { connection, linkCode: detail.code };
            if (type === "linked")
                this.#status = { connection };
            this.#onEvent({ type, detail });
        }
    }
    async #reportStorageError(error) {
        if (this.#isClosed)
            return;
        if (!this.#hasStorageFailed) {
            this.#hasStorageFailed = true;
            const reason = reasonOf(error);
            this.#onEvent({ type: "storageFailed", detail: { reason } });
        }
        await new Promise((resolve) => setTimeout(resolve, STORAGE_RETRY_PAUSE_MS));
    }
}
