import type { Database, Transaction } from "../database.js";
export declare class IndexedDatabase implements Database {
    #private;
    onLost?: (reason: string) => void;
    private constructor();
    /** Opens the database, and makes this tab its only writer. */
    static open(name: string): Promise<Database>;
    close(): Promise<void>;
    read<T>(work: (transaction: Transaction) => Promise<T>): Promise<T>;
    write<T>(work: (transaction: Transaction) => Promise<T>): Promise<T>;
}
