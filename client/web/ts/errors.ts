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
export class MessengerError extends Error {
  override readonly name = "MessengerError";

  constructor(
    readonly code: MessengerErrorCode,
    message: string,
  ) {
    super(message);
  }
}

/** Why a file or a backup has not reached the server, or has not come from it. */
export class TransferError extends Error {
  override readonly name = "TransferError";

  constructor(
    readonly code: TransferErrorCode,
    message: string,
  ) {
    super(message);
  }
}

export function errorWithCode(code: ErrorCode, message: string): MessengerError | TransferError {
  return code === "storage" || code === "invalid" || code === "closed"
    ? new MessengerError(code, message)
    : new TransferError(code, message);
}

/** The device has closed. In a browser, another tab takes it over. */
export class OwnerChangedError extends Error {
  constructor() {
    super("another tab uses this device");
    this.name = "OwnerChangedError";
  }
}

/** The text of a thrown value. Some errors of browsers have only a name. */
export function reasonOf(error: unknown): string {
  return error instanceof Error ? error.message || error.name : String(error);
}

/** Errors without a code come from the database. */
export function toMessengerError(error: unknown): MessengerError | TransferError {
  const hasCode = error instanceof MessengerError || error instanceof TransferError;
  return hasCode ? error : new MessengerError("storage", reasonOf(error));
}

export function closedError(): MessengerError {
  return new MessengerError("closed", "the messenger was closed");
}
