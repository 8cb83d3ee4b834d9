/**
 * The tables of a device as keys of LevelDB. A transaction collects its changes in memory, and
 * writes them as one atomic batch.
 *
 * ```text
 *  record/NAME, setting/NAME   the value
 *  file/NAME                   the bytes
 *  message/ID                  JSON with key, conversation and state; a newline; the content
 *  key/KEY                     ID
 *  conversation/USER/ID, unread/USER/ID, unfinished/STATE/ID, user/USER      empty
 * ```
 * ID has 16 decimal digits. NAME, KEY and USER are percent-encoded, so all keys are ASCII.
 */
import type { ClassicLevel } from "classic-level";
import type { MessageRow, Transaction } from "../database.js";
export type Level = ClassicLevel<string, Buffer>;
export declare class LevelTransaction implements Transaction {
    #private;
    constructor(level: Level);
    /** Writes and syncs the changes. Returns whether there were any. */
    commit(id: string): Promise<boolean>;
    purgeMessage(id: number): Promise<void>;
    records(): Promise<{
        name: string;
        value: Uint8Array;
    }[]>;
    putRecord(name: string, value: Uint8Array): Promise<void>;
    deleteRecord(name: string): Promise<void>;
    setting(name: string): Promise<string | undefined>;
    putSetting(name: string, value: string): Promise<void>;
    fileRowNames(): Promise<string[]>;
    fileRow(name: string): Promise<Uint8Array | undefined>;
    putFileRow(name: string, value: Uint8Array): Promise<void>;
    deleteFileRow(name: string): Promise<void>;
    findMessage(key: string): Promise<MessageRow | undefined>;
    putMessage(row: MessageRow, isUnfinished: boolean, isUnread: boolean): Promise<void>;
    countMessages(): Promise<number>;
    unfinishedMessages(state: number): Promise<MessageRow[]>;
    lastIdBefore(before: number): Promise<number | undefined>;
    messagesAfter(skip: number, count: number): Promise<MessageRow[]>;
    messagesBefore(conversation: string | null, before: number, count: number): Promise<MessageRow[]>;
    conversations(): Promise<{
        conversation: string;
        unread: number;
    }[]>;
}
