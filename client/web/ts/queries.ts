/** What the application reads from the database. */
import { toMessage, UNREAD, type Transaction } from "./database.js";
import type { Conversation, Message, Page } from "./types.js";

/** Messages that a search reads at once. */
const SEARCH_BATCH = 250;
const ID_MAX = Number.MAX_SAFE_INTEGER;

/** The newest messages of a conversation before the message `before`, at most `count`. */
export async function loadPage(
  transaction: Transaction,
  user: string,
  before: number | undefined,
  count: number,
): Promise<Page> {
  const messages: Message[] = [];
  while (messages.length < count) {
    const wanted = count - messages.length;
    const rows = await transaction.messagesBefore(user, before ?? ID_MAX, wanted);
    for (const message of rows.map(toMessage)) if (message) messages.push(message);
    if (rows.length < wanted) return { messages: messages.reverse(), before: undefined };
    before = rows.at(-1)?.id;
  }
  return { messages: messages.reverse(), before };
}

/** The newest messages that contain a text in any letter case, newest first. */
export async function searchMessages(
  transaction: Transaction,
  text: string,
  count: number,
): Promise<Message[]> {
  const wanted = text.toLocaleLowerCase();
  const contains = (other: string) => other.toLocaleLowerCase().includes(wanted);
  const decoder = new TextDecoder();
  const found: Message[] = [];
  let last = await transaction.lastId(ID_MAX);
  while (last !== undefined && found.length < count) {
    // In IndexedDB, one request for many rows is much faster than a cursor that moves backwards.
    const first = Math.max(last - SEARCH_BATCH + 1, 0);
    for (const row of (await transaction.messagesFrom(first, SEARCH_BATCH)).reverse()) {
      // The content has the text in UTF-8, so most messages need not be decoded.
      if (row.id > last || !contains(decoder.decode(row.content))) continue;
      const message = toMessage(row);
      if (message?.text !== undefined && contains(message.text)) found.push(message);
    }
    last = first > 0 ? await transaction.lastId(first - 1) : undefined;
  }
  return found.slice(0, count);
}

/** All conversations, the one with the newest message first. */
export async function listConversations(transaction: Transaction): Promise<Conversation[]> {
  const found: [number, Conversation][] = [];
  for (const user of await transaction.conversations()) {
    const { messages, before: id = 0 } = await loadPage(transaction, user, undefined, 1);
    const [newest] = messages;
    if (newest) found.push([id, { user, newest, unread: await transaction.countUnread(user) }]);
  }
  return found.sort(([one], [other]) => other - one).map(([, conversation]) => conversation);
}

/** Those of `ids` that belong to unread messages from a user. */
export async function keepUnread(
  transaction: Transaction,
  from: string,
  ids: string[],
): Promise<string[]> {
  const rows = await Promise.all(ids.map((id) => transaction.findMessage(`${id}/${from}`)));
  return ids.filter((_, at) => rows[at]?.state === UNREAD);
}
