/** Gets login tokens from the application, and renews them in time. */
import { reasonOf } from "./errors.js";
import type { MessengerOptions } from "./types.js";

const CALLBACK_TIMEOUT_MS = 10_000;
const RENEWAL_PAUSE_MIN_MS = 1_000;
/** Longer timeouts overflow. */
const TIMER_MAX_MS = 2 ** 31 - 1;

export type TokenCallback = MessengerOptions["token"];

/** Fails if the callback fails, returns no text, or takes too long. */
export async function requestToken(callback: TokenCallback): Promise<string> {
  if (!callback) return "";
  const timeout = new Promise<never>((_, reject) => {
    // Unlike `setTimeout`, this timer does not keep Node.js alive.
    AbortSignal.timeout(CALLBACK_TIMEOUT_MS).onabort = () =>
      reject(new Error("`token` does not answer"));
  });
  const token: unknown = await Promise.race([timeout, Promise.resolve().then(callback)]);
  if (typeof token !== "string")
    throw new Error(`\`token\` returned ${typeof token}, not a string`);
  return token;
}

interface RenewalOptions {
  token: TokenCallback;
  /** The current time of the gateway. The clock of this machine may be wrong by any amount. */
  serverTime: number;
  send: (token: string) => void;
  onFailure: (reason: string) => void;
}

/** Renews the token of one connection. */
export class TokenRenewal {
  readonly #options: RenewalOptions;
  readonly #startedAt = performance.now();
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isStopped = false;

  constructor(options: RenewalOptions) {
    this.#options = options;
  }

  /** Sends another token when a fifth of the time is left. 0: the token never expires. */
  schedule(expiresAt: number): void {
    clearTimeout(this.#timer);
    if (!expiresAt || !this.#options.token) return;
    const now = this.#options.serverTime + performance.now() - this.#startedAt;
    const pause = Math.min(Math.max((expiresAt - now) * 0.8, RENEWAL_PAUSE_MIN_MS), TIMER_MAX_MS);
    this.#timer = setTimeout(() => void this.#renew(expiresAt), pause);
  }

  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
  }

  async #renew(expiresAt: number): Promise<void> {
    try {
      const token = await requestToken(this.#options.token);
      if (!this.#isStopped) this.#options.send(token);
    } catch (error) {
      if (this.#isStopped) return;
      this.schedule(expiresAt);
      this.#options.onFailure(reasonOf(error));
    }
  }
}
