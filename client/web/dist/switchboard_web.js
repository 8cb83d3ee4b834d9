/* @ts-self-types="./switchboard_web.d.ts" */

/**
 * The protocol, encryption and conversations of a device.
 *
 * Each transaction has these steps: [`Self::begin`]; [`Self::handle_inputs`] and calls of the
 * application; store what [`Self::take_changes`] returns; [`Self::commit`] or
 * [`Self::roll_back`].
 */
export class DeviceCore {
    __destroy_into_raw() {
        const ptr = this.__wbg_ptr;
        this.__wbg_ptr = 0;
        DeviceCoreFinalization.unregister(this);
        return ptr;
    }
    free() {
        const ptr = this.__destroy_into_raw();
        wasm.__wbg_devicecore_free(ptr, 0);
    }
    /**
     * Switches presence on or off. Call it within a transaction.
     * @param {boolean} is_allowed
     */
    allowPresence(is_allowed) {
        wasm.devicecore_allowPresence(this.__wbg_ptr, is_allowed);
    }
    /**
     * Begins a transaction. Returns whether [`Self::reload`] has to be called first.
     * @returns {boolean}
     */
    begin() {
        const ret = wasm.devicecore_begin(this.__wbg_ptr);
        return ret !== 0;
    }
    /**
     * Carries out the actions of the transaction, and returns the events for the application. Call
     * it after all changes are stored.
     * @returns {any[]}
     */
    commit() {
        const ret = wasm.devicecore_commit(this.__wbg_ptr);
        return ret;
    }
    /**
     * Accepts the new key of `user`. Call it when the person who uses this device has seen that
     * the key has changed.
     * @param {string} user
     */
    confirmKey(user) {
        const ptr0 = passStringToWasm0(user, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        const len0 = WASM_VECTOR_LEN;
        wasm.devicecore_confirmKey(this.__wbg_ptr, ptr0, len0);
    }
    /**
     * The known devices of a user.
     * @param {string} user
     * @returns {Uint16Array}
     */
    devices(user) {
        const ptr0 = passStringToWasm0(user, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        const len0 = WASM_VECTOR_LEN;
        const ret = wasm.devicecore_devices(this.__wbg_ptr, ptr0, len0);
        var v2 = getArrayU16FromWasm0(ret[0], ret[1]).slice();
        wasm.__wbindgen_free(ret[0], ret[1] * 2, 2);
        return v2;
    }
    /**
     * Handles the end of the connection.
     * @param {string} reason
     */
    disconnected(reason) {
        const ptr0 = passStringToWasm0(reason, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        const len0 = WASM_VECTOR_LEN;
        wasm.devicecore_disconnected(this.__wbg_ptr, ptr0, len0);
    }
    /**
     * Encodes `Goodbye`, the last frame of a connection.
     * @returns {Uint8Array}
     */
    static goodbye() {
        const ret = wasm.devicecore_goodbye();
        var v1 = getArrayU8FromWasm0(ret[0], ret[1]).slice();
        wasm.__wbindgen_free(ret[0], ret[1] * 1, 1);
        return v1;
    }
    /**
     * Handles what has arrived from the gateway.
     */
    handleInputs() {
        wasm.devicecore_handleInputs(this.__wbg_ptr);
    }
    /**
     * Whether the key of a user has changed, and [`Self::confirm_key`] was not called since.
     * @param {string} user
     * @returns {boolean}
     */
    hasChangedKey(user) {
        const ptr0 = passStringToWasm0(user, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        const len0 = WASM_VECTOR_LEN;
        const ret = wasm.devicecore_hasChangedKey(this.__wbg_ptr, ptr0, len0);
        return ret !== 0;
    }
    /**
     * Whether [`Self::handle_inputs`] has something to do.
     * @returns {boolean}
     */
    hasInputs() {
        const ret = wasm.devicecore_hasInputs(this.__wbg_ptr);
        return ret !== 0;
    }
    /**
     * Encodes `Hello`, the first frame of a connection. An empty `push_token` removes the stored
     * one.
     * @param {string} token
     * @param {string | null} [push_token]
     * @returns {Uint8Array}
     */
    hello(token, push_token) {
        let ptr0, len0, ptr1, len1;
        try {
            ptr0 = passStringToWasm0(token, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
            len0 = WASM_VECTOR_LEN;
            ptr1 = isLikeNone(push_token) ? 0 : passStringToWasm0(push_token, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
            len1 = WASM_VECTOR_LEN;
        } catch (e) {
            if (ptr1) { wasm.__wbindgen_free(ptr1, len1 * 1, 1); }
            if (ptr0) { wasm.__wbindgen_free(ptr0, len0 * 1, 1); }
            throw e;
        }
        const ret = wasm.devicecore_hello(this.__wbg_ptr, ptr0, len0, ptr1, len1);
        var v3 = getArrayU8FromWasm0(ret[0], ret[1]).slice();
        wasm.__wbindgen_free(ret[0], ret[1] * 1, 1);
        return v3;
    }
    /**
     * Handles the result of `loadHistory`: the next messages, and the total number of messages.
     * The last byte of each message is its state.
     * @param {number} device
     * @param {Uint8Array[]} messages
     * @param {number} total
     */
    historyLoaded(device, messages, total) {
        const val2 = +device;
        const val3 = +total;
        const ptr0 = passArrayJsValueToWasm0(messages, wasm.__wbindgen_malloc);
        const len0 = WASM_VECTOR_LEN;
        wasm.devicecore_historyLoaded(this.__wbg_ptr, val2, ptr0, len0, val3);
    }
    /**
     * The last value of [`Self::allow_presence`].
     * @returns {boolean}
     */
    isPresenceAllowed() {
        const ret = wasm.devicecore_isPresenceAllowed(this.__wbg_ptr);
        return ret !== 0;
    }
    /**
     * Whether `user` is present, according to the last `presence` event.
     * @param {string} user
     * @returns {boolean}
     */
    isPresent(user) {
        const ptr0 = passStringToWasm0(user, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        const len0 = WASM_VECTOR_LEN;
        const ret = wasm.devicecore_isPresent(this.__wbg_ptr, ptr0, len0);
        return ret !== 0;
    }
    /**
     * Whether `user` is typing, according to the last `typing` event.
     * @param {string} user
     * @returns {boolean}
     */
    isTyping(user) {
        const ptr0 = passStringToWasm0(user, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        const len0 = WASM_VECTOR_LEN;
        const ret = wasm.devicecore_isTyping(this.__wbg_ptr, ptr0, len0);
        return ret !== 0;
    }
    /**
     * Adds a new device of this user to the account. `code` is the text that it shows.
     * @param {string} code
     */
    link(code) {
        const ptr0 = passStringToWasm0(code, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        const len0 = WASM_VECTOR_LEN;
        const ret = wasm.devicecore_link(this.__wbg_ptr, ptr0, len0);
        if (ret[1]) {
            throw takeFromExternrefTable0(ret[0]);
        }
    }
    /**
     * Marks messages from the user `from` as shown, and reports them as read.
     * @param {string} from
     * @param {string[]} ids
     */
    markShown(from, ids) {
        let ptr0, len0, ptr1, len1;
        try {
            ptr0 = passStringToWasm0(from, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
            len0 = WASM_VECTOR_LEN;
            ptr1 = passArrayJsValueToWasm0(ids, wasm.__wbindgen_malloc);
            len1 = WASM_VECTOR_LEN;
        } catch (e) {
            if (ptr1) { wasm.__externref_drop_slice(ptr1, len1); wasm.__wbindgen_free(ptr1, len1 * 4, 4); }
            if (ptr0) { wasm.__wbindgen_free(ptr0, len0 * 1, 1); }
            throw e;
        }
        const ret = wasm.devicecore_markShown(this.__wbg_ptr, ptr0, len0, ptr1, len1);
        if (ret[1]) {
            throw takeFromExternrefTable0(ret[0]);
        }
    }
    /**
     * The next frame to send, if there is one.
     * @param {number} now_ms
     * @returns {Uint8Array | undefined}
     */
    nextFrame(now_ms) {
        const ret = wasm.devicecore_nextFrame(this.__wbg_ptr, now_ms);
        let v1;
        if (ret[0] !== 0) {
            v1 = getArrayU8FromWasm0(ret[0], ret[1]).slice();
            wasm.__wbindgen_free(ret[0], ret[1] * 1, 1);
        }
        return v1;
    }
    /**
     * Opens a device. It gets new keys if `stored` is empty.
     * @param {string} user
     * @param {number} device
     * @param {StoredDevice} stored
     */
    constructor(user, device, stored) {
        const val3 = +device;
        let ptr0, len0, ptr1;
        try {
            ptr0 = passStringToWasm0(user, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
            len0 = WASM_VECTOR_LEN;
            _assertClass(stored, StoredDevice);
            ptr1 = stored.__destroy_into_raw();
        } catch (e) {
            if (ptr1) wasm.__wbg_storeddevice_free(ptr1, 1);
            if (ptr0) { wasm.__wbindgen_free(ptr0, len0 * 1, 1); }
            throw e;
        }
        const ret = wasm.devicecore_open(ptr0, len0, val3, ptr1);
        if (ret[2]) {
            throw takeFromExternrefTable0(ret[1]);
        }
        this.__wbg_ptr = ret[0];
        DeviceCoreFinalization.register(this, this.__wbg_ptr, this);
        return this;
    }
    /**
     * Encodes a `Ping` frame, which keeps the connection alive.
     * @returns {Uint8Array}
     */
    static ping() {
        const ret = wasm.devicecore_ping();
        var v1 = getArrayU8FromWasm0(ret[0], ret[1]).slice();
        wasm.__wbindgen_free(ret[0], ret[1] * 1, 1);
        return v1;
    }
    /**
     * Lets the next transaction repeat and expire signals.
     */
    pollSignals() {
        wasm.devicecore_pollSignals(this.__wbg_ptr);
    }
    /**
     * Handles a frame of the gateway. Returns the settings of the connection after `Welcome` and
     * `Renewed`. Throws a `ConnectionEnd` if the gateway ends the connection.
     * @param {Uint8Array | number[]} frame
     * @param {number} now_ms
     * @returns {LoginAnswer | undefined}
     */
    receiveFrame(frame, now_ms) {
        const val2 = +now_ms;
        const ptr0 = passArray8ToWasm0(frame, wasm.__wbindgen_malloc);
        const len0 = WASM_VECTOR_LEN;
        const ret = wasm.devicecore_receiveFrame(this.__wbg_ptr, ptr0, len0, val2);
        if (ret[2]) {
            throw takeFromExternrefTable0(ret[1]);
        }
        return takeFromExternrefTable0(ret[0]);
    }
    /**
     * Reloads the state from the database after a failed transaction.
     * @param {StoredDevice} stored
     */
    reload(stored) {
        _assertClass(stored, StoredDevice);
        var ptr0 = stored.__destroy_into_raw();
        const ret = wasm.devicecore_reload(this.__wbg_ptr, ptr0);
        if (ret[1]) {
            throw takeFromExternrefTable0(ret[0]);
        }
    }
    /**
     * Removes another device of this user.
     * @param {number} device
     */
    removeDevice(device) {
        const ret = wasm.devicecore_removeDevice(this.__wbg_ptr, device);
        if (ret[1]) {
            throw takeFromExternrefTable0(ret[0]);
        }
    }
    /**
     * Encodes the frame that replaces the login token of the connection.
     * @param {string} token
     * @returns {Uint8Array}
     */
    static renew(token) {
        const ptr0 = passStringToWasm0(token, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        const len0 = WASM_VECTOR_LEN;
        const ret = wasm.devicecore_renew(ptr0, len0);
        var v2 = getArrayU8FromWasm0(ret[0], ret[1]).slice();
        wasm.__wbindgen_free(ret[0], ret[1] * 1, 1);
        return v2;
    }
    /**
     * Gives the user a new key, and removes all other devices.
     */
    resetAccount() {
        wasm.devicecore_resetAccount(this.__wbg_ptr);
    }
    /**
     * Abandons a transaction that could not be stored. The next transaction handles the inputs
     * again.
     */
    rollBack() {
        wasm.devicecore_rollBack(this.__wbg_ptr);
    }
    /**
     * Returns the safety number of this device's user and `user`.
     * @param {string} user
     * @returns {string | undefined}
     */
    safetyNumber(user) {
        const ptr0 = passStringToWasm0(user, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        const len0 = WASM_VECTOR_LEN;
        const ret = wasm.devicecore_safetyNumber(this.__wbg_ptr, ptr0, len0);
        let v2;
        if (ret[0] !== 0) {
            v2 = getStringFromWasm0(ret[0], ret[1]);
            wasm.__wbindgen_free(ret[0], ret[1] * 1, 1);
        }
        return v2;
    }
    /**
     * Writes a message. The database must not have a message with this id.
     * @param {string} id
     * @param {string} to
     * @param {string | null} [text]
     * @param {Uint8Array | number[] | null} [data]
     */
    send(id, to, text, data) {
        let ptr0, len0, ptr1, len1, ptr2, len2, ptr3, len3;
        try {
            ptr0 = passStringToWasm0(id, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
            len0 = WASM_VECTOR_LEN;
            ptr1 = passStringToWasm0(to, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
            len1 = WASM_VECTOR_LEN;
            ptr2 = isLikeNone(text) ? 0 : passStringToWasm0(text, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
            len2 = WASM_VECTOR_LEN;
            ptr3 = isLikeNone(data) ? 0 : passArray8ToWasm0(data, wasm.__wbindgen_malloc);
            len3 = WASM_VECTOR_LEN;
        } catch (e) {
            if (ptr3) { wasm.__wbindgen_free(ptr3, len3 * 1, 1); }
            if (ptr2) { wasm.__wbindgen_free(ptr2, len2 * 1, 1); }
            if (ptr1) { wasm.__wbindgen_free(ptr1, len1 * 1, 1); }
            if (ptr0) { wasm.__wbindgen_free(ptr0, len0 * 1, 1); }
            throw e;
        }
        const ret = wasm.devicecore_send(this.__wbg_ptr, ptr0, len0, ptr1, len1, ptr2, len2, ptr3, len3);
        if (ret[1]) {
            throw takeFromExternrefTable0(ret[0]);
        }
    }
    /**
     * Handles the result of `loadSent`. `content` is `None` if the database does not have the
     * message.
     * @param {Uint8Array | number[]} request_id
     * @param {Uint8Array | number[] | null | undefined} content
     * @param {number} state
     */
    sentLoaded(request_id, content, state) {
        const val3 = +state;
        let ptr0, len0, ptr1, len1;
        try {
            ptr0 = passArray8ToWasm0(request_id, wasm.__wbindgen_malloc);
            len0 = WASM_VECTOR_LEN;
            ptr1 = isLikeNone(content) ? 0 : passArray8ToWasm0(content, wasm.__wbindgen_malloc);
            len1 = WASM_VECTOR_LEN;
        } catch (e) {
            if (ptr1) { wasm.__wbindgen_free(ptr1, len1 * 1, 1); }
            if (ptr0) { wasm.__wbindgen_free(ptr0, len0 * 1, 1); }
            throw e;
        }
        wasm.devicecore_sentLoaded(this.__wbg_ptr, ptr0, len0, ptr1, len1, val3);
    }
    /**
     * Tells a user whether this device's user is typing. Call it within a transaction.
     * @param {string} to
     * @param {boolean} is_typing
     */
    setTyping(to, is_typing) {
        const val2 = +is_typing;
        const ptr0 = passStringToWasm0(to, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        const len0 = WASM_VECTOR_LEN;
        wasm.devicecore_setTyping(this.__wbg_ptr, ptr0, len0, val2);
    }
    /**
     * When to call [`Self::poll_signals`], in Unix milliseconds. Each transaction can change it.
     * @returns {number | undefined}
     */
    signalsWakeAt() {
        const ret = wasm.devicecore_signalsWakeAt(this.__wbg_ptr);
        return ret[0] === 0 ? undefined : ret[1];
    }
    /**
     * Takes the pending database operations: the changes to store, then the requests to load.
     * @returns {Change[]}
     */
    takeChanges() {
        const ret = wasm.devicecore_takeChanges(this.__wbg_ptr);
        return ret;
    }
    /**
     * Retries the work that is waiting for the keys of other users. Call it once or twice a
     * minute.
     */
    tick() {
        wasm.devicecore_tick(this.__wbg_ptr);
    }
    /**
     * When to call [`Self::next_frame`] again if nothing else happens.
     * @returns {number | undefined}
     */
    wakeAt() {
        const ret = wasm.devicecore_wakeAt(this.__wbg_ptr);
        return ret[0] === 0 ? undefined : ret[1];
    }
    /**
     * Replaces the users whose presence is watched. Call it within a transaction.
     * @param {string[]} users
     */
    watchPresence(users) {
        const ptr0 = passArrayJsValueToWasm0(users, wasm.__wbindgen_malloc);
        const len0 = WASM_VECTOR_LEN;
        const ret = wasm.devicecore_watchPresence(this.__wbg_ptr, ptr0, len0);
        if (ret[1]) {
            throw takeFromExternrefTable0(ret[0]);
        }
    }
}
if (Symbol.dispose) DeviceCore.prototype[Symbol.dispose] = DeviceCore.prototype.free;

/**
 * The records of a device, and its unfinished messages in the order of storing.
 */
export class StoredDevice {
    __destroy_into_raw() {
        const ptr = this.__wbg_ptr;
        this.__wbg_ptr = 0;
        StoredDeviceFinalization.unregister(this);
        return ptr;
    }
    free() {
        const ptr = this.__destroy_into_raw();
        wasm.__wbg_storeddevice_free(ptr, 0);
    }
    /**
     * Adds a message that is not finished. Returns false if it is damaged.
     * @param {Uint8Array | number[]} content
     * @param {number} state
     * @returns {boolean}
     */
    addMessage(content, state) {
        const val2 = +state;
        const ptr0 = passArray8ToWasm0(content, wasm.__wbindgen_malloc);
        const len0 = WASM_VECTOR_LEN;
        const ret = wasm.storeddevice_addMessage(this.__wbg_ptr, ptr0, len0, val2);
        return ret !== 0;
    }
    /**
     * Adds a record.
     * @param {string} name
     * @param {Uint8Array | number[]} value
     */
    addRecord(name, value) {
        let ptr0, len0, ptr1, len1;
        try {
            ptr0 = passStringToWasm0(name, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
            len0 = WASM_VECTOR_LEN;
            ptr1 = passArray8ToWasm0(value, wasm.__wbindgen_malloc);
            len1 = WASM_VECTOR_LEN;
        } catch (e) {
            if (ptr1) { wasm.__wbindgen_free(ptr1, len1 * 1, 1); }
            if (ptr0) { wasm.__wbindgen_free(ptr0, len0 * 1, 1); }
            throw e;
        }
        wasm.storeddevice_addRecord(this.__wbg_ptr, ptr0, len0, ptr1, len1);
    }
    /**
     * Creates the state of a device that has stored nothing.
     */
    constructor() {
        const ret = wasm.storeddevice_new();
        this.__wbg_ptr = ret;
        StoredDeviceFinalization.register(this, this.__wbg_ptr, this);
        return this;
    }
}
if (Symbol.dispose) StoredDevice.prototype[Symbol.dispose] = StoredDevice.prototype.free;

/**
 * Decodes a message of the database for the application. `undefined` if it is damaged.
 * @param {Uint8Array | number[]} content
 * @param {number} state
 * @returns {any}
 */
export function decodeMessage(content, state) {
    const val2 = +state;
    const ptr0 = passArray8ToWasm0(content, wasm.__wbindgen_malloc);
    const len0 = WASM_VECTOR_LEN;
    const ret = wasm.decodeMessage(ptr0, len0, val2);
    return ret;
}

/**
 * Encodes `text` as a QR code. Returns its square matrix, row by row: 1 for a dark module, 0 for a
 * light one.
 * @param {string} text
 * @returns {Uint8Array}
 */
export function encodeQrCode(text) {
    const ptr0 = passStringToWasm0(text, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
    const len0 = WASM_VECTOR_LEN;
    const ret = wasm.encodeQrCode(ptr0, len0);
    if (ret[3]) {
        throw takeFromExternrefTable0(ret[2]);
    }
    var v2 = getArrayU8FromWasm0(ret[0], ret[1]).slice();
    wasm.__wbindgen_free(ret[0], ret[1] * 1, 1);
    return v2;
}

/**
 * Returns the content of an envelope. `from_keys` is the agreement key of the sending device,
 * followed by its signing key.
 * @param {StoredDevice} recipient
 * @param {string} to_user
 * @param {string} from_user
 * @param {number} from_device
 * @param {Uint8Array | number[]} from_keys
 * @param {Uint8Array | number[]} message_id
 * @param {Uint8Array | number[]} body
 * @returns {any}
 */
export function openEnvelope(recipient, to_user, from_user, from_device, from_keys, message_id, body) {
    const val7 = +from_device;
    let ptr0, ptr1, len1, ptr2, len2, ptr3, len3, ptr4, len4, ptr5, len5;
    try {
        _assertClass(recipient, StoredDevice);
        ptr0 = recipient.__destroy_into_raw();
        ptr1 = passStringToWasm0(to_user, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        len1 = WASM_VECTOR_LEN;
        ptr2 = passStringToWasm0(from_user, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        len2 = WASM_VECTOR_LEN;
        ptr3 = passArray8ToWasm0(from_keys, wasm.__wbindgen_malloc);
        len3 = WASM_VECTOR_LEN;
        ptr4 = passArray8ToWasm0(message_id, wasm.__wbindgen_malloc);
        len4 = WASM_VECTOR_LEN;
        ptr5 = passArray8ToWasm0(body, wasm.__wbindgen_malloc);
        len5 = WASM_VECTOR_LEN;
    } catch (e) {
        if (ptr5) { wasm.__wbindgen_free(ptr5, len5 * 1, 1); }
        if (ptr4) { wasm.__wbindgen_free(ptr4, len4 * 1, 1); }
        if (ptr3) { wasm.__wbindgen_free(ptr3, len3 * 1, 1); }
        if (ptr2) { wasm.__wbindgen_free(ptr2, len2 * 1, 1); }
        if (ptr1) { wasm.__wbindgen_free(ptr1, len1 * 1, 1); }
        if (ptr0) wasm.__wbg_storeddevice_free(ptr0, 1);
        throw e;
    }
    const ret = wasm.openEnvelope(ptr0, ptr1, len1, ptr2, len2, val7, ptr3, len3, ptr4, len4, ptr5, len5);
    if (ret[2]) {
        throw takeFromExternrefTable0(ret[1]);
    }
    return takeFromExternrefTable0(ret[0]);
}

/**
 * Adds the reason for a refusal to an encoded message. Returns `undefined` if the message is
 * damaged.
 * @param {Uint8Array | number[]} content
 * @param {string} reason
 * @returns {Uint8Array | undefined}
 */
export function withRefusal(content, reason) {
    let ptr0, len0, ptr1, len1;
    try {
        ptr0 = passArray8ToWasm0(content, wasm.__wbindgen_malloc);
        len0 = WASM_VECTOR_LEN;
        ptr1 = passStringToWasm0(reason, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
        len1 = WASM_VECTOR_LEN;
    } catch (e) {
        if (ptr1) { wasm.__wbindgen_free(ptr1, len1 * 1, 1); }
        if (ptr0) { wasm.__wbindgen_free(ptr0, len0 * 1, 1); }
        throw e;
    }
    const ret = wasm.withRefusal(ptr0, len0, ptr1, len1);
    let v3;
    if (ret[0] !== 0) {
        v3 = getArrayU8FromWasm0(ret[0], ret[1]).slice();
        wasm.__wbindgen_free(ret[0], ret[1] * 1, 1);
    }
    return v3;
}
function __wbg_get_imports() {
    const import0 = {
        __proto__: null,
        __wbg_Error_208446807d0d1e30: function(arg0, arg1) {
            const ret = Error(getStringFromWasm0(arg0, arg1));
            return ret;
        },
        __wbg___wbindgen_string_get_7ce8eee7fd327545: function(arg0, arg1) {
            const obj = arg1;
            const ret = typeof(obj) === 'string' ? obj : undefined;
            var ptr1 = isLikeNone(ret) ? 0 : passStringToWasm0(ret, wasm.__wbindgen_malloc, wasm.__wbindgen_realloc);
            var len1 = WASM_VECTOR_LEN;
            getDataViewMemory0().setInt32((arg0 >>> 0) + 4 * 1, len1, true);
            getDataViewMemory0().setInt32((arg0 >>> 0) + 4 * 0, ptr1, true);
        },
        __wbg___wbindgen_throw_4c88d8bf264fd984: function(arg0, arg1) {
            throw new Error(getStringFromWasm0(arg0, arg1));
        },
        __wbg_getRandomValues_01076ebaa66264dc: function() { return handleError(function (arg0, arg1) {
            globalThis.crypto.getRandomValues(getArrayU8FromWasm0(arg0, arg1));
        }, arguments); },
        __wbg_getRandomValues_8b6f1f663e6f188d: function() { return handleError(function (arg0, arg1) {
            globalThis.crypto.getRandomValues(getArrayU8FromWasm0(arg0, arg1));
        }, arguments); },
        __wbg_length_186163212ffe79c3: function(arg0) {
            const ret = arg0.length;
            return ret;
        },
        __wbg_new_37eb45aaf5eeb820: function() {
            const ret = new Array();
            return ret;
        },
        __wbg_new_cd4348290afae586: function() {
            const ret = new Object();
            return ret;
        },
        __wbg_new_from_slice_b8daf545a41c6aa0: function(arg0, arg1) {
            const ret = new Uint8Array(getArrayU8FromWasm0(arg0, arg1));
            return ret;
        },
        __wbg_now_463ac581d2fc7ea3: function() {
            const ret = Date.now();
            return ret;
        },
        __wbg_prototypesetcall_13162965d1fe7aa3: function(arg0, arg1, arg2) {
            Uint8Array.prototype.set.call(getArrayU8FromWasm0(arg0, arg1), arg2);
        },
        __wbg_push_c9f4893fc209f768: function(arg0, arg1) {
            const ret = arg0.push(arg1);
            return ret;
        },
        __wbg_set_2793479888329cb6: function() { return handleError(function (arg0, arg1, arg2) {
            const ret = Reflect.set(arg0, arg1, arg2);
            return ret;
        }, arguments); },
        __wbindgen_generic_0000000000000001: function(arg0) {
            // Cast intrinsic for `F64 -> Externref`.
            const ret = arg0;
            return ret;
        },
        __wbindgen_generic_0000000000000002: function(arg0, arg1) {
            // Cast intrinsic for `Ref(String) -> Externref`.
            const ret = getStringFromWasm0(arg0, arg1);
            return ret;
        },
        __wbindgen_init_externref_table: function() {
            const table = wasm.__wbindgen_externrefs;
            table.set(0, undefined);
            table.set(1024, undefined);
            table.set(1025, null);
            table.set(1026, true);
            table.set(1027, false);
        },
    };
    return {
        __proto__: null,
        "./switchboard_web_bg.js": import0,
    };
}

const DeviceCoreFinalization = (typeof FinalizationRegistry === 'undefined')
    ? { register: () => {}, unregister: () => {} }
    : new FinalizationRegistry(ptr => wasm.__wbg_devicecore_free(ptr, 1));
const StoredDeviceFinalization = (typeof FinalizationRegistry === 'undefined')
    ? { register: () => {}, unregister: () => {} }
    : new FinalizationRegistry(ptr => wasm.__wbg_storeddevice_free(ptr, 1));

function addToExternrefTable0(obj) {
    const idx = wasm.__externref_table_alloc();
    wasm.__wbindgen_externrefs.set(idx, obj);
    return idx;
}

function _assertClass(instance, klass) {
    if (!(instance instanceof klass)) {
        throw new Error(`expected instance of ${klass.name}`);
    }
}

function getArrayU16FromWasm0(ptr, len) {
    ptr = ptr >>> 0;
    return getUint16ArrayMemory0().subarray(ptr / 2, ptr / 2 + len);
}

function getArrayU8FromWasm0(ptr, len) {
    ptr = ptr >>> 0;
    return getUint8ArrayMemory0().subarray(ptr / 1, ptr / 1 + len);
}

let cachedDataViewMemory0 = null;
function getDataViewMemory0() {
    if (cachedDataViewMemory0 === null || cachedDataViewMemory0.buffer.detached === true || (cachedDataViewMemory0.buffer.detached === undefined && cachedDataViewMemory0.buffer !== wasm.memory.buffer)) {
        cachedDataViewMemory0 = new DataView(wasm.memory.buffer);
    }
    return cachedDataViewMemory0;
}

function getStringFromWasm0(ptr, len) {
    ptr = ptr >>> 0;
    return decodeText(getUint8ArrayMemory0().subarray(ptr, ptr + len));
}

let cachedUint16ArrayMemory0 = null;
function getUint16ArrayMemory0() {
    if (cachedUint16ArrayMemory0 === null || cachedUint16ArrayMemory0.byteLength === 0) {
        cachedUint16ArrayMemory0 = new Uint16Array(wasm.memory.buffer);
    }
    return cachedUint16ArrayMemory0;
}

let cachedUint8ArrayMemory0 = null;
function getUint8ArrayMemory0() {
    if (cachedUint8ArrayMemory0 === null || cachedUint8ArrayMemory0.byteLength === 0) {
        cachedUint8ArrayMemory0 = new Uint8Array(wasm.memory.buffer);
    }
    return cachedUint8ArrayMemory0;
}

function handleError(f, args) {
    try {
        return f.apply(this, args);
    } catch (e) {
        const idx = addToExternrefTable0(e);
        wasm.__wbindgen_exn_store(idx);
    }
}

function isLikeNone(x) {
    return x === undefined || x === null;
}

function passArray8ToWasm0(arg, malloc) {
    const ptr = malloc(arg.length * 1, 1) >>> 0;
    getUint8ArrayMemory0().set(arg, ptr / 1);
    WASM_VECTOR_LEN = arg.length;
    return ptr;
}

function passArrayJsValueToWasm0(array, malloc) {
    const ptr = malloc(array.length * 4, 4) >>> 0;
    for (let i = 0; i < array.length; i++) {
        const add = addToExternrefTable0(array[i]);
        getDataViewMemory0().setUint32(ptr + 4 * i, add, true);
    }
    WASM_VECTOR_LEN = array.length;
    return ptr;
}

function passStringToWasm0(arg, malloc, realloc) {
    if (realloc === undefined) {
        const buf = cachedTextEncoder.encode(arg);
        const ptr = malloc(buf.length, 1) >>> 0;
        getUint8ArrayMemory0().subarray(ptr, ptr + buf.length).set(buf);
        WASM_VECTOR_LEN = buf.length;
        return ptr;
    }

    let len = arg.length;
    let ptr = malloc(len, 1) >>> 0;

    const mem = getUint8ArrayMemory0();

    let offset = 0;

    for (; offset < len; offset++) {
        const code = arg.charCodeAt(offset);
        if (code > 0x7F) break;
        mem[ptr + offset] = code;
    }
    if (offset !== len) {
        if (offset !== 0) {
            arg = arg.slice(offset);
        }
        ptr = realloc(ptr, len, len = offset + arg.length * 3, 1) >>> 0;
        const view = getUint8ArrayMemory0().subarray(ptr + offset, ptr + len);
        const ret = cachedTextEncoder.encodeInto(arg, view);

        offset += ret.written;
        ptr = realloc(ptr, len, offset, 1) >>> 0;
    }

    WASM_VECTOR_LEN = offset;
    return ptr;
}

function takeFromExternrefTable0(idx) {
    const value = wasm.__wbindgen_externrefs.get(idx);
    wasm.__externref_table_dealloc(idx);
    return value;
}

let cachedTextDecoder = new TextDecoder('utf-8', { ignoreBOM: true });
cachedTextDecoder.decode();
const MAX_SAFARI_DECODE_BYTES = 2146435072;
let numBytesDecoded = 0;
function decodeText(bytes) {
    numBytesDecoded += bytes.length;
    if (numBytesDecoded >= MAX_SAFARI_DECODE_BYTES) {
        cachedTextDecoder = new TextDecoder('utf-8', { ignoreBOM: true });
        cachedTextDecoder.decode();
        numBytesDecoded = bytes.length;
    }
    return cachedTextDecoder.decode(bytes);
}

const cachedTextEncoder = new TextEncoder();

if (!('encodeInto' in cachedTextEncoder)) {
    cachedTextEncoder.encodeInto = function (arg, view) {
        const buf = cachedTextEncoder.encode(arg);
        view.set(buf);
        return {
            read: arg.length,
            written: buf.length
        };
    };
}

let WASM_VECTOR_LEN = 0;

let wasmModule, wasmInstance, wasm;
function __wbg_finalize_init(instance, module) {
    wasmInstance = instance;
    wasm = instance.exports;
    wasmModule = module;
    cachedDataViewMemory0 = null;
    cachedUint16ArrayMemory0 = null;
    cachedUint8ArrayMemory0 = null;
    wasm.__wbindgen_start();
    return wasm;
}

async function __wbg_load(module, imports) {
    if (typeof Response === 'function' && module instanceof Response) {
        if (!module.ok) {
            throw new Error(`failed to fetch Wasm: ${module.status} ${module.statusText} fetching '${module.url}'`);
        }

        if (typeof WebAssembly.instantiateStreaming === 'function') {
            try {
                return await WebAssembly.instantiateStreaming(module, imports);
            } catch (e) {
                const validResponse = expectedResponseType(module.type);

                if (validResponse && module.headers.get('Content-Type') !== 'application/wasm') {
                    console.warn("`WebAssembly.instantiateStreaming` failed because your server does not serve Wasm with `application/wasm` MIME type. Falling back to `WebAssembly.instantiate` which is slower. Original error:\n", e);

                } else { throw e; }
            }
        }

        const bytes = await module.arrayBuffer();
        return await WebAssembly.instantiate(bytes, imports);
    } else {
        const instance = await WebAssembly.instantiate(module, imports);

        if (instance instanceof WebAssembly.Instance) {
            return { instance, module };
        } else {
            return instance;
        }
    }

    function expectedResponseType(type) {
        switch (type) {
            case 'basic': case 'cors': case 'default': return true;
        }
        return false;
    }
}

function initSync(module) {
    if (wasm !== undefined) return wasm;


    if (module !== undefined) {
        if (Object.getPrototypeOf(module) === Object.prototype) {
            ({module} = module)
        } else {
            console.warn('using deprecated parameters for `initSync()`; pass a single object instead')
        }
    }

    const imports = __wbg_get_imports();
    if (!(module instanceof WebAssembly.Module)) {
        module = new WebAssembly.Module(module);
    }
    const instance = new WebAssembly.Instance(module, imports);
    return __wbg_finalize_init(instance, module);
}

let __wbg_init_promise;
async function __wbg_init(module_or_path) {
    if (wasm !== undefined) return wasm;
    if (__wbg_init_promise === undefined) {
        __wbg_init_promise = __wbg_init_once(module_or_path);
        __wbg_init_promise.catch(() => { __wbg_init_promise = undefined; });
    }
    return __wbg_init_promise;
}

async function __wbg_init_once(module_or_path) {

    if (module_or_path !== undefined) {
        if (Object.getPrototypeOf(module_or_path) === Object.prototype) {
            ({module_or_path} = module_or_path)
        } else {
            console.warn('using deprecated parameters for the initialization function; pass a single object instead')
        }
    }

    if (module_or_path === undefined) {
        module_or_path = new URL('switchboard_web_bg.wasm', import.meta.url);
    }
    const imports = __wbg_get_imports();

    if (typeof module_or_path === 'string' || (typeof Request === 'function' && module_or_path instanceof Request) || (typeof URL === 'function' && module_or_path instanceof URL)) {
        module_or_path = fetch(module_or_path);
    }

    const { instance, module } = await __wbg_load(await module_or_path, imports);

    return __wbg_finalize_init(instance, module);
}

export { initSync, __wbg_init as default };
