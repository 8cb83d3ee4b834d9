import type { AnyEvent } from "./listeners.js";
import { type TokenCallback } from "./login_token.js";
import { DeviceCore } from "./switchboard_web.js";
export interface ConnectionOptions {
    WebSocket: typeof WebSocket;
    gateways: string[];
    token: TokenCallback;
    /** Frames have arrived, or the connection has changed: `DeviceCore.hasInputs` may be true. */
    onInput: () => void;
    onEvent: (event: AnyEvent) => void;
}
export declare class Connection {
    #private;
    constructor(core: DeviceCore, options: ConnectionOptions);
    /** Connects at once, also if the connection was stopped. Does nothing while it is connected. */
    reconnect(): void;
    /** Only a login can carry a push token, so a change ends the current connection. */
    setPushToken(token: string | undefined): void;
    /** Ends the connection permanently. */
    close(): void;
    /** Sends all frames that the device has ready. */
    flush(): void;
}
