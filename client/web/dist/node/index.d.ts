import { BaseMessenger } from "../messenger.js";
import type { MessengerOptions } from "../types.js";
export * from "../exports.js";
export interface NodeMessengerOptions extends MessengerOptions {
    /** The directory for the keys and messages of this device. One process can use it at a time. */
    directory: string;
}
/** A device that encrypts its messages and keeps them in a directory. */
export declare class Messenger extends BaseMessenger {
    /**
     * Opens the device of a user, and creates it if the directory has none. Resolves when messages
     * can be read and written, also without a connection. The process stays alive until `close`.
     */
    static open(options: NodeMessengerOptions): Promise<Messenger>;
}
