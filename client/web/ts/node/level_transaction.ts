/**
 * The tables of a device as keys of LevelDB. A transaction collects its changes in memory, and
 * writes them as one atomic batch.
 *
 * ```text
 *  record/NAME, setting/NAME   the value
 *  file/NAME                   the bytes
 *  message/ID                  JSON with key, conversation and state; a newline; the content
 *  key/KEY                     ID
 *  conversation/USER/ID, unread/USER/ID, unfinished/STATE/ID, user/USER      empty
 * ```
 * ID has 16 decimal digits. NAME, KEY and USER are percent-encoded, so all keys are ASCII.
 */
import type { ClassicLevel } from "classic-level";
import type { MessageRow, Transaction } from "../database.js";

export type Level = ClassicLevel<string, Buffer>;

/** Bounds for the last part of a key. */
interface KeyRange {
  before?: string;
  limit?: number;
  reverse?: boolean;
}

const EMPTY = Buffer.alloc(0);
const AFTER_ALL_KEYS = "\x7f";

const encodeName = (name: string): string => encodeURIComponent(name.toWellFormed());
const encodeId = (id: number): string => String(id).padStart(16, "0");

/** The keys that point to a row. */
function indexKeys(row: MessageRow, isUnfinished: boolean, isUnread: boolean): string[] {
  const indexes = [`conversation/${encodeName(row.conversation)}`];
  if (isUnread) indexes.push(`unread/${encodeName(row.conversation)}`);
  if (isUnfinished) indexes.push(`unfinished/${row.state}`);
  return indexes.map((index) => `${index}/${encodeId(row.id)}`);
}

export class LevelTransaction implements Transaction {
  readonly #level: Level;
  /** `undefined` deletes the key. */
  readonly #changes = new Map<string, Buffer | undefined>();

  #purged: [first: number, last: number] | undefined;
  #hasDeletedFile = false;

  constructor(level: Level) {
    this.#level = level;
  }

