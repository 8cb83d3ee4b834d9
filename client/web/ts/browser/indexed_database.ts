/** The database of a device in IndexedDB. The setting `owner` names the only tab that may write. */
import { HISTORY_ID_MAX, UNFINISHED_STATES, UNREAD } from "../database.js";
import type { Database, MessageRow, Transaction } from "../database.js";
import { OwnerChangedError } from "../errors.js";
import type { StoredRow } from "../switchboard_web.js";

const VERSION = 1;

function result<T>(request: IDBRequest<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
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
  const messages = database.createObjectStore("messages", { keyPath: "id", autoIncrement: true });
  messages.createIndex("key", "key", { unique: true });
  messages.createIndex("conversation", ["conversation", "id"]);
  messages.createIndex("unfinished", "unfinished");
  messages.createIndex("unreadIn", "unreadIn");
  // New ids begin after the highest id that was ever used.
  messages.put({ id: HISTORY_ID_MAX });
  messages.delete(HISTORY_ID_MAX);
}

export class IndexedDatabase implements Database {
  readonly #database: IDBDatabase;
  readonly #owner = crypto.getRandomValues(new Uint32Array(4)).join("-");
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
    request.onupgradeneeded = () => createStores(request.result);
    const database = new IndexedDatabase(await result(request));
    const transaction = database.#begin("readwrite");
    transaction.objectStore("settings").put(database.#owner, "owner");
    await committed(transaction);
    return database;
  }

  async close(): Promise<void> {
    this.#database.close();
  }

  #begin(mode: IDBTransactionMode): IDBTransaction {
    const stores = ["records", "messages", "settings"];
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

  async write<T>(work: (transaction: Transaction) => Promise<T>): Promise<T> {
    const transaction = this.#begin("readwrite");
    const end = committed(transaction);
    end.catch(() => undefined);
    try {
      const owner = await result(transaction.objectStore("settings").get("owner"));
      if (owner !== this.#owner) throw new OwnerChangedError();
      const value = await work(new IndexedTransaction(transaction));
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

  constructor(transaction: IDBTransaction) {
    this.#records = transaction.objectStore("records");
    this.#messages = transaction.objectStore("messages");
    this.#settings = transaction.objectStore("settings");
  }

  async records(): Promise<[string, Uint8Array][]> {
    // Both results have the order of the names.
    const [names, values] = await Promise.all([
      result(this.#records.getAllKeys()),
      result(this.#records.getAll() as IDBRequest<Uint8Array[]>),
    ]);
    return values.map((value, position) => [String(names[position]), value]);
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

  findMessage(key: string): Promise<MessageRow | undefined> {
    return result(this.#messages.index("key").get(key));
  }

  async putMessage(row: StoredRow): Promise<void> {
    // An index leaves out the rows in which its field is undefined.
    this.#messages.put({
      ...row,
      unfinished: UNFINISHED_STATES.includes(row.state) ? row.state : undefined,
      unreadIn: row.state === UNREAD ? row.conversation : undefined,
    });
  }

  countMessages(): Promise<number> {
    return result(this.#messages.count());
  }

  countUnread(conversation: string): Promise<number> {
    return result(this.#messages.index("unreadIn").count(conversation));
  }

  unfinishedMessages(state: number): Promise<MessageRow[]> {
    return result(this.#messages.index("unfinished").getAll(state));
  }

  async lastId(max: number): Promise<number | undefined> {
    const cursor = await result(this.#messages.openKeyCursor(IDBKeyRange.upperBound(max), "prev"));
    return cursor?.primaryKey as number | undefined;
  }

  async idAt(skip: number): Promise<number | undefined> {
    const request = this.#messages.openKeyCursor();
    let cursor = await result(request);
    if (cursor && skip > 0) {
      cursor.advance(skip);
      cursor = await result(request);
    }
    return cursor?.primaryKey as number | undefined;
  }

  messagesFrom(first: number, count: number): Promise<MessageRow[]> {
    return result(this.#messages.getAll(IDBKeyRange.lowerBound(first), count));
  }

  async messagesBefore(conversation: string, before: number, count: number): Promise<MessageRow[]> {
    const range = IDBKeyRange.bound([conversation], [conversation, before], false, true);
    const request = this.#messages.index("conversation").openCursor(range, "prev");
    const rows: MessageRow[] = [];
    for (let cursor = await result(request); cursor; cursor = await result(request)) {
      rows.push(cursor.value);
      if (rows.length >= count) break;
      cursor.continue();
    }
    return rows;
  }

  async conversations(): Promise<string[]> {
    const request = this.#messages.index("conversation").openKeyCursor();
    const users: string[] = [];
    for (let cursor = await result(request); cursor; cursor = await result(request)) {
      const [user] = cursor.key as [string, number];
      users.push(user);
      cursor.continue([user, Infinity]);
    }
    return users;
  }
}
