import { Connection } from "./connection.js";
import { runTask } from "./database.js";
import { MessengerError, OwnerChangedError, reasonOf } from "./errors.js";
import { fromCoreEvent } from "./listeners.js";
import { DeviceCore } from "./switchboard_web.js";
import { WatchedUsers } from "./watched_users.js";
const CALLS_PER_TRANSACTION_MAX = 64;
const LOOK_UP_TIMEOUT_MS = 5_000;
const LOOK_UP_CHECK_INTERVAL_MS = 20;
export class Device {
    #core;
    #user;
    #database;
    #connection;
    #onEvent;
    #watched = new WatchedUsers();
    #timer;
    #isTimerDue = false;
    #task;
    #pushToken;
    #calls = [];
    #transfers = new Map();
    #lastTransfer = 0;
    #isRunning = false;
    #isClosed = false;
    #hasStorageFailed = false;
    #status = {
        connection: { online: false, reason: "connecting", stopped: false, tokenRefused: false },
    };
    onEnd = () => undefined;
    constructor(core, { database, WebSocket }, options, onEvent) {
        this.#core = core;
        this.#user = options.user;
        this.#database = database;
        this.#onEvent = onEvent;
        this.#connection = new Connection(core, {
            WebSocket,
            token: options.token,
            onInput: () => {
                this.#settleTransfers();
                void this.#run();
            },
            onEvent: (event) => this.#emit(event),
        });
        database.onLost = (reason) => {
            onEvent({ type: "storageFailed", detail: { reason } });
            this.#end(new Error(reason));
        };
    }
    static async open(platform, options, onEvent) {
        const { database } = platform;
        const { user, device: number = 1, gateways, token } = options;
        try {
            const [core, pushToken] = await database.write(async (transaction) => {
                const task = DeviceCore.open(user, number, database.key, gateways.map(String), !!token);
                const core = await runTask(task, transaction);
                return [core, await transaction.setting("pushToken")];
            });
            const device = new Device(core, platform, options, onEvent);
            if (pushToken !== undefined)
                device.#usePushToken(pushToken);
            device.#connection.reconnect();
            return device;
        }
        catch (error) {
            await database.close();
            throw error;
        }
    }
    #usePushToken(token) {
        if (token === this.#pushToken)
            return;
        this.#pushToken = token;
        this.#core.setPushToken(token);
        this.#connection.flush();
    }
    #emit(event) {
        const { connection } = this.#status;
        if (event.type === "connection")
            this.#status = { ...this.#status, connection: event.detail };
        if (event.type === "notLinked")
            this.#status = { connection, linkCode: event.detail.code };
        if (event.type === "linked")
            this.#status = { connection };
        this.#onEvent(event);
    }
    close() {
        this.#isClosed = true;
        clearTimeout(this.#timer);
        this.#connection.close();
        for (const call of this.#calls.splice(0))
            call.reject(new OwnerChangedError());
        for (const settle of this.#transfers.values())
            settle(new OwnerChangedError());
        return this.#database.close();
    }
    #settleTransfers() {
        const next = () => this.#core.takeTransfer();
        for (let result = next(); result; result = next()) {
            const settle = this.#transfers.get(result.number);
            this.#transfers.delete(result.number);
            settle?.("data" in result ? result.data : new MessengerError(result.code, result.message));
        }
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
        try {
            return await this.#handlers[name](...args);
        }
        catch (error) {
            if (error instanceof OwnerChangedError)
                this.#end(error);
            throw error;
        }
    }
    #handlers = {
        status: async () => this.#status,
        change: async (name, args, id) => {
            const result = await this.#store(() => this.#core.call(name, args, id));
            if (name === "allowPresence")
                this.#onEvent({ type: "presenceAllowed", detail: { allowed: !!args[0] } });
            return result;
        },
        step: (name, argument, id) => this.#store(() => this.#core.step(name, argument, id)),
        transfer: (file, operation, index, chunk = new Uint8Array()) => new Promise((resolve, reject) => {
            const number = ++this.#lastTransfer;
            this.#transfers.set(number, (it) => (it instanceof Error ? reject(it) : resolve(it)));
            this.#core.transfer(number, file, operation, index, chunk);
            this.#connection.flush();
        }),
        ask: (name, args) => this.#read(() => this.#core.call(name, args, "")),
        read: (name, args) => this.#database.read((rows) => runTask(this.#core.call(name, args, ""), rows)),
        unlinkedDevices: () => this.#lookUp(this.#user, () => Array.from(this.#core.unlinkedDevices())),
        safetyNumber: (user) => this.#lookUp(user, () => this.#core.safetyNumber(user)),
        reconnect: async () => this.#connection.reconnect(),
        watchPresence: async (tab, users) => {
            await this.#handlers.change("watchPresence", [this.#watched.replace(tab, users)], tab);
        },
        activity: (user) => this.#read(() => ({
            typing: this.#core.isTyping(user),
            present: this.#core.isPresent(user),
        })),
        setPushToken: async (token) => {
            await this.#database.write((transaction) => transaction.putSetting("pushToken", token));
            this.#usePushToken(token);
        },
    };
    async #read(read) {
        while (this.#task)
            await this.#task.catch(() => undefined);
        return read();
    }
    async #lookUp(user, read) {
        const deadline = performance.now() + LOOK_UP_TIMEOUT_MS;
        await this.#store(() => this.#core.lookUp(user));
        while ((await this.#read(() => this.#core.isLookingUp(user))) && performance.now() < deadline)
            await new Promise((resolve) => setTimeout(resolve, LOOK_UP_CHECK_INTERVAL_MS));
        return this.#read(read);
    }
    #store(add) {
        return new Promise((resolve, reject) => {
            this.#calls.push({ add, resolve, reject });
            void this.#run();
        });
    }
    async #run() {
        if (this.#isRunning)
            return;
        this.#isRunning = true;
        try {
            while (!this.#isClosed) {
                const pause = this.#isTimerDue || this.#calls.length > 0 ? 0 : this.#core.dueAfter();
                if (pause > 0)
                    return this.#setTimer(pause);
                await this.#step();
            }
        }
        catch (error) {
            this.#end(error);
        }
        finally {
            this.#isRunning = false;
        }
    }
    #setTimer(pause) {
        this.#timer ??= setTimeout(() => {
            this.#isTimerDue = true;
            void this.#run();
        }, pause);
    }
    async #step() {
        clearTimeout(this.#timer);
        this.#timer = undefined;
        this.#isTimerDue = false;
        let calls = this.#calls.splice(0, CALLS_PER_TRANSACTION_MAX);
        let results;
        try {
            results = await this.#database.write(async (transaction) => {
                if (this.#hasStorageFailed)
                    await transaction.putSetting("probe", "");
                calls = calls.filter(addCall);
                const task = runTask(this.#core.transact(), transaction);
                this.#task = task;
                return task.finally(() => {
                    this.#task = undefined;
                });
            });
        }
        catch (error) {
            for (const call of calls)
                call.reject(error);
            if (error instanceof OwnerChangedError || error instanceof WebAssembly.RuntimeError)
                throw error;
            this.#core.rollBack();
            if (!this.#hasStorageFailed && !this.#isClosed)
                this.#emit({ type: "storageFailed", detail: { reason: reasonOf(error) } });
            this.#hasStorageFailed = true;
            return;
        }
        const events = this.#core.commit().map(fromCoreEvent);
        if (this.#hasStorageFailed)
            events.unshift({ type: "storageRecovered", detail: {} });
        this.#hasStorageFailed = false;
        this.#connection.flush();
        calls.forEach((call, position) => {
            const result = results[position];
            if (result instanceof Error)
                call.reject(new MessengerError("invalid", result.message));
            else
                call.resolve(result);
        });
        for (const event of events)
            this.#emit(event);
    }
}
function addCall(call) {
    try {
        call.add();
        return true;
    }
    catch (error) {
        call.reject(new MessengerError("invalid", reasonOf(error)));
        return false;
    }
}