  /** Writes and syncs the changes. Returns whether there were any. */
  async commit(id: string): Promise<boolean> {
    if (this.#changes.size === 0) return false;
    await this.putSetting("lastCommit", id);
    // LevelDB drops an old value only when it merges two files, so that value needs a file first.
    await this.#compactPurged();
    const batch = this.#level.batch();
    for (const [key, value] of this.#changes) {
      if (value) batch.put(key, value);
      else batch.del(key);
    }
    await batch.write({ sync: true });
    await this.#compactPurged();
    return true;
  }

  async #compactPurged(): Promise<void> {
    if (this.#hasDeletedFile) await this.#level.compactRange("file/", `file/${AFTER_ALL_KEYS}`);
    if (!this.#purged) return;
    const [first, last] = this.#purged;
    await this.#level.compactRange(`message/${encodeId(first)}`, `message/${encodeId(last + 1)}`);
  }

  async purgeMessage(id: number): Promise<void> {
    const [first, last] = this.#purged ?? [id, id];
    this.#purged = [Math.min(first, id), Math.max(last, id)];
  }

  async records(): Promise<{ name: string; value: Uint8Array }[]> {
    const names = await this.#list("record/");
    return names.map((name) => ({
      name: decodeURIComponent(name),
      value: this.#require(`record/${name}`),
    }));
  }

  async putRecord(name: string, value: Uint8Array): Promise<void> {
    this.#changes.set(`record/${encodeName(name)}`, Buffer.from(value));
  }

  async deleteRecord(name: string): Promise<void> {
    this.#changes.set(`record/${encodeName(name)}`, undefined);
  }

  async setting(name: string): Promise<string | undefined> {
    return this.#get(`setting/${encodeName(name)}`)?.toString();
  }

  async putSetting(name: string, value: string): Promise<void> {
    this.#changes.set(`setting/${encodeName(name)}`, Buffer.from(value));
  }

  async fileRowNames(): Promise<string[]> {
    return (await this.#list("file/")).map(decodeURIComponent);
  }

  async fileRow(name: string): Promise<Uint8Array | undefined> {
    return this.#get(`file/${encodeName(name)}`);
  }

  async putFileRow(name: string, value: Uint8Array): Promise<void> {
    this.#changes.set(`file/${encodeName(name)}`, Buffer.from(value));
  }

  async deleteFileRow(name: string): Promise<void> {
    this.#changes.set(`file/${encodeName(name)}`, undefined);
    this.#hasDeletedFile = true;
  }

  async findMessage(key: string): Promise<MessageRow | undefined> {
    const id = this.#get(`key/${encodeName(key)}`);
    return id && this.#loadMessage(id.toString());
  }

  async putMessage(row: MessageRow, isUnfinished: boolean, isUnread: boolean): Promise<void> {
    const { id, key, conversation, state, content } = row;
    if (this.#get(`message/${encodeId(id)}`)) {
      const previous = this.#loadMessage(encodeId(id));
      for (const index of indexKeys(previous, true, true)) this.#changes.set(index, undefined);
      this.#changes.set(`key/${encodeName(previous.key)}`, undefined);
    }
    for (const index of indexKeys(row, isUnfinished, isUnread)) this.#changes.set(index, EMPTY);
    const head = Buffer.from(`${JSON.stringify({ key, conversation, state })}\n`);
    this.#changes.set(`message/${encodeId(id)}`, Buffer.concat([head, content]));
    this.#changes.set(`key/${encodeName(key)}`, Buffer.from(encodeId(id)));
    this.#changes.set(`user/${encodeName(conversation)}`, EMPTY);
  }

  async countMessages(): Promise<number> {
    return (await this.#list("message/")).length;
  }

  unfinishedMessages(state: number): Promise<MessageRow[]> {
    return this.#listMessages(`unfinished/${state}/`, {});
  }

  async lastIdBefore(before: number): Promise<number | undefined> {
    const range = { before: encodeId(before), limit: 1, reverse: true };
    return (await this.#list("message/", range)).map(Number)[0];
  }

  async messagesAfter(skip: number, count: number): Promise<MessageRow[]> {
    const ids = await this.#list("message/", { limit: skip + count });
    return ids.slice(skip).map((id) => this.#loadMessage(id));
  }

  messagesBefore(
    conversation: string | null,
    before: number,
    count: number,
  ): Promise<MessageRow[]> {
    const prefix = conversation === null ? "message/" : `conversation/${encodeName(conversation)}/`;
    return this.#listMessages(prefix, { before: encodeId(before), limit: count, reverse: true });
  }

  async conversations(): Promise<{ conversation: string; unread: number }[]> {
    const found = [];
    for (const name of await this.#list("user/")) {
      const unread = (await this.#list(`unread/${name}/`)).length;
      found.push({ conversation: decodeURIComponent(name), unread });
    }
    return found;
  }

  #get(key: string): Buffer | undefined {
    return this.#changes.has(key) ? this.#changes.get(key) : this.#level.getSync(key);
  }

  #require(key: string): Buffer {
    const value = this.#get(key);
    if (!value) throw new Error(`the database is damaged: ${key} is missing`);
    return value;
  }

  #loadMessage(id: string): MessageRow {
    const value = this.#require(`message/${id}`);
    const end = value.indexOf("\n");
    const head = JSON.parse(value.toString("utf8", 0, end));
    return { ...head, id: Number(id), content: value.subarray(end + 1) };
  }

  async #listMessages(prefix: string, range: KeyRange): Promise<MessageRow[]> {
    return (await this.#list(prefix, range)).map((id) => this.#loadMessage(id));
  }

  /** The keys with a prefix, without that prefix, as they are after the changes so far. */
  async #list(prefix: string, range: KeyRange = {}): Promise<string[]> {
    const { before = AFTER_ALL_KEYS, limit = Infinity, reverse = false } = range;
    const [gte, lt] = [prefix, prefix + before];
    const changed = [...this.#changes.keys()].filter((key) => key >= gte && key < lt);
    const stored = this.#level.keys({ gte, lt, reverse, limit: limit + changed.length });
    const unchanged = (await stored.all()).filter((key) => !this.#changes.has(key));
    const keys = unchanged.concat(changed.filter((key) => this.#changes.get(key))).sort();
    if (reverse) keys.reverse();
    return keys.slice(0, limit).map((key) => key.slice(prefix.length));
  }
}
