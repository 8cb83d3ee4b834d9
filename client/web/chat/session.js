/** @import { Message, Messenger } from "./client/index.js" */
import { showingErrors } from "./page.js";

/** What all parts of the page share after the login. */
export class Session {
  /** The user of the open conversation; empty if there is none. */
  recipient = "";
  /** @type {((found?: Message) => unknown)[]} */
  #listeners = [];
  /** Each deletes what a part of the page has stored. @type {(() => unknown)[]} */
  signOutSteps = [];

  /** @param {Messenger} messenger @param {string} name As typed: `bob` or `bob/2`. */
  constructor(messenger, name) {
    this.messenger = messenger;
    this.name = name;
  }

  /** Opens a conversation, at its end or at a message. @param {string} user @param {Message} [found] */
  open(user, found) {
    this.recipient = user;
    for (const listener of this.#listeners) listener(found);
  }

  /** @param {(found?: Message) => unknown} listener */
  onOpen(listener) {
    this.#listeners.push(showingErrors(listener));
  }
}

/** An id is unique only for its author. @param {{from: string, id: string}} message */
export const keyOf = ({ from, id }) => `${id} ${from}`;
