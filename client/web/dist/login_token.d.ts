import type { MessengerOptions } from "./types.js";
export type TokenCallback = MessengerOptions["token"];
/** Fails if the callback fails, returns no text, or takes too long. */
export declare function requestToken(callback: TokenCallback): Promise<string>;
interface RenewalOptions {
    token: TokenCallback;
    /** The current time of the gateway. The clock of this machine may be wrong by any amount. */
    serverTime: number;
    send: (token: string) => void;
    onFailure: (reason: string) => void;
}
/** Renews the token of one connection. */
export declare class TokenRenewal {
    #private;
    constructor(options: RenewalOptions);
    /** Sends another token when a fifth of the time is left. 0: the token never expires. */
    schedule(expiresAt: number): void;
    stop(): void;
}
export {};
