/** The connection of a device to a gateway. It connects again by itself. */
import { reasonOf } from "./errors.js";
import type { AnyEvent } from "./listeners.js";
import { requestToken, TokenRenewal, type TokenCallback } from "./login_token.js";
import { DeviceCore } from "./switchboard_web.js";
import type { ConnectionEnd, LoginAnswer } from "./switchboard_web.js";

const SUBPROTOCOL = "switchboard.v1";
const PAUSE_MIN_MS = 250;
const PAUSE_MAX_MS = 30_000;
/** Time to connect and log in, and to answer a ping. */
const ANSWER_TIMEOUT_MS = 15_000;
/** Hidden pages run their timers once a minute. A much longer gap means that the device slept. */
const SLEEP_MIN_MS = 180_000;
/** After this many refused tokens in a row, the connection stops. */
const REFUSED_TOKENS_MAX = 4;

export interface ConnectionOptions {
  WebSocket: typeof WebSocket;
  gateways: string[];
  token: TokenCallback;
  /** Frames have arrived, or the connection has changed: `DeviceCore.hasInputs` may be true. */
  onInput: () => void;
  onEvent: (event: AnyEvent) => void;
}

/** An error of the application's token callback, or of the network. */
function toEnd(error: unknown): ConnectionEnd {
  if (typeof error === "object" && error !== null && "retryAfterMs" in error)
    return error as ConnectionEnd;
  const reason = reasonOf(error);
  return { reason, isReplaced: false, isFatal: false, isTokenRefused: false, retryAfterMs: 0 };
}

export class Connection {
  readonly #core: DeviceCore;
  readonly #options: ConnectionOptions;
  #socket: WebSocket | undefined;
  #isOnline = false;
  #isStopped = false;
  #attempts = 0;
  #refusedTokens = 0;
  #pushToken: string | undefined;
  #lastReceivedAt = 0;
  /** When the next ping is due, by the wall clock. Other clocks stop while the machine sleeps. */
  #pingDueAt = 0;
  /** The timer of the next attempt, of the login, or of the next ping. */
  #timer: ReturnType<typeof setTimeout> | undefined;
  #wakeTimer: ReturnType<typeof setTimeout> | undefined;
  #renewal: TokenRenewal | undefined;

