import type { Transaction } from "./database.js";
import { StoredDevice } from "./switchboard_web.js";
import type { DeviceCore } from "./switchboard_web.js";
import type { Message } from "./types.js";
export declare function loadDevice(transaction: Transaction): Promise<StoredDevice>;
/** Returns the messages that are new. */
export declare function applyChanges(transaction: Transaction, core: DeviceCore): Promise<Message[]>;
