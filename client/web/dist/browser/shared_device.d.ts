/**
 * Shares a device between the tabs of its user.
 *
 * One tab runs the {@link Device}, and holds its Web Lock. All other tabs pass their calls to it
 * through a `BroadcastChannel`, and get its events. When it closes, another tab gets the lock.
 */
import { type DeviceCalls } from "../device.js";
import type { Listeners } from "../listeners.js";
import { type DeviceHost } from "../messenger.js";
import type { MessengerOptions } from "../types.js";
export declare class SharedDevice implements DeviceHost {
    #private;
    constructor(options: MessengerOptions, listeners: Listeners);
    close(): Promise<void>;
    call(name: keyof DeviceCalls, args: unknown[]): Promise<unknown>;
}
