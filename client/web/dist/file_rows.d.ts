/**
 * Keeps queued files in the database. A row `ID` has the description of a file as JSON, and the
 * rows `ID/0`, `ID/1`, … have its content. All are encrypted if the database has a key.
 */
import type { Database } from "./database.js";
export declare class FileRows<Description> {
    #private;
    constructor(database: Database);
    /** Ends a copy that is under way, before it touches the closed database. */
    close(): void;
    /** Leaves out those that are damaged. */
    descriptions(): Promise<Description[]>;
    describe(id: string, description: Description): Promise<void>;
    putContent(id: string, blob: Blob, signal: AbortSignal): Promise<void>;
    content(id: string, bytes: number, type: string): Promise<Blob>;
    deleteContent(id: string): Promise<void>;
    /** Deletes a file with its description. */
    delete(id: string): Promise<void>;
}
