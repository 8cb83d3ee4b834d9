/** The database of a device in IndexedDB. The setting `owner` names the only tab that may write. */
import { type Database, type MessageRow, runTask, type Transaction } from "../database.js";
import { OwnerChangedError } from "../errors.js";
import { encryptPlainRows } from "../switchboard_web.js";

/** Version 2 encrypts the rows. Version 3 has the store `files`, and more kinds of records. */
const VERSION = 3;
/** A cursor refuses larger steps. */
const ADVANCE_MAX = 2 ** 32 - 1;

function result<T>(request: IDBRequest<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
}

/** The cursor after `count` rows; `null` if no row is left. */
async function skipRows(
  request: IDBRequest<IDBCursor | null>,
  count: number,
): Promise<IDBCursor | null> {
  const cursor = await result(request);
  if (!cursor || count < 1) return cursor;
  cursor.advance(Math.min(count, ADVANCE_MAX));
  return result(request);
}

/** Resolves when a transaction is durable. */
function committed(transaction: IDBTransaction): Promise<void> {
  return new Promise((resolve, reject) => {
    transaction.oncomplete = () => resolve();
    transaction.onabort = () => reject(transaction.error ?? new Error("transaction aborted"));
  });
}

function createStores(database: IDBDatabase): void {
  database.createObjectStore("records");
  database.createObjectStore("settings");
  const messages = database.createObjectStore("messages", { keyPath: "id" });
  messages.createIndex("key", "key", { unique: true });
  messages.createIndex("conversation", ["conversation", "id"]);
  messages.createIndex("unfinished", "unfinished");
  messages.createIndex("unreadIn", "unreadIn");
}

export class IndexedDatabase implements Database {
  readonly #database: IDBDatabase;
  readonly #owner = crypto.getRandomValues(new Uint32Array(4)).join("-");
  key: Uint8Array | undefined;
  onLost?: (reason: string) => void;

  private constructor(database: IDBDatabase) {
    this.#database = database;
    // Lets another tab delete the database, or update it after a new release.
    database.onversionchange = () => {
      database.close();
      this.onLost?.("another page has deleted or updated the database");
    };
    database.onclose = () => this.onLost?.("the browser has closed or deleted the database");
  }

  /** Opens the database, and makes this tab its only writer. */
  static async open(name: string): Promise<Database> {
    if (!globalThis.indexedDB) throw new Error("IndexedDB is not available in this window");
    const request = indexedDB.open(name, VERSION);
    request.onupgradeneeded = ({ oldVersion }) => {
      if (oldVersion === 0) createStores(request.result);
      if (oldVersion < 3) request.result.createObjectStore("files");
    };
    const database = new IndexedDatabase(await result(request));
    try {
      await database.#takeOver();
    } catch (error) {
      await database.close();
      throw error;
    }
    return database;
  }

  /** Resolves when all pages have closed the database, and it is deleted. */
  static async delete(name: string): Promise<void> {
    await result(indexedDB.deleteDatabase(name));
  }

  /**
   * The setting `key` is a key that scripts can use, but not export. The secret of the rows is
   * derived from it, because a transaction cannot wait for the Web Crypto API. Pages without TLS
   * lack that API, and their rows are not encrypted.
   */
  async #takeOver(): Promise<void> {
    const { subtle } = crypto;
    const newKey = await subtle?.generateKey({ name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
    const derive = async (key: CryptoKey) =>
      new Uint8Array(await subtle.sign("HMAC", key, new TextEncoder().encode("rows")));
    const newSecret = newKey && (await derive(newKey));
    const storedKey = await this.#transact(async (transaction) => {
      const settings = transaction.objectStore("settings");
      settings.put(this.#owner, "owner");
      const stored: CryptoKey | undefined = await result(settings.get("key"));
      if (stored === undefined && newKey) {
        settings.put(newKey, "key");
        await runTask(encryptPlainRows(newSecret), new IndexedTransaction(transaction));
      }
      return stored;
    });
    this.key = storedKey === undefined ? newSecret : await derive(storedKey);
  }

  async close(): Promise<void> {
    this.#database.close();
  }

  #begin(mode: IDBTransactionMode): IDBTransaction {
    const stores = ["records", "messages", "settings", "files"];
    try {
      return this.#database.transaction(stores, mode, { durability: "strict" });
    } catch {
      // The browser has closed the database, for example because its data was deleted.
      throw new OwnerChangedError();
    }
  }

  async read<T>(work: (transaction: Transaction) => Promise<T>): Promise<T> {
    return work(new IndexedTransaction(this.#begin("readonly")));
  }

  write<T>(work: (transaction: Transaction) => Promise<T>): Promise<T> {
    return this.#transact(async (transaction) => {
      const owner = await result(transaction.objectStore("settings").get("owner"));
      if (owner !== this.#owner) throw new OwnerChangedError();
      return work(new IndexedTransaction(transaction));
    });
  }

  async #transact<T>(work: (transaction: IDBTransaction) => Promise<T>): Promise<T> {
    const transaction = this.#begin("readwrite");
    const end = committed(transaction);
    end.catch(() => undefined);
    try {
      const value = await work(transaction);
      await end;
      return value;
    } catch (error) {
      try {
        transaction.abort();
      } catch {
        // It has ended already.
      }
      throw transaction.error ?? error;
    }
  }
}

