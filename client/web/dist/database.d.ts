/**
 * The database of a device. Browsers keep it in IndexedDB, and Node.js in LevelDB.
 *
 * ```text
 *  records    name ─▶ value                        keys, sessions, devices of other users
 *  messages   id │ key │ conversation │ state │ content
 *  settings   name ─▶ text                         choices of the application
 *  files      name ─▶ bytes                        files that wait to be sent
 * ```
 */
import type { Task } from "./switchboard_web.js";
export interface MessageRow {
    id: number;
    key: string;
    conversation: string;
    state: number;
    content: Uint8Array;
}
export interface Database {
    /** The secret with which the core encrypts the rows. */
    readonly key?: Uint8Array | undefined;
    read<T>(work: (transaction: Transaction) => Promise<T>): Promise<T>;
    /** All changes are durable when this resolves. Writes run one after the other. */
    write<T>(work: (transaction: Transaction) => Promise<T>): Promise<T>;
    close(): Promise<void>;
    /** Called if the platform closes the database, or if a failed write has taken effect. */
    onLost?: (reason: string) => void;
}
/**
 * The trait `Rows` of client/core, which describes the methods, the settings and the files. A
 * transaction must not wait for anything but its own methods.
 */
export interface Transaction {
    setting(name: string): Promise<string | undefined>;
    putSetting(name: string, value: string): Promise<void>;
    fileRowNames(): Promise<string[]>;
    fileRow(name: string): Promise<Uint8Array | undefined>;
    putFileRow(name: string, value: Uint8Array): Promise<void>;
    deleteFileRow(name: string): Promise<void>;
    records(): Promise<{
        name: string;
        value: Uint8Array;
    }[]>;
    putRecord(name: string, value: Uint8Array): Promise<void>;
    deleteRecord(name: string): Promise<void>;
    findMessage(key: string): Promise<MessageRow | undefined>;
    putMessage(row: MessageRow, isUnfinished: boolean, isUnread: boolean): Promise<void>;
    purgeMessage(id: number): Promise<void>;
    countMessages(): Promise<number>;
    lastIdBefore(before: number): Promise<number | undefined>;
    unfinishedMessages(state: number): Promise<MessageRow[]>;
    messagesAfter(skip: number, count: number): Promise<MessageRow[]>;
    messagesBefore(conversation: string | null, before: number, count: number): Promise<MessageRow[]>;
    conversations(): Promise<{
        conversation: string;
        unread: number;
    }[]>;
}
/** Runs a function of the core, and answers its requests from a transaction. */
export declare function runTask<T>(task: Task, transaction: Transaction): Promise<T>;
