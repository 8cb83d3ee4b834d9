import { runTask } from "../database.js";
import { OwnerChangedError } from "../errors.js";
import { encryptPlainRows } from "../switchboard_web.js";
const VERSION = 2;
const ADVANCE_MAX = 2 ** 32 - 1;
function result(request) {
    return new Promise((resolve, reject) => {
        request.onsuccess = () => resolve(request.result);
        request.onerror = () => reject(request.error);
    });
}
async function skipRows(request, count) {
    const cursor = await result(request);
    if (!cursor || count < 1)
        return cursor;
    cursor.advance(Math.min(count, ADVANCE_MAX));
    return result(request);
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
    const messages = database.createObjectStore("messages", { keyPath: "id" });
    messages.createIndex("key", "key", { unique: true });
    messages.createIndex("conversation", ["conversation", "id"]);
    messages.createIndex("unfinished", "unfinished");
    messages.createIndex("unreadIn", "unreadIn");
}
export class IndexedDatabase {
    #database;
    #owner = crypto.getRandomValues(new Uint32Array(4)).join("-");
    key;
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
        request.onupgradeneeded = ({ oldVersion }) => {
            if (oldVersion === 0)
                createStores(request.result);
        };
        const database = new IndexedDatabase(await result(request));
        try {
            await database.#takeOver();
        }
        catch (error) {
            await database.close();
            throw error;
        }
        return database;
    }
    static async delete(name) {
        await result(indexedDB.deleteDatabase(name));
    }
    async #takeOver() {
        const { subtle } = crypto;
        const newKey = await subtle?.generateKey({ name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
        const derive = async (key) => new Uint8Array(await subtle.sign("HMAC", key, new TextEncoder().encode("rows")));
        const newSecret = newKey && (await derive(newKey));
        const storedKey = await this.#transact(async (transaction) => {
            const settings = transaction.objectStore("settings");
            settings.put(this.#owner, "owner");
            const stored = await result(settings.get("key"));
            if (stored === undefined && newKey) {
                settings.put(newKey, "key");
                await runTask(encryptPlainRows(newSecret), new IndexedTransaction(transaction));
            }
            return stored;
        });
        this.key = storedKey === undefined ? newSecret : await derive(storedKey);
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
    write(work) {
        return this.#transact(async (transaction) => {
            const owner = await result(transaction.objectStore("settings").get("owner"));
            if (owner !== this.#owner)
                throw new OwnerChangedError();
            return work(new IndexedTransaction(transaction));
        });
    }
    async #transact(work) {
        const transaction = this.#begin("readwrite");
        const end = committed(transaction);
        end.catch(() => undefined);
        try {
            const value = await work(transaction);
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
        return values.map((value, position) => ({ name: String(names[position]), value }));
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
    async putMessage(row, isUnfinished, isUnread) {
        this.#messages.put({
            ...row,
            unfinished: isUnfinished ? row.state : undefined,
            unreadIn: isUnread ? row.conversation : undefined,
        });
    }
    async purgeMessage() { }
    countMessages() {
        return result(this.#messages.count());
    }
    unfinishedMessages(state) {
        return result(this.#messages.index("unfinished").getAll(state));
    }
    async lastIdBefore(before) {
        const range = IDBKeyRange.upperBound(before, true);
        const cursor = await result(this.#messages.openKeyCursor(range, "prev"));
        return cursor?.primaryKey;
    }
    async messagesAfter(skip, count) {
        const first = await skipRows(this.#messages.openKeyCursor(), skip);
        return first ? result(this.#messages.getAll(IDBKeyRange.lowerBound(first.key), count)) : [];
    }
    async messagesBefore(conversation, before, count) {
        const source = conversation === null ? this.#messages : this.#messages.index("conversation");
        const keyOf = (id) => (conversation === null ? id : [conversation, id]);
        const from = (first) => IDBKeyRange.bound(first, keyOf(before), false, true);
        const oldest = await skipRows(source.openKeyCursor(from(keyOf(-1)), "prev"), count - 1);
        return (await result(source.getAll(from(oldest?.key ?? keyOf(-1))))).reverse();
    }
    async conversations() {
        const request = this.#messages.index("conversation").openKeyCursor();
        const found = [];
        for (let cursor = await result(request); cursor; cursor = await result(request)) {
            const [conversation] = cursor.key;
            const unread = await result(this.#messages.index("unreadIn").count(conversation));
            found.push({ conversation, unread });
            cursor.continue([conversation, Infinity]);
        }
        return found;
    }
}
