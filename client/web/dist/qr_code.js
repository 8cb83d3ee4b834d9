import { MessengerError, reasonOf } from "./errors.js";
import { encodeQrCode } from "./switchboard_web.js";
/**
 * The QR code of a text, such as a safety number or a link code: rows of modules, `true` for a dark
 * one. Draw it with a light margin of four modules. Call it after `Messenger.open`.
 */
export function qrCode(text) {
    try {
        const modules = Array.from(encodeQrCode(text), Boolean);
        const size = Math.sqrt(modules.length);
        return Array.from({ length: size }, (_, row) => modules.slice(row * size, (row + 1) * size));
    }
    catch (error) {
        throw new MessengerError("invalid", reasonOf(error));
    }
}
