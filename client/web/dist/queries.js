import { toMessage, UNREAD } from "./database.js";
const SEARCH_BATCH = 250;
const ID_MAX = Number.MAX_SAFE_INTEGER;
export async function loadPage(transaction, user, before, count) {
    const messages = [];
    while (messages.length < count) {
        const wanted = count - messages.length;
        const rows = await transaction.messagesBefore(user, before ?? ID_MAX, wanted);
        for (const message of rows.map(toMessage))
            if (message)
                messages.push(message);
        if (rows.length < wanted)
            return { messages: messages.reverse(), before: undefined };
        before = rows.at(-1)?.id;
    }
    return { messages: messages.reverse(), before };
}
export async function searchMessages(transaction, text, count) {
    const wanted = text.toLocaleLowerCase();
    const contains = (other) => other.toLocaleLowerCase().includes(wanted);
    const decoder = new TextDecoder();
    const found = [];
    let last = await transaction.lastId(ID_MAX);
    while (last !== undefined && found.length < count) {
        const first = Math.max(last - SEARCH_BATCH + 1, 0);
        for (const row of (await transaction.messagesFrom(first, SEARCH_BATCH)).reverse()) {
            if (row.id > last || !contains(decoder.decode(row.content)))
                continue;
            const message = toMessage(row);
            if (message?.text !== undefined && contains(message.text))
                found.push(message);
        }
        last = first > 0 ? await transaction.lastId(first - 1) : undefined;
    }
    return found.slice(0, count);
}
export async function listConversations(transaction) {
    const found = [];
    for (const user of await transaction.conversations()) {
        const { messages, before: id = 0 } = await loadPage(transaction, user, undefined, 1);
        const [newest] = messages;
        if (newest)
            found.push([id, { user, newest, unread: await transaction.countUnread(user) }]);
    }
    return found.sort(([one], [other]) => other - one).map(([, conversation]) => conversation);
}
export async function keepUnread(transaction, from, ids) {
    const rows = await Promise.all(ids.map((id) => transaction.findMessage(`${id}/${from}`)));
    return ids.filter((_, at) => rows[at]?.state === UNREAD);
}
