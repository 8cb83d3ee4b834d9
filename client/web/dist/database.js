import { decodeMessage } from "./switchboard_web.js";
export const HISTORY_ID_MAX = 2 ** 40;
const MISSING = 0;
const WAITING = 1;
export const REFUSED = 5;
const UNSUPPORTED = 15;
export const UNREAD = 16;
const SHOWN = 17;
export const UNFINISHED_STATES = [MISSING, UNSUPPORTED, WAITING, SHOWN];
export function isUnreadable(state) {
    return state === MISSING || state === UNSUPPORTED;
}
export function toMessage(row) {
    return isUnreadable(row.state) ? undefined : decodeMessage(row.content, row.state);
}
