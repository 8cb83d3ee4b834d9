import type { Database } from "./database.js";
import type { AnyEvent } from "./listeners.js";
import type { Activity, Conversation, Message, MessengerOptions, Page, Status } from "./types.js";
/** What differs between browsers and Node.js. */
export interface Platform {
    database: Database;
    WebSocket: typeof WebSocket;
}
/**
 * The calls that any tab can make. Each of them may be repeated if the tab that runs the device has
 * closed.
 */
export interface DeviceCalls {
    status(): Status;
    send(id: string, to: string, body: string | Uint8Array): void;
    markShown(from: string, ids: string[]): void;
    history(user: string, before: number | undefined, count: number): Page;
    conversations(): Conversation[];
    search(text: string, count: number): Message[];
    safetyNumber(user: string): string | undefined;
    devices(user: string): number[];
    link(code: string): void;
    removeDevice(device: number): void;
    confirmKey(user: string): void;
    resetAccount(): void;
    reconnect(): void;
    setTyping(to: string, typing: boolean): void;
    allowPresence(allowed: boolean): void;
    isPresenceAllowed(): boolean;
    watchPresence(tab: string, users: string[]): void;
    activity(user: string): Activity;
    setPushToken(token: string): void;
}
export declare class Device {
    #private;
    /**
     * Called when the device has ended by itself, because another tab has taken it over, or because
     * of an error.
     */
    onEnd: (error: unknown) => void;
    private constructor();
    static open(platform: Platform, options: MessengerOptions, onEvent: (event: AnyEvent) => void): Promise<Device>;
    close(): Promise<void>;
    /** Fails with `OwnerChangedError` if the device is closed. */
    call(name: keyof DeviceCalls, args: unknown[]): Promise<unknown>;
}
