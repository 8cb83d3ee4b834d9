import { reasonOf } from "./errors.js";
const CALLBACK_TIMEOUT_MS = 10_000;
const RENEWAL_PAUSE_MIN_MS = 1_000;
const TIMER_MAX_MS = 2 ** 31 - 1;
export async function requestToken(callback) {
    if (!callback)
        return "";
    const timeout = new Promise((_, reject) => {
        AbortSignal.timeout(CALLBACK_TIMEOUT_MS).onabort = () => reject(new Error("`token` does not answer"));
    });
    const token = await Promise.race([timeout, Promise.resolve().then(callback)]);
    if (typeof token !== "string")
        throw new Error(`\`token\` returned ${typeof token}, not a string`);
    return token;
}
export class TokenRenewal {
    #options;
    #startedAt = performance.now();
    #timer;
    #isStopped = false;
    constructor(options) {
        this.#options = options;
    }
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