  constructor(core: DeviceCore, options: ConnectionOptions) {
    this.#core = core;
    this.#options = options;
    globalThis.addEventListener?.("online", this.#connectNow);
    globalThis.document?.addEventListener("visibilitychange", this.#connectNow);
  }

  /** Connects at once, also if the connection was stopped. Does nothing while it is connected. */
  reconnect(): void {
    this.#isStopped = false;
    this.#attempts = this.#refusedTokens = 0;
    if (!this.#socket) void this.#connect();
  }

  /** Only a login can carry a push token, so a change ends the current connection. */
  setPushToken(token: string | undefined): void {
    if (token === this.#pushToken) return;
    this.#pushToken = token;
    if (this.#socket) this.#end(toEnd("logging in with another push token"));
  }

  /** After a sleep, the socket may look open although the gateway has closed it long ago. */
  #endIfSlept(): void {
    const late = Date.now() - this.#pingDueAt;
    if (!this.#isOnline || late < SLEEP_MIN_MS) return;
    this.#end(toEnd(`this device has slept for ${Math.round(late / 60_000)} minutes`));
  }

  readonly #connectNow = () => {
    this.#endIfSlept();
    if (!this.#isStopped && !this.#isOnline) this.reconnect();
  };

  /** Ends the connection permanently. */
  close(): void {
    globalThis.removeEventListener?.("online", this.#connectNow);
    globalThis.document?.removeEventListener("visibilitychange", this.#connectNow);
    this.#isStopped = true;
    const socket = this.#socket;
    this.#release();
    if (socket && socket.readyState === socket.OPEN)
      socket.send(DeviceCore.goodbye() as BufferSource);
    socket?.close();
  }

  /** Sends all frames that the device has ready. */
  flush(): void {
    this.#endIfSlept();
    const socket = this.#socket;
    if (!this.#isOnline || !socket || socket.readyState !== socket.OPEN) return;
    for (let frame = this.#core.nextFrame(performance.now()); frame;) {
      socket.send(frame as BufferSource);
      frame = this.#core.nextFrame(performance.now());
    }
    clearTimeout(this.#wakeTimer);
    const wakeAt = this.#core.wakeAt();
    if (wakeAt !== undefined) {
      this.#wakeTimer = setTimeout(() => this.flush(), Math.max(0, wakeAt - performance.now()) + 1);
    }
  }

  async #connect(): Promise<void> {
    clearTimeout(this.#timer);
    const { gateways, token } = this.#options;
    const gateway = gateways[this.#attempts % gateways.length];
    if (gateway === undefined) throw new Error("no gateway configured: add one to `gateways`");
    let socket: WebSocket;
    try {
      socket = new this.#options.WebSocket(gateway, SUBPROTOCOL);
    } catch (error) {
      return this.#end({ ...toEnd(error), isFatal: true });
    }
    socket.binaryType = "arraybuffer";
    this.#socket = socket;
    const isCurrent = () => this.#socket === socket;
    const end = (error: unknown) => {
      if (isCurrent()) this.#end(toEnd(error));
    };
    this.#timer = setTimeout(() => end("the gateway does not respond"), ANSWER_TIMEOUT_MS);
    let closeReason = "the gateway cannot be reached";
    // Browsers do not tell a page why a connection has failed, but Node.js does. A socket that is
    // blocked by the page's policy reports only this event.
    socket.onerror = (event) => {
      const { message } = event as ErrorEvent;
      end(message ? `${closeReason}: ${message}` : closeReason);
    };
    socket.onclose = () => end(closeReason);
    socket.onmessage = ({ data }) => {
      if (isCurrent()) this.#receive(data);
    };
    socket.onopen = async () => {
      try {
        closeReason = "no login token: `token` does not answer";
        const frame = this.#core.hello(await requestToken(token), this.#pushToken);
        closeReason = "the connection to the gateway was lost";
        if (isCurrent()) socket.send(frame as BufferSource);
      } catch (error) {
        end(`no login token: ${reasonOf(error)}`);
      }
    };
  }

  #receive(data: unknown): void {
    let answer: LoginAnswer | undefined;
    try {
      if (!(data instanceof ArrayBuffer)) throw new Error("the gateway has sent a text");
      answer = this.#core.receiveFrame(new Uint8Array(data), performance.now());
    } catch (error) {
      return this.#end(toEnd(error));
    }
    if (answer?.kind === "welcome") this.#handleWelcome(answer);
    if (answer) this.#renewal?.schedule(answer.tokenExpiresAt);
    if (answer?.kind === "renewed" && answer.error) this.#report("renewalFailed", answer.error);
    this.#lastReceivedAt = performance.now();
    this.#options.onInput();
    this.flush();
  }

  #handleWelcome(welcome: LoginAnswer & { kind: "welcome" }): void {
    this.#isOnline = true;
    this.#attempts = this.#refusedTokens = 0;
    this.#renewal = new TokenRenewal({
      token: this.#options.token,
      serverTime: welcome.serverTime,
      send: (token) => this.#socket?.send(DeviceCore.renew(token) as BufferSource),
      onFailure: (reason) => this.#report("renewalFailed", reason),
    });
    this.#schedulePing((welcome.keepaliveMs || 30_000) / 2);
    this.#options.onEvent({ type: "connection", detail: { online: true } });
    if (welcome.pushTokenError) this.#report("pushTokenRefused", welcome.pushTokenError);
  }

  #report(type: "renewalFailed" | "pushTokenRefused", reason: string): void {
    this.#options.onEvent({ type, detail: { reason } });
  }

  /** Browsers delay timers of hidden pages, so silence counts only after a ping. */
  #schedulePing(interval: number): void {
    clearTimeout(this.#timer);
    this.#pingDueAt = Date.now() + interval;
    this.#timer = setTimeout(() => {
      this.#endIfSlept();
      if (!this.#isOnline) return;
      const sentAt = performance.now();
      this.#socket?.send(DeviceCore.ping() as BufferSource);
      this.#timer = setTimeout(
        () => {
          if (this.#lastReceivedAt < sentAt) this.#end(toEnd("the gateway does not respond"));
          else this.#schedulePing(interval);
        },
        Math.min(ANSWER_TIMEOUT_MS, interval),
      );
    }, interval);
  }

  #release(): void {
    for (const timer of [this.#timer, this.#wakeTimer]) clearTimeout(timer);
    this.#renewal?.stop();
    this.#renewal = undefined;
    const socket = this.#socket;
    this.#socket = undefined;
    this.#isOnline = false;
    if (socket) socket.onclose = socket.onmessage = socket.onopen = null;
  }

  #end(end: ConnectionEnd): void {
    const socket = this.#socket;
    this.#release();
    socket?.close();
    this.#core.disconnected(end.reason);
    this.#options.onInput();
    // A token callback can return a better token next time.
    const triesAnotherToken =
      end.isTokenRefused && this.#options.token && ++this.#refusedTokens < REFUSED_TOKENS_MAX;
    const isPermanent = end.isFatal && !triesAnotherToken;
    this.#isStopped ||= end.isReplaced || isPermanent;
    const { reason, isTokenRefused: tokenRefused } = end;
    const detail = { online: false, reason, stopped: this.#isStopped, tokenRefused };
    this.#options.onEvent({ type: "connection", detail });
    // A listener may have called `reconnect`.
    if (this.#isStopped || this.#socket) return;
    const limit = Math.min(PAUSE_MAX_MS, PAUSE_MIN_MS * 2 ** this.#attempts++);
    const pause = Math.max(end.retryAfterMs, limit / 2 + (Math.random() * limit) / 2);
    this.#timer = setTimeout(() => void this.#connect(), pause);
  }
}
