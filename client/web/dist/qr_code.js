import { MessengerError, reasonOf } from "./errors.js";
import { encodeQrCode } from "./switchboard_web.js";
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
