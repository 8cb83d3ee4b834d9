/** The errors of the package. */
/**
 * - `storage`: the database cannot be opened, read or written.
 * - `invalid`: the device refuses an argument, for example a text that is too long.
 * - `closed`: the messenger was closed. The call may have taken effect.
 * - `quota`: the user's quota for attachments, or the disk of the server, is full.
 * - `notFound`: the file has expired or was deleted.
 * - `damaged`: a chunk of the file is not authentic.
 * - `refused`: the server has refused the file.
 * - `recovery`: the backup was not written or restored, for example because the key is wrong.
 */
export type MessengerErrorCode = "storage" | "invalid" | "closed" | "quota" | "notFound" | "damaged" | "refused" | "recovery";
/** Why a call has failed. */
export declare class MessengerError extends Error {
    readonly code: MessengerErrorCode;
    readonly name = "MessengerError";
    constructor(code: MessengerErrorCode, message: string);
}
/** The device has closed. In a browser, another tab takes it over. */
export declare class OwnerChangedError extends Error {
    constructor();
}
/** The text of a thrown value. Some errors of browsers have only a name. */
export declare function reasonOf(error: unknown): string;
/** Errors without a code come from the database. */
export declare function toMessengerError(error: unknown): MessengerError;
export declare function closedError(): MessengerError;