class IndexedTransaction implements Transaction {
  readonly #records: IDBObjectStore;
  readonly #messages: IDBObjectStore;
  readonly #settings: IDBObjectStore;
  readonly #files: IDBObjectStore;

  constructor(transaction: IDBTransaction) {
    this.#records = transaction.objectStore("records");
    this.#messages = transaction.objectStore("messages");
    this.#settings = transaction.objectStore("settings");
    this.#files = transaction.objectStore("files");
  }

  async records(): Promise<{ name: string; value: Uint8Array }[]> {
    // Both results have the order of the names.
    const [names, values] = await Promise.all([
      result(this.#records.getAllKeys()),
      result(this.#records.getAll() as IDBRequest<Uint8Array[]>),
    ]);
    return values.map((value, position) => ({ name: String(names[position]), value }));
  }

  // Writes do not wait for their result: requests run in order, and a failure aborts them all.
  async putRecord(name: string, value: Uint8Array): Promise<void> {
    this.#records.put(value, name);
  }

  async deleteRecord(name: string): Promise<void> {
    this.#records.delete(name);
  }

  setting(name: string): Promise<string | undefined> {
    return result(this.#settings.get(name));
  }

  async putSetting(name: string, value: string): Promise<void> {
    this.#settings.put(value, name);
  }

  async fileRowNames(): Promise<string[]> {
    return (await result(this.#files.getAllKeys())).map(String);
  }

  fileRow(name: string): Promise<Uint8Array | undefined> {
    return result(this.#files.get(name));
  }

  async putFileRow(name: string, value: Uint8Array): Promise<void> {
    this.#files.put(value, name);
  }

  async deleteFileRow(name: string): Promise<void> {
    this.#files.delete(name);
  }

  findMessage(key: string): Promise<MessageRow | undefined> {
    return result(this.#messages.index("key").get(key));
  }

  async putMessage(row: MessageRow, isUnfinished: boolean, isUnread: boolean): Promise<void> {
    // An index leaves out the rows in which its field is undefined.
    this.#messages.put({
      ...row,
      unfinished: isUnfinished ? row.state : undefined,
      unreadIn: isUnread ? row.conversation : undefined,
    });
  }

  /** A page cannot make the browser compact its files. */
  async purgeMessage(): Promise<void> {}

  countMessages(): Promise<number> {
    return result(this.#messages.count());
  }

  unfinishedMessages(state: number): Promise<MessageRow[]> {
    return result(this.#messages.index("unfinished").getAll(state));
  }

  async lastIdBefore(before: number): Promise<number | undefined> {
    const range = IDBKeyRange.upperBound(before, true);
    const cursor = await result(this.#messages.openKeyCursor(range, "prev"));
    return cursor?.primaryKey as number | undefined;
  }

  async messagesAfter(skip: number, count: number): Promise<MessageRow[]> {
    const first = await skipRows(this.#messages.openKeyCursor(), skip);
    return first ? result(this.#messages.getAll(IDBKeyRange.lowerBound(first.key), count)) : [];
  }

  async messagesBefore(
    conversation: string | null,
    before: number,
    count: number,
  ): Promise<MessageRow[]> {
    const source = conversation === null ? this.#messages : this.#messages.index("conversation");
    const keyOf = (id: number) => (conversation === null ? id : [conversation, id]);
    const from = (first: IDBValidKey) => IDBKeyRange.bound(first, keyOf(before), false, true);
    // One request for all rows is much faster than a cursor that stops at each of them.
    const oldest = await skipRows(source.openKeyCursor(from(keyOf(-1)), "prev"), count - 1);
    return (await result(source.getAll(from(oldest?.key ?? keyOf(-1))))).reverse();
  }

  async conversations(): Promise<{ conversation: string; unread: number }[]> {
    const request = this.#messages.index("conversation").openKeyCursor();
    const found = [];
    for (let cursor = await result(request); cursor; cursor = await result(request)) {
      const [conversation] = cursor.key as [string, number];
      const unread = await result(this.#messages.index("unreadIn").count(conversation));
      found.push({ conversation, unread });
      cursor.continue([conversation, Infinity]);
    }
    return found;
  }
}
