/** The errors of the package. */
/**
 * - `storage`: the database cannot be opened, read or written.
 * - `invalid`: the device refuses an argument, for example a text that is too long.
 * - `closed`: the messenger was closed. The call may have taken effect.
 */
export type MessengerErrorCode = "storage" | "invalid" | "closed";
/**
 * - `quota`: the user's quota for attachments, or the disk of the server, is full.
 * - `notFound`: the file has expired or was deleted.
 * - `damaged`: a chunk is not authentic, or the file has another digest than its message.
 * - `refused`: the server has refused the file.
 * - `recovery`: the backup was not written or restored, for example because the key is wrong.
 */
export type TransferErrorCode = "quota" | "notFound" | "damaged" | "refused" | "recovery";
export type ErrorCode = MessengerErrorCode | TransferErrorCode;
/** Why a call has failed. */
export declare class MessengerError extends Error {
    readonly code: MessengerErrorCode;
    readonly name = "MessengerError";
    constructor(code: MessengerErrorCode, message: string);
}
/** Why a file or a backup has not reached the server, or has not come from it. */
export declare class TransferError extends Error {
    readonly code: TransferErrorCode;
    readonly name = "TransferError";
    constructor(code: TransferErrorCode, message: string);
}
export declare function errorWithCode(code: ErrorCode, message: string): MessengerError | TransferError;
/** The device has closed. In a browser, another tab takes it over. */
export declare class OwnerChangedError extends Error {
    constructor();
}
/** The text of a thrown value. Some errors of browsers have only a name. */
export declare function reasonOf(error: unknown): string;
/** Errors without a code come from the database. */
export declare function toMessengerError(error: unknown): MessengerError | TransferError;
export declare function closedError(): MessengerError;
