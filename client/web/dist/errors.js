/** The errors of the package. */
/** Why a call has failed. */
export class MessengerError extends Error {
    code;
    name = "MessengerError";
    constructor(code, message) {
        super(message);
        this.code = code;
    }
}
/** The device has closed. In a browser, another tab takes it over. */
export class OwnerChangedError extends Error {
    constructor() {
        super("another tab uses this device");
        this.name = "OwnerChangedError";
    }
}
/** The text of a thrown value. Some errors of browsers have only a name. */
export function reasonOf(error) {
    return error instanceof Error ? error.message || error.name : String(error);
}
/** Errors without a code come from the database. */
export function toMessengerError(error) {
    return error instanceof MessengerError ? error : new MessengerError("storage", reasonOf(error));
}
export function closedError() {
    return new MessengerError("closed", "the messenger was closed");
}
