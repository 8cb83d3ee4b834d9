import { BaseMessenger } from "./messenger.js";
import type { MessengerOptions } from "./types.js";
export * from "./exports.js";
/**
 * A device that encrypts its messages and keeps them in the browser.
 *
 * ```ts
 * const alice = await Messenger.open({ user: "alice", gateways: ["wss://chat.example.org"] });
 * alice.on("message", (message) => console.log(message.from, message.text));
 * await alice.send("bob", "hello");
 * ```
 */
export declare class Messenger extends BaseMessenger {
    /**
     * Opens the device of a user, and creates it if this browser has none. Resolves when messages can
     * be read and written, also without a connection.
     */
    static open(options: MessengerOptions): Promise<Messenger>;
}
