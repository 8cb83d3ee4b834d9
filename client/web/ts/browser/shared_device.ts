/**
 * Shares a device between the tabs of its user.
 *
 * One tab runs the {@link Device}, and holds its Web Lock. All other tabs pass their calls to it
 * through a `BroadcastChannel`, and get its events. When it closes, another tab gets the lock.
 * All tabs share a second lock until they have closed, and a wipe waits for that one.
 */
import { Device } from "../device.js";
import type { DeviceCalls } from "../device_calls.js";
import {
  closedError,
  errorWithCode,
  OwnerChangedError,
  reasonOf,
  toMessengerError,
  type ErrorCode,
} from "../errors.js";
import type { AnyEvent, Listeners } from "../listeners.js";
import { newMessageId, type DeviceHost } from "../messenger.js";
import type { MessengerOptions } from "../types.js";
import { IndexedDatabase } from "./indexed_database.js";

/** If the tab with the device does not answer within this time, a visible tab replaces it. */
const ANSWER_TIMEOUT_MS = 5_000;
/** Pause after the database could not be opened. */
const OPEN_RETRY_PAUSE_MS = 1_000;

type Post =
  | { kind: "call"; id: string; name: keyof DeviceCalls; args: unknown[] }
  | { kind: "result"; id: string; value: unknown }
  | { kind: "failure"; id: string; code: ErrorCode; message: string }
  | { kind: "event"; event: AnyEvent }
  /** A tab runs the device from now on. Calls without an answer have to be repeated. */
  | { kind: "started" }
  | { kind: "wiped" };

interface PendingCall {
  post: Post & { kind: "call" };
  resolve: (value: never) => void;
  reject: (error: Error) => void;
}

export class SharedDevice implements DeviceHost {
  readonly #options: MessengerOptions;
  readonly #name: string;
  readonly #channel: BroadcastChannel;
  readonly #listeners: Listeners;
  readonly #pending = new Map<string, PendingCall>();
  /** Only in the tab that runs the device. */
  #running: Device | undefined;
  /** Set while this tab steals the lock, opens the device or runs it. Aborting frees the lock. */
  #ownership: AbortController | undefined;
  #isClosed = false;
  /** The last call of `#runDevice`. */
  #run: Promise<void> | undefined;
  #releaseSharedLock: (() => void) | undefined;
  /** The last call of `watchPresence`. A device does not store it. */
  #watch: unknown[] | undefined;
  /** The last events that have said that a user is typing or present. */
  readonly #active = new Map<string, AnyEvent & { type: "typing" | "presence" }>();

