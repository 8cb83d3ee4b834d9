import { reasonOf } from "./errors.js";
import { requestToken, TokenRenewal } from "./login_token.js";
import { DeviceCore } from "./switchboard_web.js";
const SUBPROTOCOL = "switchboard.v1";
const PAUSE_MIN_MS = 250;
const PAUSE_MAX_MS = 30_000;
const ANSWER_TIMEOUT_MS = 15_000;
const SLEEP_MIN_MS = 180_000;
const REFUSED_TOKENS_MAX = 4;
function toEnd(error) {
    if (typeof error === "object" && error !== null && "retryAfterMs" in error)
        return error;
    const reason = reasonOf(error);
    return { reason, isReplaced: false, isFatal: false, isTokenRefused: false, retryAfterMs: 0 };
}
export class Connection {
    #core;
    #options;
    #socket;
    #isOnline = false;
    #isStopped = false;
    #attempts = 0;
    #refusedTokens = 0;
    #pushToken;
    #lastReceivedAt = 0;
    #pingDueAt = 0;
    #timer;
    #wakeTimer;
    #renewal;
    constructor(core, options) {
        this.#core = core;
        this.#options = options;
        globalThis.addEventListener?.("online", this.#connectNow);
        globalThis.document?.addEventListener("visibilitychange", this.#connectNow);
    }
    reconnect() {
        this.#isStopped = false;
        this.#attempts = this.#refusedTokens = 0;
        if (!this.#socket)
            void this.#connect();
    }
    setPushToken(token) {
        if (token === this.#pushToken)
            return;
        this.#pushToken = token;
        if (this.#socket)
            this.#end(toEnd("logging in with another push token"));
    }
    #endIfSlept() {
        const late = Date.now() - this.#pingDueAt;
        if (!this.#isOnline || late < SLEEP_MIN_MS)
            return;
        this.#end(toEnd(`this device has slept for ${Math.round(late / 60_000)} minutes`));
    }
    #connectNow = () => {
        this.#endIfSlept();
        if (!this.#isStopped && !this.#isOnline)
            this.reconnect();
    };
    close() {
        globalThis.removeEventListener?.("online", this.#connectNow);
        globalThis.document?.removeEventListener("visibilitychange", this.#connectNow);
        this.#isStopped = true;
        const socket = this.#socket;
        this.#release();
        if (socket && socket.readyState === socket.OPEN)
            socket.send(DeviceCore.goodbye());
        socket?.close();
    }
    flush() {
        this.#endIfSlept();
        const socket = this.#socket;
        if (!this.#isOnline || !socket || socket.readyState !== socket.OPEN)
            return;
        for (let frame = this.#core.nextFrame(performance.now()); frame;) {
            socket.send(frame);
            frame = this.#core.nextFrame(performance.now());
        }
        clearTimeout(this.#wakeTimer);
        const wakeAt = this.#core.wakeAt();
        if (wakeAt !== undefined) {
            this.#wakeTimer = setTimeout(() => this.flush(), Math.max(0, wakeAt - performance.now()) + 1);
        }
    }
    async #connect() {
        clearTimeout(this.#timer);
        const { gateways, token } = this.#options;
        const gateway = gateways[this.#attempts % gateways.length];
        if (gateway === undefined)
            throw new Error("no gateway configured: add one to `gateways`");
        let socket;
        try {
            socket = new this.#options.WebSocket(gateway, SUBPROTOCOL);
        }
        catch (error) {
            return this.#end({ ...toEnd(error), isFatal: true });
        }
        socket.binaryType = "arraybuffer";
        this.#socket = socket;
        const isCurrent = () => this.#socket === socket;
        const end = (error) => {
            if (isCurrent())
                this.#end(toEnd(error));
        };
        this.#timer = setTimeout(() => end("the gateway does not respond"), ANSWER_TIMEOUT_MS);
        let closeReason = "the gateway cannot be reached";
        socket.onerror = (event) => {
            const { message } = event;
            end(message ? `${closeReason}: ${message}` : closeReason);
        };
        socket.onclose = () => end(closeReason);
        socket.onmessage = ({ data }) => {
            if (isCurrent())
                this.#receive(data);
        };
        socket.onopen = async () => {
            try {
                closeReason = "no login token: `token` does not answer";
                const frame = this.#core.hello(await requestToken(token), this.#pushToken);
                closeReason = "the connection to the gateway was lost";
                if (isCurrent())
                    socket.send(frame);
            }
            catch (error) {
                end(`no login token: ${reasonOf(error)}`);
            }
        };
    }
    #receive(data) {
        let answer;
        try {
            if (!(data instanceof ArrayBuffer))
                throw new Error("the gateway has sent a text");
            answer = this.#core.receiveFrame(new Uint8Array(data), performance.now());
        }
        catch (error) {
            return this.#end(toEnd(error));
        }
        if (answer?.kind === "welcome")
            this.#handleWelcome(answer);
        if (answer)
            this.#renewal?.schedule(answer.tokenExpiresAt);
        if (answer?.kind === "renewed" && answer.error)
            this.#report("renewalFailed", answer.error);
        this.#lastReceivedAt = performance.now();
        this.#options.onInput();
        this.flush();
    }
    #handleWelcome(welcome) {
        this.#isOnline = true;
        this.#attempts = this.#refusedTokens = 0;
        this.#renewal = new TokenRenewal({
            token: this.#options.token,
            serverTime: welcome.serverTime,
            send: (token) => this.#socket?.send(DeviceCore.renew(token)),
            onFailure: (reason) => this.#report("renewalFailed", reason),
        });
        this.#schedulePing((welcome.keepaliveMs || 30_000) / 2);
        this.#options.onEvent({ type: "connection", detail: { online: true } });
        if (welcome.pushTokenError)
            this.#report("pushTokenRefused", welcome.pushTokenError);
    }
    #report(type, reason) {
        this.#options.onEvent({ type, detail: { reason } });
    }
    #schedulePing(interval) {
        clearTimeout(this.#timer);
        this.#pingDueAt = Date.now() + interval;
        this.#timer = setTimeout(() => {
            this.#endIfSlept();
            if (!this.#isOnline)
                return;
            const sentAt = performance.now();
            this.#socket?.send(DeviceCore.ping());
            this.#timer = setTimeout(() => {
                if (this.#lastReceivedAt < sentAt)
                    this.#end(toEnd("the gateway does not respond"));
                else
                    this.#schedulePing(interval);
            }, Math.min(ANSWER_TIMEOUT_MS, interval));
        }, interval);
    }
    #release() {
        for (const timer of [this.#timer, this.#wakeTimer])
            clearTimeout(timer);
        this.#renewal?.stop();
        this.#renewal = undefined;
        const socket = this.#socket;
        this.#socket = undefined;
        this.#isOnline = false;
        if (socket)
            socket.onclose = socket.onmessage = socket.onopen = null;
    }
    #end(end) {
        const socket = this.#socket;
        this.#release();
        socket?.close();
        this.#core.disconnected(end.reason);
        this.#options.onInput();
        const triesAnotherToken = end.isTokenRefused && this.#options.token && ++this.#refusedTokens < REFUSED_TOKENS_MAX;
        const isPermanent = end.isFatal && !triesAnotherToken;
        this.#isStopped ||= end.isReplaced || isPermanent;
        const { reason, isTokenRefused: tokenRefused } = end;
        const detail = { online: false, reason, stopped: this.#isStopped, tokenRefused };
        this.#options.onEvent({ type: "connection", detail });
        if (this.#isStopped || this.#socket)
            return;
        const limit = Math.min(PAUSE_MAX_MS, PAUSE_MIN_MS * 2 ** this.#attempts++);
        const pause = Math.max(end.retryAfterMs, limit / 2 + (Math.random() * limit) / 2);
        this.#timer = setTimeout(() => void this.#connect(), pause);
    }
}
