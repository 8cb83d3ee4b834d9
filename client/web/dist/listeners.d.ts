/** The functions of the application that get events. */
import type { Listener, MessengerEvents, MessengerOptions } from "./types.js";
export type AnyEvent = {
    [Type in keyof MessengerEvents]: {
        type: Type;
        detail: MessengerEvents[Type];
    };
}[keyof MessengerEvents];
export declare class Listeners {
    #private;
    constructor(initial?: MessengerOptions["on"]);
    /** Returns a function that removes the listener. */
    add<Type extends keyof MessengerEvents>(type: Type, listener: Listener<Type>): () => void;
    emit({ type, detail }: AnyEvent): void;
}
