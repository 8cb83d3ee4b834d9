/** A running device. It gives the runtime of the core its transactions and its timer. */
import { Connection } from "./connection.js";
import { type Database, runTask } from "./database.js";
import type { DeviceCalls, Promised } from "./device_calls.js";
import {
  type ErrorCode,
  errorWithCode,
  MessengerError,
  OwnerChangedError,
  reasonOf,
} from "./errors.js";
import { FileQueue } from "./file_queue.js";
import { type AnyEvent, fromCoreEvent } from "./listeners.js";
import { DeviceCore, type Task } from "./switchboard_web.js";
import type { MessengerOptions, Status, Upload } from "./types.js";
import { WatchedUsers } from "./watched_users.js";

/** Calls of the application that share one transaction. */
const CALLS_PER_TRANSACTION_MAX = 64;
/** How long a call waits for the present keys of a user. Then it uses those that are known. */
const LOOK_UP_TIMEOUT_MS = 5_000;
const LOOK_UP_CHECK_INTERVAL_MS = 20;
/** The state until the first attempt to connect has ended. */
const CONNECTING = { online: false, reason: "connecting", stopped: false, tokenRefused: false };

/** What differs between browsers and Node.js. */
export interface Platform {
  database: Database;
  WebSocket: typeof WebSocket;
}

interface QueuedCall {
  /** Passes the call to the core. */
  add: () => void;
  resolve: (result: unknown) => void;
  reject: (error: unknown) => void;
}

type TransferResult = { number: number } & (
  | { data: Uint8Array<ArrayBuffer> }
  | { code: ErrorCode; message: string }
);

export class Device {
  readonly #core: DeviceCore;
  readonly #user: string;
  readonly #database: Database;
  readonly #connection: Connection;
  readonly #onEvent: (event: AnyEvent) => void;
  readonly #files: FileQueue;
  readonly #watched = new WatchedUsers();
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isTimerDue = false;
  /** Set while a transaction uses the state of the core. */
  #task: Promise<unknown> | undefined;
  #pushToken: string | undefined;
  #calls: QueuedCall[] = [];
  /** The requests about files in flight, by their number. */
  readonly #transfers = new Map<number, (result: Uint8Array<ArrayBuffer> | Error) => void>();
  #lastTransfer = 0;
  #isRunning = false;
  #isClosed = false;
  #hasStorageFailed = false;
  #status: Status = { connection: CONNECTING };
  /**
   * Called when the device has ended by itself, because another tab has taken it over, or because
   * of an error.
   */
  onEnd: (error: unknown) => void = () => undefined;

