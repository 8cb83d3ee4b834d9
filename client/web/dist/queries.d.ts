/** What the application reads from the database. */
import { type Transaction } from "./database.js";
import type { Conversation, Message, Page } from "./types.js";
/** The newest messages of a conversation before the message `before`, at most `count`. */
export declare function loadPage(transaction: Transaction, user: string, before: number | undefined, count: number): Promise<Page>;
/** The newest messages that contain a text in any letter case, newest first. */
export declare function searchMessages(transaction: Transaction, text: string, count: number): Promise<Message[]>;
/** All conversations, the one with the newest message first. */
export declare function listConversations(transaction: Transaction): Promise<Conversation[]>;
/** Those of `ids` that belong to unread messages from a user. */
export declare function keepUnread(transaction: Transaction, from: string, ids: string[]): Promise<string[]>;
