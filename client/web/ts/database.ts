/**
 * The database of a device. Browsers keep it in IndexedDB, and Node.js in LevelDB.
 *
 * ```text
 *  records    name ─▶ value                        keys, sessions, devices of other users
 *  messages   id │ key │ conversation │ state │ content
 *  settings   name ─▶ text                         choices of the application
 * ```
 */
import { decodeMessage, type StoredRow } from "./switchboard_web.js";
import type { Message } from "./types.js";

/** Ids up to this one are for the history from another device, which precedes all messages. */
export const HISTORY_ID_MAX = 2 ** 40;

// States of `MessageState` in client/core.
const MISSING = 0;
const WAITING = 1;
export const REFUSED = 5;
const UNSUPPORTED = 15;
export const UNREAD = 16;
const SHOWN = 17;
/** A device loads the messages with these states when it starts. */
export const UNFINISHED_STATES = [MISSING, UNSUPPORTED, WAITING, SHOWN];

export interface MessageRow extends StoredRow {
  /** Ids grow in the order of storing. */
  id: number;
}

export interface Database {
  read<T>(work: (transaction: Transaction) => Promise<T>): Promise<T>;
  /** All changes are durable when this resolves. Writes must not overlap. */
  write<T>(work: (transaction: Transaction) => Promise<T>): Promise<T>;
  close(): Promise<void>;
  /** Called if the platform closes the database, or if a failed write has taken effect. */
  onLost?: (reason: string) => void;
}

/** A transaction reads its own changes. It must not wait for anything but its own methods. */
export interface Transaction {
  records(): Promise<[name: string, value: Uint8Array][]>;
  putRecord(name: string, value: Uint8Array): Promise<void>;
  deleteRecord(name: string): Promise<void>;
  setting(name: string): Promise<string | undefined>;
  putSetting(name: string, value: string): Promise<void>;
  findMessage(key: string): Promise<MessageRow | undefined>;
  /** A message without an id gets the next one above `HISTORY_ID_MAX`. */
  putMessage(row: StoredRow & { id?: number }): Promise<void>;
  countMessages(): Promise<number>;
  countUnread(conversation: string): Promise<number>;
  /** The messages with one of `UNFINISHED_STATES`, oldest first. */
  unfinishedMessages(state: number): Promise<MessageRow[]>;
  /** The highest id of a message that is at most `max`. */
  lastId(max: number): Promise<number | undefined>;
  /** The id of the message that follows `skip` others. */
  idAt(skip: number): Promise<number | undefined>;
  /** Up to `count` messages with ids from `first` on, oldest first. */
  messagesFrom(first: number, count: number): Promise<MessageRow[]>;
  /** Up to `count` messages of a conversation with ids below `before`, newest first. */
  messagesBefore(conversation: string, before: number, count: number): Promise<MessageRow[]>;
  /** The other users of all conversations. */
  conversations(): Promise<string[]>;
}

export function isUnreadable(state: number): boolean {
  return state === MISSING || state === UNSUPPORTED;
}

/** `undefined` for a message that this device cannot read yet. */
export function toMessage(row: StoredRow): Message | undefined {
  return isUnreadable(row.state) ? undefined : decodeMessage(row.content, row.state);
}
