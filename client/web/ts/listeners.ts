/** The functions of the application that get events. */
import type { Listener, MessengerEvents, MessengerOptions } from "./types.js";

export type AnyEvent = {
  [Type in keyof MessengerEvents]: { type: Type; detail: MessengerEvents[Type] };
}[keyof MessengerEvents];

export class Listeners {
  readonly #listeners = new Map<string, Set<(detail: never) => void>>();

  constructor(initial: MessengerOptions["on"] = {}) {
    for (const [type, listener] of Object.entries(initial)) {
      if (listener) this.#listeners.set(type, new Set([listener]));
    }
  }

  /** Returns a function that removes the listener. */
  add<Type extends keyof MessengerEvents>(type: Type, listener: Listener<Type>): () => void {
    const listeners = this.#listeners.get(type) ?? new Set();
    this.#listeners.set(type, listeners.add(listener));
    return () => void listeners.delete(listener);
  }

  emit({ type, detail }: AnyEvent): void {
    for (const listener of this.#listeners.get(type) ?? []) {
      try {
        listener(detail as never);
      } catch (error) {
        // A fault of the application must not end the device.
        console.error(error);
      }
    }
  }
}
