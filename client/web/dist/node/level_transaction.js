import { HISTORY_ID_MAX, UNFINISHED_STATES, UNREAD } from "../database.js";
const EMPTY = Buffer.alloc(0);
const AFTER_ALL_KEYS = "\x7f";
const encodeName = (name) => encodeURIComponent(name.toWellFormed());
const encodeId = (id) => String(id).padStart(16, "0");
function indexKeys({ id, conversation, state }) {
    const indexes = [`conversation/${encodeName(conversation)}`];
    if (state === UNREAD)
        indexes.push(`unread/${encodeName(conversation)}`);
    if (UNFINISHED_STATES.includes(state))
        indexes.push(`unfinished/${state}`);
    return indexes.map((index) => `${index}/${encodeId(id)}`);
}
export class LevelTransaction {
    #level;
    #changes = new Map();
    #highestId;
    constructor(level) {
        this.#level = level;
    }
    async commit(id) {
        if (this.#changes.size === 0)
            return false;
        await this.putSetting("lastCommit", id);
        const batch = this.#level.batch();
        for (const [key, value] of this.#changes) {
            if (value)
                batch.put(key, value);
            else
                batch.del(key);
        }
        await batch.write({ sync: true });
        return true;
    }
    async records() {
        const names = await this.#list("record/");
        return names.map((name) => [decodeURIComponent(name), this.#require(`record/${name}`)]);
    }
    async putRecord(name, value) {
        this.#changes.set(`record/${encodeName(name)}`, Buffer.from(value));
    }
    async deleteRecord(name) {
        this.#changes.set(`record/${encodeName(name)}`, undefined);
    }
    async setting(name) {
        return this.#get(`setting/${encodeName(name)}`)?.toString();
    }
    async putSetting(name, value) {
        this.#changes.set(`setting/${encodeName(name)}`, Buffer.from(value));
    }
    async findMessage(key) {
        const id = this.#get(`key/${encodeName(key)}`);
        return id && this.#loadMessage(id.toString());
    }
    async putMessage(row) {
        const { key, conversation, state, content } = row;
        const id = row.id ?? (await this.#nextId());
        const previous = await this.findMessage(key);
        if (previous)
            for (const index of indexKeys(previous))
                this.#changes.set(index, undefined);
        for (const index of indexKeys({ ...row, id }))
            this.#changes.set(index, EMPTY);
        const head = Buffer.from(`${JSON.stringify({ key, conversation, state })}\n`);
        this.#changes.set(`message/${encodeId(id)}`, Buffer.concat([head, content]));
        this.#changes.set(`key/${encodeName(key)}`, Buffer.from(encodeId(id)));
        this.#changes.set(`user/${encodeName(conversation)}`, EMPTY);
    }
    async countMessages() {
        return (await this.#list("message/")).length;
    }
    async countUnread(conversation) {
        return (await this.#list(`unread/${encodeName(conversation)}/`)).length;
    }
    unfinishedMessages(state) {
        return this.#listMessages(`unfinished/${state}/`, {});
    }
    async lastId(max) {
        const range = { before: encodeId(max + 1), limit: 1, reverse: true };
        return (await this.#list("message/", range)).map(Number)[0];
    }
    async idAt(skip) {
        return (await this.#list("message/", { limit: skip + 1 })).map(Number)[skip];
    }
    messagesFrom(first, count) {
        return this.#listMessages("message/", { from: encodeId(first), limit: count });
    }
    messagesBefore(conversation, before, count) {
        const range = { before: encodeId(before), limit: count, reverse: true };
        return this.#listMessages(`conversation/${encodeName(conversation)}/`, range);
    }
    async conversations() {
        return (await this.#list("user/")).map(decodeURIComponent);
    }
    async #nextId() {
        this.#highestId ??= Math.max((await this.lastId(Number.MAX_SAFE_INTEGER)) ?? 0, HISTORY_ID_MAX);
        return ++this.#highestId;
    }
    #get(key) {
        return this.#changes.has(key) ? this.#changes.get(key) : this.#level.getSync(key);
    }
    #require(key) {
        const value = this.#get(key);
        if (!value)
            throw new Error(`the database is damaged: ${key} is missing`);
        return value;
    }
    #loadMessage(id) {
        const value = this.#require(`message/${id}`);
        const end = value.indexOf("\n");
        const head = JSON.parse(value.toString("utf8", 0, end));
        return { ...head, id: Number(id), content: value.subarray(end + 1) };
    }
    async #listMessages(prefix, range) {
        return (await this.#list(prefix, range)).map((id) => this.#loadMessage(id));
    }
    async #list(prefix, range = {}) {
        const { from = "", before = AFTER_ALL_KEYS, limit = Infinity, reverse = false } = range;
        const [gte, lt] = [prefix + from, prefix + before];
        const changed = [...this.#changes.keys()].filter((key) => key >= gte && key < lt);
        const stored = this.#level.keys({ gte, lt, reverse, limit: limit + changed.length });
        const unchanged = (await stored.all()).filter((key) => !this.#changes.has(key));
        const keys = unchanged.concat(changed.filter((key) => this.#changes.get(key))).sort();
        if (reverse)
            keys.reverse();
        return keys.slice(0, limit).map((key) => key.slice(prefix.length));
    }
}
