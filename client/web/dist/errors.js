export class MessengerError extends Error {
    code;
    name = "MessengerError";
    constructor(code, message) {
        super(message);
        this.code = code;
    }
}
export class OwnerChangedError extends Error {
    constructor() {
        super("another tab uses this device");
        this.name = "OwnerChangedError";
    }
}
export function reasonOf(error) {
    return error instanceof Error ? error.message || error.name : String(error);
}
export function toMessengerError(error) {
    return error instanceof MessengerError ? error : new MessengerError("storage", reasonOf(error));
}
export function closedError() {
    return new MessengerError("closed", "the messenger was closed");
}
