/** What the package exports on all platforms. */
export {
  MessengerError,
  type MessengerErrorCode,
  TransferError,
  type TransferErrorCode,
} from "./errors.js";
export type { FileOptions, QueueOptions, TransferOptions } from "./files.js";
export { qrCode } from "./qr_code.js";
export type * from "./types.js";
