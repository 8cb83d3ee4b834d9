/**
 * The database of a device. Browsers keep it in IndexedDB, and Node.js in LevelDB.
 *
 * ```text
 *  records    name ─▶ value                        keys, sessions, devices of other users
 *  messages   id │ key │ conversation │ state │ content
 *  settings   name ─▶ text                         choices of the application
 * ```
 */
import { decodeMessage } from "./switchboard_web.js";
/** Ids up to this one are for the history from another device, which precedes all messages. */
export const HISTORY_ID_MAX = 2 ** 40;
// States of `MessageState` in client/core.
const MISSING = 0;
const WAITING = 1;
export const REFUSED = 5;
const UNSUPPORTED = 15;
export const UNREAD = 16;
const SHOWN = 17;
/** A device loads the messages with these states when it starts. */
export const UNFINISHED_STATES = [MISSING, UNSUPPORTED, WAITING, SHOWN];
export function isUnreadable(state) {
    return state === MISSING || state === UNSUPPORTED;
}
/** `undefined` for a message that this device cannot read yet. */
export function toMessage(row) {
    return isUnreadable(row.state) ? undefined : decodeMessage(row.content, row.state);
}
