/** The methods that an application calls, on all platforms. */
import type { CoreChanges, CoreQueries, CoreReads } from "./api.js";
import type { DeviceCalls, Promised, QueueSource, StepName } from "./device_calls.js";
import { MessengerError, TransferError, toMessengerError } from "./errors.js";
import {
  checkBlob,
  download,
  downloadBlob,
  type FileOptions,
  nameOf,
  openContent,
  passiveType,
  type QueueOptions,
  sendFile,
  type Transfer,
  type TransferOptions,
} from "./files.js";
import type { Listeners } from "./listeners.js";
import init from "./switchboard_web.js";
import type {
  AccessList,
  AccessPolicy,
  Activity,
  Attachment,
  Conversation,
  ConversationSettings,
  DeviceName,
  Listener,
  Message,
  MessageDetails,
  MessengerEvents,
  MessengerOptions,
  Page,
  QueuedFile,
  RecoveryStatus,
  ReportSummary,
  Status,
  Upload,
} from "./types.js";
import { WATCHED_USERS_MAX } from "./watched_users.js";

/** The limit of the gateway. */
const PUSH_TOKEN_BYTES_MAX = 4_096;
/** How often a long call asks whether its work has ended. */
const CHECK_INTERVAL_MS = 50;

/** Passes calls to a device, which may run in another tab. */
export interface DeviceHost {
  call(name: keyof DeviceCalls, args: unknown[]): Promise<unknown>;
  close(): Promise<void>;
  wipe(): Promise<void>;
}

let loadedModule: Promise<unknown> | undefined;

/** Loads the WebAssembly module once. A second instance would replace the memory of the first. */
export async function loadModule(
  source: () => MessengerOptions["module"] | Promise<BufferSource>,
): Promise<void> {
  if (!loadedModule) {
    const module = source();
    loadedModule = module === undefined ? init() : init({ module_or_path: module });
    loadedModule.catch(() => (loadedModule = undefined));
  }
  await loadedModule;
}

export function checkOptions({ user, device = 1, gateways }: MessengerOptions): void {
  checkUser(user);
  if (device !== 0) checkDevice(device);
  if (!Array.isArray(gateways) || gateways.length === 0) {
    throw new MessengerError("invalid", "no gateway configured: add one to `gateways`");
  }
}

function checkDevice(device: number): void {
  if (!Number.isInteger(device) || device < 1 || device > 65_535) {
    throw new RangeError(`invalid device ${device}: use a number from 1 to 65535`);
  }
}

function checkTimer(seconds: number): void {
  if (seconds !== seconds >>> 0) throw new MessengerError("invalid", "invalid timer: use whole seconds");
}

function checkUser(user: string): void {
  // The text of an id that is not UTF-8, as events and messages have it.
  const isHex = /^\uFFFD([0-9a-f]{2})*$/i.test(user);
  const bytes = isHex ? (user.length - 1) / 2 : new TextEncoder().encode(user).length;
  if (bytes < 1 || bytes > 64) throw new RangeError(`the user id has ${bytes} bytes: use 1 to 64`);
}

/** The reactive arrays and objects of frameworks cannot be passed to another tab. */
function withoutProxies(value: unknown): unknown {
  if (Array.isArray(value)) return Array.from(value, withoutProxies);
  const isObject = typeof value === "object" && !(value instanceof Uint8Array);
  return isObject ? JSON.parse(JSON.stringify(value)) : value;
}