  constructor(options: MessengerOptions, listeners: Listeners) {
    this.#listeners = listeners;
    this.#options = options;
    this.#name = `switchboard/${options.user}/${options.device ?? 1}`;
    this.#channel = new BroadcastChannel(this.#name);
    this.#channel.onmessage = ({ data }: MessageEvent<Post>) => void this.#receive(data);
    const closed = new Promise<void>((resolve) => (this.#releaseSharedLock = resolve));
    navigator.locks
      ?.request(`${this.#name}/tabs`, { mode: "shared" }, () => closed)
      .catch(() => undefined);
    this.#requestLock(false);
  }

  async close(): Promise<void> {
    if (this.#watch)
      this.#post({ kind: "call", id: "", name: "watchPresence", args: [this.#watch[0], []] });
    this.#isClosed = true;
    this.#stopDevice();
    this.#channel.close();
    this.#rejectPending(closedError());
    void Promise.resolve(this.#run).finally(this.#releaseSharedLock);
  }

  async wipe(): Promise<void> {
    await this.close();
    const channel = new BroadcastChannel(this.#name);
    channel.postMessage({ kind: "wiped" } satisfies Post);
    channel.close();
    // A tab that has not seen the post yet could take over the device and create the database again.
    // A suspended tab does not answer.
    const signal = AbortSignal.timeout(ANSWER_TIMEOUT_MS);
    await navigator.locks?.request(`${this.#name}/tabs`, { signal }, () => {}).catch(() => {});
    await IndexedDatabase.delete(this.#name);
  }

  #rejectPending(error: Error): void {
    for (const call of this.#pending.values()) call.reject(error);
    this.#pending.clear();
  }

  call(name: keyof DeviceCalls, args: unknown[]): Promise<unknown> {
    if (this.#isClosed) return Promise.reject(closedError());
    if (name === "watchPresence") this.#watch = args;
    return new Promise((resolve, reject) => {
      const post = { kind: "call", id: newMessageId(), name, args } as const;
      this.#pending.set(post.id, { post, resolve, reject });
      this.#dispatch(post);
      setTimeout(() => this.#replaceSilentTab(post.id), ANSWER_TIMEOUT_MS);
    });
  }

  #dispatch(post: Post & { kind: "call" }): void {
    if (this.#running) void this.#answer(post, (answer) => void this.#receive(answer));
    else this.#post(post);
  }

  #post(post: Post): void {
    if (!this.#isClosed) this.#channel.postMessage(post);
  }

  /** The system may have suspended the tab that runs the device. */
  #replaceSilentTab(id: string): void {
    if (!this.#pending.has(id) || this.#ownership || this.#isClosed) return;
    if (globalThis.document?.visibilityState === "hidden") {
      const checkAgain = () => this.#replaceSilentTab(id);
      document.addEventListener("visibilitychange", checkAgain, { once: true });
    } else {
      this.#requestLock(true);
    }
  }

  async #answer(
    { id, name, args }: Post & { kind: "call" },
    reply: (answer: Post) => void,
  ): Promise<void> {
    const device = this.#running;
    if (!device) return;
    try {
      reply({ kind: "result", id, value: await device.call(name, args) });
    } catch (error) {
      // The tab that has taken over the device answers.
      if (error instanceof OwnerChangedError) return;
      const { code, message } = toMessengerError(error);
      reply({ kind: "failure", id, code, message });
    }
  }

  async #receive(post: Post): Promise<void> {
    switch (post.kind) {
      case "call":
        return this.#answer(post, (answer) => this.#post(answer));
      case "result":
        this.#pending.get(post.id)?.resolve(post.value as never);
        this.#pending.delete(post.id);
        return;
      case "failure":
        this.#pending.get(post.id)?.reject(errorWithCode(post.code, post.message));
        this.#pending.delete(post.id);
        return;
      case "event":
        return this.#emit(post.event);
      case "wiped":
        await this.close();
        return this.#emit({ type: "wiped", detail: {} });
      case "started":
        for (const { post: call } of this.#pending.values()) this.#dispatch(call);
        this.#restartActivity();
    }
  }

  #emit(event: AnyEvent): void {
    if (event.type === "typing" || event.type === "presence") {
      const key = `${event.type}/${event.detail.user}`;
      const isActive = event.type === "typing" ? event.detail.typing : event.detail.present;
      if (isActive) this.#active.set(key, event);
      else this.#active.delete(key);
    }
    this.#listeners.emit(event);
  }

  /** A device that has just started watches no user, and knows of no typing or presence. */
  #restartActivity(): void {
    for (const { type, detail } of this.#active.values()) {
      if (type === "typing") this.#emit({ type, detail: { ...detail, typing: false } });
      else this.#emit({ type, detail: { ...detail, present: false } });
    }
    if (this.#watch) this.call("watchPresence", this.#watch).catch(() => undefined);
  }

  /** Runs the device in this tab as soon as no other tab does. `steal`: at once. */
  #requestLock(steal: boolean): void {
    const ownership = new AbortController();
    const run = () => (this.#run = this.#runDevice(ownership));
    if (steal) this.#ownership = ownership;
    // Browsers have no locks on pages without TLS, except on localhost. There, the newest tab runs
    // the device.
    if (!navigator.locks) return void run();
    const requestAgain = () => {
      if (!this.#isClosed) this.#requestLock(false);
    };
    const holding = navigator.locks.request(this.#name, { steal }, run);
    holding.then(requestAgain, (error: DOMException) => {
      ownership.abort();
      if (this.#ownership === ownership) this.#stopDevice();
      // A browser that denies storage to a page also denies locks.
      const isStolen = error.name === "AbortError";
      if (!isStolen) return this.#reportOpenError(error);
      requestAgain();
    });
  }

  #reportOpenError(error: unknown): void {
    this.#rejectPending(toMessengerError(error));
    this.#listeners.emit({ type: "storageFailed", detail: { reason: reasonOf(error) } });
  }

  /** Resolves when this tab no longer runs the device. */
  async #runDevice(ownership: AbortController): Promise<void> {
    const { signal } = ownership;
    if (this.#isClosed || signal.aborted) return;
    if (this.#ownership !== ownership) this.#stopDevice();
    this.#ownership = ownership;
    const ended = new Promise((resolve) => signal.addEventListener("abort", resolve));
    while (!signal.aborted && !this.#running) {
      try {
        const device = await this.#openDevice(ownership);
        if (signal.aborted) return device.close();
        this.#running = device;
      } catch (error) {
        if (signal.aborted) return;
        this.#reportOpenError(error);
        await new Promise((resolve) => setTimeout(resolve, OPEN_RETRY_PAUSE_MS));
      }
    }
    if (signal.aborted) return;
    this.#post({ kind: "started" });
    await this.#receive({ kind: "started" });
    await ended;
  }

  async #openDevice(ownership: AbortController): Promise<Device> {
    const database = await IndexedDatabase.open(this.#name);
    const device = await Device.open({ database, WebSocket }, this.#options, (event) => {
      this.#post({ kind: "event", event });
      this.#emit(event);
    });
    device.onEnd = (error) => {
      console.warn("the device has ended:", error);
      if (this.#running !== device) return;
      this.#running = undefined;
      this.#ownership = undefined;
      setTimeout(() => ownership.abort(), OPEN_RETRY_PAUSE_MS);
    };
    return device;
  }

  #stopDevice(): void {
    void this.#running?.close();
    this.#running = undefined;
    this.#ownership?.abort();
    this.#ownership = undefined;
  }
}
