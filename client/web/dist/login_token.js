/** Gets login tokens from the application, and renews them in time. */
import { reasonOf } from "./errors.js";
const CALLBACK_TIMEOUT_MS = 10_000;
const RENEWAL_PAUSE_MIN_MS = 1_000;
/** Longer timeouts overflow. */
const TIMER_MAX_MS = 2 ** 31 - 1;
/** Fails if the callback fails, returns no text, or takes too long. */
export async function requestToken(callback) {
    if (!callback)
        return "";
    const timeout = new Promise((_, reject) => {
        // Unlike `setTimeout`, this timer does not keep Node.js alive.
        AbortSignal.timeout(CALLBACK_TIMEOUT_MS).onabort = () => reject(new Error("`token` does not answer"));
    });
    const token = await Promise.race([timeout, Promise.resolve().then(callback)]);
    if (typeof token !== "string")
        throw new Error(`\`token\` returned ${typeof token}, not a string`);
    return token;
}
/** Renews the token of one connection. */
export class TokenRenewal {
    #options;
    #startedAt = performance.now();
    #timer;
    #isStopped = false;
    constructor(options) {
        this.#options = options;
    }
    /** Sends another token when a fifth of the time is left. 0: the token never expires. */
    schedule(expiresAt) {
        clearTimeout(this.#timer);
        if (!expiresAt || !this.#options.token)
            return;
        const now = this.#options.serverTime + performance.now() - this.#startedAt;
        const pause = Math.min(Math.max((expiresAt - now) * 0.8, RENEWAL_PAUSE_MIN_MS), TIMER_MAX_MS);
        this.#timer = setTimeout(() => void this.#renew(expiresAt), pause);
    }
    stop() {
        this.#isStopped = true;
        clearTimeout(this.#timer);
    }
    async #renew(expiresAt) {
        try {
            const token = await requestToken(this.#options.token);
            if (!this.#isStopped)
                this.#options.send(token);
        }
        catch (error) {
            if (this.#isStopped)
                return;
            this.schedule(expiresAt);
            this.#options.onFailure(reasonOf(error));
        }
    }
}