/** Creates an id whose order is the order of time (UUIDv7). */
export function newMessageId(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  new DataView(bytes.buffer).setBigUint64(
    0,
    (BigInt(Date.now()) << 16n) | 0x7000n | BigInt(bytes[7] ?? 0),
  );
  bytes[8] = 0x80 | ((bytes[8] ?? 0) & 0x3f);
  const digits = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  return digits.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

/** The compiler names each call of the core that has no method. These have other signatures. */
type OwnSignatures = "sendData" | "sendWithDetails" | "link" | "history" | "sendCustom";
type CoreMethods = Promised<Omit<CoreChanges & CoreQueries & CoreReads, OwnSignatures>>;

export class BaseMessenger implements CoreMethods {
  readonly user: string;
  /** As in the options. If it is 0, ask `deviceNumber`. */
  readonly device: number;
  readonly #listeners: Listeners;
  readonly #host: DeviceHost;
  readonly #tabId = newMessageId();
  #lastQueued: Promise<void> | undefined;

  protected constructor(options: MessengerOptions, listeners: Listeners, host: DeviceHost) {
    this.user = options.user;
    this.device = options.device ?? 1;
    this.#listeners = listeners;
    this.#host = host;
  }

  /** Calls `listener` for each event of a type. Returns a function that removes it. */
  on<Type extends keyof MessengerEvents>(type: Type, listener: Listener<Type>): () => void {
    return this.#listeners.add(type, listener);
  }

  /** The connection, and the code that links this device if it is new. */
  status(): Promise<Status> {
    return this.#call("status");
  }

  /**
   * Writes a message. Resolves with its id when it is stored on this device. It is sent as soon as
   * possible, also after a restart. A text can have `details`, for example to make it a reply.
   */
  async send(to: string, body: string | Uint8Array, { details }: { details?: MessageDetails } = {}): Promise<string> {
    checkUser(to);
    if (typeof body !== "string" && !(body instanceof Uint8Array)) {
      throw new MessengerError("invalid", "invalid body: use a string or a Uint8Array");
    }
    if (typeof body !== "string") {
      if (details) throw new MessengerError("invalid", "invalid details: only a text can have them");
      return this.#change("sendData", to, body);
    }
    if (details === undefined || details === null) return this.#change("send", to, body);
    return this.#change("sendWithDetails", to, body, details);
  }

  /**
   * Sends content of the application. Clients that do not know the kind show `fallback`. Content
   * that is not `stored` is the event `transient` on the devices that get it within a minute.
   */
  sendCustom(
    to: string,
    kind: string,
    data: Uint8Array,
    { fallback = "", unread = true, wakes = true, stored = true } = {},
  ): Promise<string> {
    return this.#change("sendCustom", to, kind, data, fallback, unread, wakes, stored);
  }

  /** Reacts to a message of `author`. An empty `emoji` takes the reaction back. */
  react(author: string, id: string, emoji: string): Promise<string> {
    return this.#change("react", author, id, emoji);
  }

  /** Replaces the text or the caption of a message of this user. */
  edit(id: string, text: string): Promise<string> {
    return this.#change("edit", id, text);
  }

  /** Replaces a message of this user with a placeholder, for both users. */
  deleteForEveryone(id: string): Promise<string> {
    return this.#change("deleteForEveryone", id);
  }

  /** Deletes a message of `author` on all devices of this user. */
  deleteForMe(author: string, id: string): Promise<void> {
    return this.#change("deleteForMe", author, id);
  }

  /** Like `deleteForMe`, for all messages that this device has with `user`, and queued files. */
  async deleteConversation(user: string): Promise<void> {
    for (const { id, to } of await this.queuedFiles()) if (to === user) await this.cancelFile(id);
    return this.#change("deleteConversation", user);
  }

  /** Lets new messages of both users disappear this long after they were sent or shown; 0: never. */
  async setTimer(user: string, seconds: number): Promise<string> {
    checkTimer(seconds);
    return this.#change("setTimer", user, seconds);
  }

  /** Mutes a conversation on all devices of this user, or ends that. */
  setMuted(user: string, muted: boolean): Promise<void> {
    return this.#change("setMuted", user, muted);
  }

  /** The event `settingsChanged` says when to ask again. */
  conversationSettings(user: string): Promise<ConversationSettings> {
    return this.#read("conversationSettings", user);
  }

  /** A message of `author`, for example one that a reply names. */
  message(author: string, id: string): Promise<Message | undefined> {
    return this.#read("message", author, id);
  }

  /**
   * Uploads a file of up to 2 GiB, and then writes its message. Resolves with the id of that. After
   * a restart, a call with the same recipient, name and content resumes the upload.
   */
  async sendFile(to: string, blob: Blob, options: FileOptions = {}): Promise<string> {
    return sendFile(this.#host, newMessageId(), to, blob, await this.#completeOptions(to, options));
  }

  /**
   * Like `send`, for a file of up to 2 GiB. Resolves with the id of its message when it is stored on
   * this device. It is sent as soon as possible, also after a restart.
   */
  async queueFile(to: string, blob: Blob, options: QueueOptions = {}): Promise<string> {
    checkBlob(blob);
    return this.#queue(to, blob, { ...options, name: nameOf(blob, options) });
  }

  /**
   * Like `queueFile`, for a copy of the attachment of a message, with its caption. It need not be
   * downloaded: the device reads it from the server when its turn comes.
   */
  async forwardFile(to: string, file: Attachment): Promise<string> {
    if (!file?.reference) throw new MessengerError("invalid", "invalid file: use the `file` of a message");
    const { reference, bytes, mediaType, ...fields } = file;
    const options = { ...fields, details: { forwarded: {} }, asFile: true };
    return this.#queue(to, { reference, size: bytes, type: mediaType }, options);
  }

  /** Whether a picture or a video cannot be cleaned. If so, tell the user before sending it. */
  async mayRevealLocation(blob: Blob, { name }: QueueOptions = {}): Promise<boolean> {
    checkBlob(blob);
    const content = await openContent(blob, { name }).catch(() => undefined);
    return content?.isUnsupported ?? true;
  }

  /** Fixes the timer of a file, however long that waits. */
  async #completeOptions(to: string, options: FileOptions): Promise<FileOptions> {
    const timerSeconds = options.timerSeconds ?? (await this.conversationSettings(to)).timerSeconds;
    checkTimer(timerSeconds);
    return { ...options, timerSeconds, details: withoutProxies(options.details) as MessageDetails | undefined };
  }

  async #queue(to: string, source: QueueSource, options: QueueOptions): Promise<string> {
    checkUser(to);
    // Files keep the order of the calls, although the reads of their timers may not.
    const completed = Promise.all([this.#completeOptions(to, options), this.#lastQueued]);
    this.#lastQueued = completed.then(() => undefined, () => undefined);
    const [fields] = await completed;
    const id = (await this.#host.call("queueFile", [newMessageId(), to, source, fields])) as string;
    // One long call would make this tab replace the one that runs the device.
    while ((await this.queuedFiles()).some((it) => it.id === id && it.copy === "storing"))
      await new Promise((resolve) => setTimeout(resolve, CHECK_INTERVAL_MS));
    return id;
  }

  /** The files that wait on this device, oldest first. See the event `queuedFilesChanged`. */
  queuedFiles(): Promise<QueuedFile[]> {
    return this.#call("queuedFiles");
  }

  /** Sends a queued file again that has failed. */
  retryFile(id: string): Promise<void> {
    return this.#call("retryFile", id);
  }

  /** Removes a file from the queue. Does nothing if its message is written already. */
  cancelFile(id: string): Promise<void> {
    return this.#call("cancelFile", id);
  }

  /** The files that are being uploaded, or whose upload was interrupted. */
  uploads(): Promise<Upload[]> {
    return this.#ask("uploads");
  }

  /** Gives up on an upload, and frees its quota. */
  cancelUpload(id: string): Promise<void> {
    return this.#change("cancelUpload", id);
  }

  /**
   * Yields the authentic bytes of an attachment from `offset` on. It waits for a connection. Without
   * an offset, it checks the file's digest before the last bytes.
   */
  readFile(
    file: Attachment,
    options: TransferOptions & { offset?: number } = {},
  ): AsyncGenerator<Uint8Array<ArrayBuffer>> {
    return download(this.#transfer, file, options.offset ?? 0, options);
  }

  /** A whole attachment. Only pictures, audio and video keep their type, so no HTML or SVG can run. */
  async downloadFile(file: Attachment, options: TransferOptions = {}): Promise<Blob> {
    return downloadBlob(this.#transfer, file, passiveType(file?.mediaType), options);
  }

  readonly #transfer: Transfer = ({ reference, bytes }, ...args) =>
    this.#call("transfer", { reference, bytes }, ...args);

  /**
   * Turns recovery on, or brings the backup up to date. Resolves with the recovery key when the
   * server has the backup. With `newKey`, the previous key no longer opens it. Without, the call
   * fails rather than replace a backup whose key this device has never had.
   */
  async backUp({ newKey = false } = {}): Promise<string> {
    const key = await this.#recover("backUp", newKey);
    if (!key) throw new TransferError("recovery", "another device has turned recovery off");
    return key;
  }

  /** Turns recovery off on all devices of the user, and deletes the backup. */
  async deleteBackup(): Promise<void> {
    await this.#recover("deleteBackup");
  }

  /** Joins the account without another device. Resolves when this one has the history. */
  async restore(recoveryKey: string): Promise<void> {
    await this.#recover("restore", recoveryKey);
  }

  /**
   * Whether this device is new, and its user has a backup. Then ask for the recovery key before
   * `resetAccount`. The event `recoveryChanged` says when to ask again.
   */
  hasBackupToRestore(): Promise<boolean> {
    return this.#ask("hasBackupToRestore");
  }

  /** Whether this device is new, and the account has a device that could link it. */
  canBeLinked(): Promise<boolean> {
    return this.#ask("canBeLinked");
  }

  /** Whether `backUp` has failed because the user has a backup with an unknown key. */
  hasOtherBackup(): Promise<boolean> {
    return this.#ask("hasOtherBackup");
  }

  /** The event `recoveryChanged` says when to ask again. */
  recoveryStatus(): Promise<RecoveryStatus> {
    return this.#ask("recoveryStatus");
  }

  async #recover(step: StepName, argument?: unknown): Promise<string | undefined> {
    await this.#call("step", step, argument, newMessageId());
    for (;;) {
      const { busy, failure, key } = await this.recoveryStatus();
      // A backup that only waits for the server goes on.
      if (failure && !(busy && key)) throw new TransferError("recovery", failure);
      if (!busy) return key;
      await new Promise((resolve) => setTimeout(resolve, CHECK_INTERVAL_MS));
    }
  }

  /** Sends a failed message again. Does nothing for any other message. */
  retry(id: string): Promise<void> {
    return this.#change("retry", id);
  }

  /** Makes a waiting message fail, unless it has left this device. The event `notSent` reports it. */
  cancel(id: string): Promise<void> {
    return this.#change("cancel", id);
  }

  /**
   * These messages of a user were shown whole, in a window that is in use. Their sender sees them as
   * read, and their timers start on all devices of this user.
   */
  async markShown(from: string, ids: string[]): Promise<void> {
    checkUser(from);
    return this.#change("markShown", from, ids);
  }

  /**
   * The user has passed these messages without seeing them. Their sender is not told. A message that
   * disappears stays unread.
   */
  async markSkipped(from: string, ids: string[]): Promise<void> {
    checkUser(from);
    return this.#change("markSkipped", from, ids);
  }

  /** Sets whether senders learn that this user has read their messages, on all devices. */
  setReadReceipts(enabled: boolean): Promise<void> {
    return this.#change("setReadReceipts", enabled);
  }

  /** On by default. The event `settingsChanged` says when to ask again. */
  sendsReadReceipts(): Promise<boolean> {
    return this.#ask("sendsReadReceipts");
  }

  /** The newest messages of a conversation, or those before an earlier page. */
  async history(
    user: string,
    { before, count = 50 }: { before?: number | undefined; count?: number } = {},
  ): Promise<Page> {
    const page = await this.#read("history", user, before, count);
    for (const marks of ["gaps", "keyChanges"] as const) if (!page[marks]?.length) delete page[marks];
    return Object.assign({ before: undefined } as object, page);
  }

  /** All conversations, the one with the newest message first. */
  conversations(): Promise<Conversation[]> {
    return this.#read("conversations");
  }

  /** Like `search`, for the names of the users in `conversations`. */
  searchContacts(text: string): Promise<string[]> {
    return this.#read("searchContacts", text);
  }

  /**
   * The newest messages that contain a text, also in the name of their file, newest first. Letter
   * case and accents do not matter.
   */
  search(text: string, count = 50): Promise<Message[]> {
    return this.#read("search", text, count);
  }

  /**
   * Call it at every key press, and with `false` when the text is removed. Typing ends by itself
   * after 6 s, and with the next message. It needs an earlier message between the two users.
   */
  async setTyping(to: string, typing = true): Promise<void> {
    checkUser(to);
    return this.#change("setTyping", to, typing);
  }

  /**
   * Two users see each other's presence if both allow it and each has written to the other. This
   * device stores the choice. Default: not allowed.
   */
  allowPresence(allowed: boolean): Promise<void> {
    return this.#change("allowPresence", allowed);
  }

  isPresenceAllowed(): Promise<boolean> {
    return this.#ask("isPresenceAllowed");
  }

  /** Asks for `presence` events of up to 16 users. They replace those of the previous call. */
  async watchPresence(users: string[]): Promise<void> {
    users.forEach(checkUser);
    if (users.length > WATCHED_USERS_MAX) {
      const message = `too many watched users (${users.length}): use up to ${WATCHED_USERS_MAX}`;
      throw new MessengerError("invalid", message);
    }
    return this.#call("watchPresence", this.#tabId, users);
  }

  /** Whether a user is typing or present now. */
  activity(user: string): Promise<Activity> {
    return this.#call("activity", user);
  }

  /**
   * The number that two users compare, to make sure that nobody reads their messages. A connected
   * or starting device first asks for the present key of the user.
   */
  safetyNumber(user: string): Promise<string | undefined> {
    return this.#call("safetyNumber", user);
  }

  /** False if the last `safetyNumber` got no answer, so that it may be that of a replaced key. */
  hasCurrentKey(user: string): Promise<boolean> {
    return this.#ask("hasCurrentKey", user);
  }

  /** Names a linked device of this user, with up to 64 bytes. An empty name removes the name. */
  async setDeviceName(device: number, name: string): Promise<void> {
    checkDevice(device);
    return this.#change("setDeviceName", device, name);
  }

  /** The event `settingsChanged` says when to ask again. */
  deviceNames(): Promise<DeviceName[]> {
    return this.#ask("deviceNames");
  }

  /** The known devices of a user. */
  devices(user: string): Promise<number[]> {
    return this.#ask("devices", user);
  }

  /** The devices of this user that have logged in, but do not belong to the account. */
  unlinkedDevices(): Promise<number[]> {
    return this.#call("unlinkedDevices");
  }

  /** The number of this device; 0 until the gateway has given it one. */
  deviceNumber(): Promise<number> {
    return this.#ask("deviceNumber");
  }

  /** Whether this device belongs to the account of its user. */
  isLinked(): Promise<boolean> {
    return this.#ask("isLinked");
  }

  /** Adds a new device of this user. `code` is the text of its event `notLinked`. */
  async link(code: string): Promise<void> {
    await this.#change("link", code);
  }

  /** Removes another device of this user. */
  async removeDevice(device: number): Promise<void> {
    checkDevice(device);
    return this.#change("removeDevice", device);
  }

  /**
   * Whether the key of a user has changed, and `confirmKey` was not called since. The event
   * `keyChanged` comes only once, so ask when you open a conversation.
   */
  hasChangedKey(user: string): Promise<boolean> {
    return this.#ask("hasChangedKey", user);
  }

  /**
   * The person who uses this device has seen that the key of a user has changed. Only then, the new
   * devices of the user get earlier messages that are not delivered, or that they have requested.
   */
  confirmKey(user: string): Promise<void> {
    return this.#change("confirmKey", user);
  }

  /** Gives the user a new key and removes all other devices. For users who have lost them. */
  resetAccount(): Promise<void> {
    return this.#change("resetAccount");
  }

  /** Nothing of `user` arrives any more, on any device. The user is not told. */
  async block(user: string): Promise<void> {
    checkUser(user);
    return this.#change("block", user);
  }

  /** Ends a block. What the user has written before does not arrive. */
  async unblock(user: string): Promise<void> {
    checkUser(user);
    return this.#change("unblock", user);
  }

  /** Lets a user write under the policy `allowedOnly`. */
  async allow(user: string): Promise<void> {
    checkUser(user);
    return this.#change("allow", user);
  }

  /** Takes back `allow`. */
  async disallow(user: string): Promise<void> {
    checkUser(user);
    return this.#change("disallow", user);
  }

  /** Sets who may write to this user. */
  setAccessPolicy(policy: AccessPolicy): Promise<void> {
    return this.#change("setAccessPolicy", policy);
  }

  /** Who may write to this user. The event `accessChanged` says when to ask again. */
  accessList(): Promise<AccessList> {
    return this.#ask("accessList");
  }

  /**
   * Discloses messages of `user` to the back end; without `ids`, the latest 20. The report stays on
   * this device until the event `reported`. `reason` has up to 2,048 bytes.
   */
  async report(user: string, ids?: string[], reason = ""): Promise<ReportSummary> {
    checkUser(user);
    return this.#change("report", user, ids, reason);
  }

  /** The number of reports that the server does not have yet. */
  unsentReports(): Promise<number> {
    return this.#ask("unsentReports");
  }

  /** Connects now, also after the connection was stopped. */
  reconnect(): Promise<void> {
    return this.#call("reconnect");
  }

  /**
   * Asks for wake-ups while this device is not connected. In a browser, pass the JSON of a
   * `PushSubscription`. An empty token ends the wake-ups. The device stores the token, and logs in
   * again if it has changed.
   */
  async setPushToken(token: string): Promise<void> {
    if (
      typeof token !== "string" ||
      new TextEncoder().encode(token).length > PUSH_TOKEN_BYTES_MAX
    ) {
      const message = `invalid push token: use a string of up to ${PUSH_TOKEN_BYTES_MAX} bytes`;
      throw new MessengerError("invalid", message);
    }
    return this.#call("setPushToken", token);
  }

  /** Ends the use in this tab or process. Messages that were not sent stay in the database. */
  close(): Promise<void> {
    return this.#host.close();
  }

  /**
   * Closes the device in all tabs, and deletes its keys and messages. For a user who signs out.
   * Messages that were not sent are lost. The device stays in the user's list until another device
   * removes it.
   */
  wipe(): Promise<void> {
    return this.#host.wipe().catch((error) => Promise.reject(toMessengerError(error)));
  }

  #change<Name extends keyof CoreChanges>(name: Name, ...args: Parameters<CoreChanges[Name]>) {
    return this.#call("change", name, args, newMessageId()) as Promise<ReturnType<CoreChanges[Name]>>;
  }

  #ask<Name extends keyof CoreQueries>(name: Name, ...args: Parameters<CoreQueries[Name]>) {
    return this.#call("ask", name, args) as Promise<ReturnType<CoreQueries[Name]>>;
  }

  #read<Name extends keyof CoreReads>(name: Name, ...args: Parameters<CoreReads[Name]>) {
    return this.#call("read", name, args) as Promise<ReturnType<CoreReads[Name]>>;
  }

  #call<Name extends keyof DeviceCalls>(
    name: Name,
    ...args: Parameters<DeviceCalls[Name]>
  ): Promise<ReturnType<DeviceCalls[Name]>> {
    return this.#host.call(name, args.map(withoutProxies)) as Promise<ReturnType<DeviceCalls[Name]>>;
  }
}
