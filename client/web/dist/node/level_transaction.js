const EMPTY = Buffer.alloc(0);
const AFTER_ALL_KEYS = "\x7f";
const encodeName = (name) => encodeURIComponent(name.toWellFormed());
const encodeId = (id) => String(id).padStart(16, "0");
function indexKeys(row, isUnfinished, isUnread) {
    const indexes = [`conversation/${encodeName(row.conversation)}`];
    if (isUnread)
        indexes.push(`unread/${encodeName(row.conversation)}`);
    if (isUnfinished)
        indexes.push(`unfinished/${row.state}`);
    return indexes.map((index) => `${index}/${encodeId(row.id)}`);
}
export class LevelTransaction {
    #level;
    #changes = new Map();
    #purged;
    constructor(level) {
        this.#level = level;
    }
    async commit(id) {
        if (this.#changes.size === 0)
            return false;
        await this.putSetting("lastCommit", id);
        await this.#compactPurged();
        const batch = this.#level.batch();
        for (const [key, value] of this.#changes) {
            if (value)
                batch.put(key, value);
            else
                batch.del(key);
        }
        await batch.write({ sync: true });
        await this.#compactPurged();
        return true;
    }
    async #compactPurged() {
        if (!this.#purged)
            return;
        const [first, last] = this.#purged;
        await this.#level.compactRange(`message/${encodeId(first)}`, `message/${encodeId(last + 1)}`);
    }
    async purgeMessage(id) {
        const [first, last] = this.#purged ?? [id, id];
        this.#purged = [Math.min(first, id), Math.max(last, id)];
    }
    async records() {
        const names = await this.#list("record/");
        return names.map((name) => ({
            name: decodeURIComponent(name),
            value: this.#require(`record/${name}`),
        }));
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
    async putMessage(row, isUnfinished, isUnread) {
        const { id, key, conversation, state, content } = row;
        if (this.#get(`message/${encodeId(id)}`)) {
            const previous = this.#loadMessage(encodeId(id));
            for (const index of indexKeys(previous, true, true))
                this.#changes.set(index, undefined);
            this.#changes.set(`key/${encodeName(previous.key)}`, undefined);
        }
        for (const index of indexKeys(row, isUnfinished, isUnread))
            this.#changes.set(index, EMPTY);
        const head = Buffer.from(`${JSON.stringify({ key, conversation, state })}\n`);
        this.#changes.set(`message/${encodeId(id)}`, Buffer.concat([head, content]));
        this.#changes.set(`key/${encodeName(key)}`, Buffer.from(encodeId(id)));
        this.#changes.set(`user/${encodeName(conversation)}`, EMPTY);
    }
    async countMessages() {
        return (await this.#list("message/")).length;
    }
    unfinishedMessages(state) {
        return this.#listMessages(`unfinished/${state}/`, {});
    }
    async lastIdBefore(before) {
        const range = { before: encodeId(before), limit: 1, reverse: true };
        return (await this.#list("message/", range)).map(Number)[0];
    }
    async messagesAfter(skip, count) {
        const ids = await this.#list("message/", { limit: skip + count });
        return ids.slice(skip).map((id) => this.#loadMessage(id));
    }
    messagesBefore(conversation, before, count) {
        const prefix = conversation === null ? "message/" : `conversation/${encodeName(conversation)}/`;
        return this.#listMessages(prefix, { before: encodeId(before), limit: count, reverse: true });
    }
    async conversations() {
        const found = [];
        for (const name of await this.#list("user/")) {
            const unread = (await this.#list(`unread/${name}/`)).length;
            found.push({ conversation: decodeURIComponent(name), unread });
        }
        return found;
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
        const { before = AFTER_ALL_KEYS, limit = Infinity, reverse = false } = range;
        const [gte, lt] = [prefix, prefix + before];
        const changed = [...this.#changes.keys()].filter((key) => key >= gte && key < lt);
        const stored = this.#level.keys({ gte, lt, reverse, limit: limit + changed.length });
        const unchanged = (await stored.all()).filter((key) => !this.#changes.has(key));
        const keys = unchanged.concat(changed.filter((key) => this.#changes.get(key))).sort();
        if (reverse)
            keys.reverse();
        return keys.slice(0, limit).map((key) => key.slice(prefix.length));
    }
}
