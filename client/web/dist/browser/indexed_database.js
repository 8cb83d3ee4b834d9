import { HISTORY_ID_MAX, UNFINISHED_STATES, UNREAD } from "../database.js";
import { OwnerChangedError } from "../errors.js";
const VERSION = 1;
function result(request) {
    return new Promise((resolve, reject) => {
        request.onsuccess = () => resolve(request.result);
        request.onerror = () => reject(request.error);
    });
}
function committed(transaction) {
    return new Promise((resolve, reject) => {
        transaction.oncomplete = () => resolve();
        transaction.onabort = () => reject(transaction.error ?? new Error("transaction aborted"));
    });
}
function createStores(database) {
    database.createObjectStore("records");
    database.createObjectStore("settings");
    const messages = database.createObjectStore("messages", { keyPath: "id", autoIncrement: true });
    messages.createIndex("key", "key", { unique: true });
    messages.createIndex("conversation", ["conversation", "id"]);
    messages.createIndex("unfinished", "unfinished");
    messages.createIndex("unreadIn", "unreadIn");
    messages.put({ id: HISTORY_ID_MAX });
    messages.delete(HISTORY_ID_MAX);
}
export class IndexedDatabase {
    #database;
    #owner = crypto.getRandomValues(new Uint32Array(4)).join("-");
    onLost;
    constructor(database) {
        this.#database = database;
        database.onversionchange = () => {
            database.close();
            this.onLost?.("another page has deleted or updated the database");
        };
        database.onclose = () => this.onLost?.("the browser has closed or deleted the database");
    }
    static async open(name) {
        if (!globalThis.indexedDB)
            throw new Error("IndexedDB is not available in this window");
        const request = indexedDB.open(name, VERSION);
        request.onupgradeneeded = () => createStores(request.result);
        const database = new IndexedDatabase(await result(request));
        const transaction = database.#begin("readwrite");
        transaction.objectStore("settings").put(database.#owner, "owner");
        await committed(transaction);
        return database;
    }
    async close() {
        this.#database.close();
    }
    #begin(mode) {
        const stores = ["records", "messages", "settings"];
        try {
            return this.#database.transaction(stores, mode, { durability: "strict" });
        }
        catch {
            throw new OwnerChangedError();
        }
    }
    async read(work) {
        return work(new IndexedTransaction(this.#begin("readonly")));
    }
    async write(work) {
        const transaction = this.#begin("readwrite");
        const end = committed(transaction);
        end.catch(() => undefined);
        try {
            const owner = await result(transaction.objectStore("settings").get("owner"));
            if (owner !== this.#owner)
                throw new OwnerChangedError();
            const value = await work(new IndexedTransaction(transaction));
            await end;
            return value;
        }
        catch (error) {
            try {
                transaction.abort();
            }
            catch {
            }
            throw transaction.error ?? error;
        }
    }
}
class IndexedTransaction {
    #records;
    #messages;
    #settings;
    constructor(transaction) {
        this.#records = transaction.objectStore("records");
        this.#messages = transaction.objectStore("messages");
        this.#settings = transaction.objectStore("settings");
    }
    async records() {
        const [names, values] = await Promise.all([
            result(this.#records.getAllKeys()),
            result(this.#records.getAll()),
        ]);
        return values.map((value, position) => [String(names[position]), value]);
    }
    async putRecord(name, value) {
        this.#records.put(value, name);
    }
    async deleteRecord(name) {
        this.#records.delete(name);
    }
    setting(name) {
        return result(this.#settings.get(name));
    }
    async putSetting(name, value) {
        this.#settings.put(value, name);
    }
    findMessage(key) {
        return result(this.#messages.index("key").get(key));
    }
    async putMessage(row) {
        this.#messages.put({
            ...row,
            unfinished: UNFINISHED_STATES.includes(row.state) ? row.state : undefined,
            unreadIn: row.state === UNREAD ? row.conversation : undefined,
        });
    }
    countMessages() {
        return result(this.#messages.count());
    }
    countUnread(conversation) {
        return result(this.#messages.index("unreadIn").count(conversation));
    }
    unfinishedMessages(state) {
        return result(this.#messages.index("unfinished").getAll(state));
    }
    async lastId(max) {
        const cursor = await result(this.#messages.openKeyCursor(IDBKeyRange.upperBound(max), "prev"));
        return cursor?.primaryKey;
    }
    async idAt(skip) {
        const request = this.#messages.openKeyCursor();
        let cursor = await result(request);
        if (cursor && skip > 0) {
            cursor.advance(skip);
            cursor = await result(request);
        }
        return cursor?.primaryKey;
    }
    messagesFrom(first, count) {
        return result(this.#messages.getAll(IDBKeyRange.lowerBound(first), count));
    }
    async messagesBefore(conversation, before, count) {
        const range = IDBKeyRange.bound([conversation], [conversation, before], false, true);
        const request = this.#messages.index("conversation").openCursor(range, "prev");
        const rows = [];
        for (let cursor = await result(request); cursor; cursor = await result(request)) {
            rows.push(cursor.value);
            if (rows.length >= count)
                break;
            cursor.continue();
        }
        return rows;
    }
    async conversations() {
        const request = this.#messages.index("conversation").openKeyCursor();
        const users = [];
        for (let cursor = await result(request); cursor; cursor = await result(request)) {
            const [user] = cursor.key;
            users.push(user);
            cursor.continue([user, Infinity]);
        }
        return users;
    }
}
