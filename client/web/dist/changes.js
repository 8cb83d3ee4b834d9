import { HISTORY_ID_MAX, isUnreadable, REFUSED, toMessage, UNFINISHED_STATES } from "./database.js";
import { StoredDevice, withRefusal } from "./switchboard_web.js";
const HISTORY_MESSAGES_MAX = 512;
export async function loadDevice(transaction) {
    const [records, ...unfinished] = await Promise.all([
        transaction.records(),
        ...UNFINISHED_STATES.map((state) => transaction.unfinishedMessages(state)),
    ]);
    const stored = new StoredDevice();
    for (const [name, value] of records)
        stored.addRecord(name, value);
    for (const { key, content, state } of unfinished.flat()) {
        if (!stored.addMessage(content, state))
            console.warn("a stored message is damaged:", key);
    }
    return stored;
}
export async function applyChanges(transaction, core) {
    const added = [];
    for (let changes = core.takeChanges(); changes.length > 0; changes = core.takeChanges()) {
        for (const change of changes) {
            const message = await applyChange(transaction, core, change);
            if (message)
                added.push(message);
        }
    }
    return added;
}
async function applyChange(transaction, core, change) {
    switch (change.kind) {
        case "putRecord":
            return transaction.putRecord(change.name, change.value);
        case "deleteRecord":
            return transaction.deleteRecord(change.name);
        case "addMessage": {
            const isNew = await addMessage(transaction, change.message);
            return isNew ? toMessage(change.message) : undefined;
        }
        case "addHistory":
            await addMessage(transaction, change.message, await historyId(transaction, change.position));
            return;
        case "refuse": {
            const row = await transaction.findMessage(change.key);
            const content = row && withRefusal(row.content, change.reason);
            if (content)
                await transaction.putMessage({ ...row, content, state: REFUSED });
            return;
        }
        case "raiseState": {
            const { key, state } = change;
            const row = await transaction.findMessage(key);
            if (row && row.state < state)
                await transaction.putMessage({ ...row, state });
            return;
        }
        case "loadSent": {
            const row = await transaction.findMessage(change.key);
            return core.sentLoaded(change.requestId, row?.content, row?.state ?? 0);
        }
        case "loadHistory": {
            const messages = await loadHistory(transaction, change.skip);
            return core.historyLoaded(change.device, messages, await transaction.countMessages());
        }
    }
}
async function addMessage(transaction, row, id) {
    const existing = await transaction.findMessage(row.key);
    if (existing && (!isUnreadable(existing.state) || isUnreadable(row.state)))
        return false;
    const newId = existing?.id ?? id;
    await transaction.putMessage(newId === undefined ? row : { ...row, id: newId });
    return true;
}
async function historyId(transaction, position) {
    if ((await transaction.lastId(position)) !== position)
        return position;
    return ((await transaction.lastId(HISTORY_ID_MAX)) ?? 0) + 1;
}
async function loadHistory(transaction, skip) {
    const first = await transaction.idAt(skip);
    if (first === undefined)
        return [];
    const rows = await transaction.messagesFrom(first, HISTORY_MESSAGES_MAX);
    return rows.map((row) => {
        const bytes = new Uint8Array(row.content.length + 1);
        bytes.set(row.content);
        bytes[row.content.length] = row.state;
        return bytes;
    });
}