  private constructor(
    core: DeviceCore,
    { database, WebSocket }: Platform,
    options: MessengerOptions,
    onEvent: (event: AnyEvent) => void,
  ) {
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
    this.#files = new FileQueue(database, {
      user: options.user,
      call: (name, args) => this.call(name, args),
      onChange: (files) => onEvent({ type: "queuedFilesChanged", detail: { files } }),
    });
    database.onLost = (reason) => {
      onEvent({ type: "storageFailed", detail: { reason } });
      this.#end(new Error(reason));
    };
  }

  static async open(
    platform: Platform,
    options: MessengerOptions,
    onEvent: (event: AnyEvent) => void,
  ): Promise<Device> {
    const { database } = platform;
    const { user, device: number = 1, gateways, token } = options;
    try {
      const [core, pushToken] = await database.write(async (transaction) => {
        const task = DeviceCore.open(user, number, database.key, gateways.map(String), !!token);
        const core = await runTask<DeviceCore>(task, transaction);
        return [core, await transaction.setting("pushToken")] as const;
      });
      const device = new Device(core, platform, options, onEvent);
      if (pushToken !== undefined) device.#usePushToken(pushToken);
      await device.#files.start();
      device.#connection.reconnect();
      return device;
    } catch (error) {
      await database.close();
      throw error;
    }
  }

  #usePushToken(token: string): void {
    if (token === this.#pushToken) return;
    this.#pushToken = token;
    this.#core.setPushToken(token);
    this.#connection.flush();
  }

  #emit(event: AnyEvent): void {
    const { connection } = this.#status;
    if (event.type === "connection") this.#status = { ...this.#status, connection: event.detail };
    if (event.type === "notLinked") this.#status = { connection, linkCode: event.detail.code };
    if (event.type === "linked") this.#status = { connection };
    this.#onEvent(event);
  }

  close(): Promise<void> {
    this.#isClosed = true;
    clearTimeout(this.#timer);
    this.#files.close();
    this.#connection.close();
    for (const call of this.#calls.splice(0)) call.reject(new OwnerChangedError());
    for (const settle of this.#transfers.values()) settle(new OwnerChangedError());
    return this.#database.close();
  }

  #settleTransfers(): void {
    const next = () => this.#core.takeTransfer() as TransferResult | undefined;
    for (let result = next(); result; result = next()) {
      const settle = this.#transfers.get(result.number);
      this.#transfers.delete(result.number);
      settle?.("data" in result ? result.data : errorWithCode(result.code, result.message));
    }
  }

  #end(error: unknown): void {
    if (this.#isClosed) return;
    void this.close();
    this.onEnd(error);
  }

  /** Fails with `OwnerChangedError` if the device is closed. */
  async call(name: keyof DeviceCalls, args: unknown[]): Promise<unknown> {
    if (this.#isClosed) throw new OwnerChangedError();
    try {
      return await (this.#handlers[name] as (...args: unknown[]) => Promise<unknown>)(...args);
    } catch (error) {
      // After a sleep, a browser may have closed the database without an event.
      if (error instanceof OwnerChangedError) this.#end(error);
      throw error;
    }
  }

  readonly #handlers: Promised<DeviceCalls> = {
    status: async () => this.#status,
    change: async (name, args, id) => {
      const result = await this.#store(() => this.#core.call(name, args, id));
      if (name === "allowPresence")
        this.#onEvent({ type: "presenceAllowed", detail: { allowed: !!args[0] } });
      return result;
    },
    step: (name, argument, id) =>
      this.#store(() => this.#core.step(name, argument, id)) as Promise<Upload | undefined>,
    transfer: (file, operation, index, chunk = new Uint8Array(), mayHold = false) =>
      new Promise((resolve, reject) => {
        const number = ++this.#lastTransfer;
        this.#transfers.set(number, (it) => (it instanceof Error ? reject(it) : resolve(it)));
        this.#core.transfer(number, file, operation, index, chunk, mayHold);
        this.#connection.flush();
      }),
    queueFile: (...args) => this.#files.add(...args),
    queuedFiles: () => this.#files.list(),
    retryFile: (id) => this.#files.retry(id),
    cancelFile: (id) => this.#files.cancel(id),
    ask: (name, args) => this.#read(() => this.#core.call(name, args, "")),
    read: (name, args) =>
      this.#database.read((rows) => runTask(this.#core.call(name, args, "") as Task, rows)),
    unlinkedDevices: () => this.#lookUp(this.#user, () => Array.from(this.#core.unlinkedDevices())),
    safetyNumber: (user) => this.#lookUp(user, () => this.#core.safetyNumber(user)),
    reconnect: async () => this.#connection.reconnect(),
    watchPresence: async (tab, users) => {
      await this.#handlers.change("watchPresence", [this.#watched.replace(tab, users)], tab);
    },
    activity: (user) =>
      this.#read(() => ({
        typing: this.#core.isTyping(user),
        present: this.#core.isPresent(user),
      })),
    setPushToken: async (token) => {
      await this.#database.write((transaction) => transaction.putSetting("pushToken", token));
      this.#usePushToken(token);
    },
  };

  async #read<T>(read: () => T): Promise<T> {
    while (this.#task) await this.#task.catch(() => undefined);
    return read();
  }

  /** Reads after the store has named the present devices and key of a user. */
  async #lookUp<T>(user: string, read: () => T): Promise<T> {
    const deadline = performance.now() + LOOK_UP_TIMEOUT_MS;
    const waitWhile = async (isWaiting: () => boolean) => {
      while ((await this.#read(isWaiting)) && performance.now() < deadline)
        await new Promise((resolve) => setTimeout(resolve, LOOK_UP_CHECK_INTERVAL_MS));
    };
    await waitWhile(() => this.#status.connection === CONNECTING);
    await this.#store(() => this.#core.lookUp(user));
    await waitWhile(() => this.#core.isLookingUp(user));
    return this.#read(read);
  }

  /** Runs a call in a transaction. Resolves when its changes are stored. */
  #store(add: () => void): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#calls.push({ add, resolve, reject });
      void this.#run();
    });
  }

  /** Runs transactions, one after the other, as long as one is due. */
  async #run(): Promise<void> {
    if (this.#isRunning) return;
    this.#isRunning = true;
    try {
      while (!this.#isClosed) {
        const pause = this.#isTimerDue || this.#calls.length > 0 ? 0 : this.#core.dueAfter();
        if (pause > 0) return this.#setTimer(pause);
        await this.#step();
      }
    } catch (error) {
      // The core has failed. The database has a consistent state, with which another device can
      // start.
      this.#end(error);
    } finally {
      this.#isRunning = false;
    }
  }

  /** An earlier time is kept, so that a stream of frames cannot put off a retry. */
  #setTimer(pause: number): void {
    this.#timer ??= setTimeout(() => {
      this.#isTimerDue = true;
      void this.#run();
    }, pause);
  }

  async #step(): Promise<void> {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#isTimerDue = false;
    let calls = this.#calls.splice(0, CALLS_PER_TRANSACTION_MAX);
    let results: unknown[];
    try {
      results = await this.#database.write(async (transaction) => {
        // A transaction without changes would succeed on a full disk too.
        if (this.#hasStorageFailed) await transaction.putSetting("probe", "");
        calls = calls.filter(addCall);
        const task = runTask<typeof results>(this.#core.transact(), transaction);
        this.#task = task;
        return task.finally(() => {
          this.#task = undefined;
        });
      });
    } catch (error) {
      for (const call of calls) call.reject(error);
      if (error instanceof OwnerChangedError || error instanceof WebAssembly.RuntimeError)
        throw error;
      this.#core.rollBack();
      if (!this.#hasStorageFailed && !this.#isClosed)
        this.#emit({ type: "storageFailed", detail: { reason: reasonOf(error) } });
      this.#hasStorageFailed = true;
      return;
    }
    const events = this.#core.commit().map(fromCoreEvent);
    if (this.#hasStorageFailed) events.unshift({ type: "storageRecovered", detail: {} });
    this.#hasStorageFailed = false;
    this.#connection.flush();
    calls.forEach((call, position) => {
      const result = results[position];
      if (result instanceof Error) call.reject(new MessengerError("invalid", result.message));
      else call.resolve(result);
    });
    for (const event of events) this.#emit(event);
  }
}

/** Rejects the call if the core cannot convert its arguments. */
function addCall(call: QueuedCall): boolean {
  try {
    call.add();
    return true;
  } catch (error) {
    call.reject(new MessengerError("invalid", reasonOf(error)));
    return false;
  }
}
