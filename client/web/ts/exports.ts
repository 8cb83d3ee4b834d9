/** What the package exports on all platforms. */
export { MessengerError, type MessengerErrorCode } from "./errors.js";
export type { FileOptions, TransferOptions } from "./files.js";
export { qrCode } from "./qr_code.js";
export type * from "./types.js";
