/** The page of the web chat. `client/` is the package of the web client. */
import { startActivity, watchActivity } from "./activity.js";
import { startBlocking, watchBlock } from "./blocking.js";
import { Messenger } from "./client/index.js";
import { selectConversation, startConversationList } from "./conversation_list.js";
import { startDevices, watchKey } from "./devices.js";
import { Log, PAGE_SIZE } from "./log.js";
import { startNotifications } from "./notifications.js";
import { find, showError, showNotice } from "./page.js";

const compiling = WebAssembly.compileStreaming(fetch("client/switchboard_web_bg.wasm"));
const parameters = new URLSearchParams(location.search);

/** @type {Messenger} */
let messenger;
/** The name with which the user has started: `bob` or `bob/2`. */
let ownName = "";
/** The user of the open conversation; empty if there is none. */
let recipient = "";
const log = new Log(find("log"), {
  loadPage: (user, before) => messenger.history(user, { before, count: PAGE_SIZE }),
  markShown: (user, ids) => messenger.markShown(user, ids),
  retry: (id) => messenger.retry(id).catch(showError),
  cancel: (id) => messenger.cancel(id).catch(showError),
});

/**
 * Splits `bob/2` into the user and the number of the device. Without a number, the gateway chooses
 * one.
 */
function chooseDevice(name) {
  const [, user, device] = /^(.*)\/(\d+)$/s.exec(name) ?? [];
  if (user) return { user, device: Number(device) };
  // Release 0.2 has chosen the number in the browser.
  return { user: name, device: Number(localStorage.getItem(`device of ${name}`)) };
}

async function load(url) {
  const response = await fetch(url);
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

/** Keeps the address in line with the page, so that a reload shows the same. */
function updateAddress() {
  const query = new URLSearchParams({ as: ownName });
  if (recipient) query.set("to", recipient);
  history.replaceState(null, "", `?${query}`);
  document.title = recipient ? `${recipient} – Switchboard` : "Switchboard";
}

const waitingNotice = (user) => `${user} has no device that encrypts yet. Your messages wait on this device.`;

// Log in

/** @type {string | undefined} */
let token = sessionStorage.getItem("token") ?? undefined;

async function start(name) {
  const [{ push_key: pushKey }, { user, device }, module] = await Promise.all([
    load("config.json"),
    chooseDevice(name),
    compiling,
  ]);
  messenger = await Messenger.open({
    user,
    device,
    gateways: [new URL("gateway", location.href).href.replace(/^http/, "ws")],
    module,
    token: token && (() => token),
  });
  startActivity(messenger).catch(showError);
  startDevices(messenger).catch(showError);
  startNotifications(messenger, pushKey).catch(showError);
  startConversationList(messenger, switchTo);
  startBlocking(messenger);
  subscribe();
  ownName = name;
  find("own-name").textContent = name;
  find("open-safety").before(document.querySelector("label[for=recipient]"), find("recipient"));
  find("recipient").placeholder = "Name";
  find("login").hidden = true;
  find("app").hidden = false;
  const { connection } = await messenger.status();
  // Another tab may have the device, so that reloading this one is not enough.
  if (connection.stopped && !connection.tokenRefused) await messenger.reconnect();
  else showConnection(connection);
}

let isStarting = false;

find("login").addEventListener("submit", async (event) => {
  event.preventDefault();
  const name = find("name").value.trim();
  if (!name || isStarting) return;
  isStarting = true;
  if (find("token").value) {
    token = find("token").value.trim();
    sessionStorage.setItem("token", token);
  }
  const problem = find("login-problem");
  problem.textContent = "";
  try {
    await start(name);
    await open(find("recipient").value.trim());
  } catch (error) {
    // If the gateway has refused the login, the page shows why.
    problem.textContent ||= `Cannot start: ${error.message}`;
  }
  isStarting = false;
});

/** Many missing messages may arrive within this time, and the conversation is loaded once. */
const RELOAD_PAUSE_MS = 200;
let reloadTimer;

/** Loads the conversation with `user` again if it is open, because its marks have changed. */
function reloadSoon(user) {
  if (user !== recipient) return;
  clearTimeout(reloadTimer);
  const reload = () => user === recipient && log.open(user).catch(showError);
  reloadTimer = setTimeout(reload, RELOAD_PAUSE_MS);
}

function subscribe() {
  messenger.on("message", (message) => {
    if (message.conversation === recipient) log.add(message);
  });
  messenger.on("state", ({ id, state }) => {
    log.setState(id, state);
    if (find("notice").textContent === waitingNotice(recipient)) showNotice("");
  });
  messenger.on("notSent", ({ id, reason }) => {
    log.setState(id, "failed", reason);
    showNotice(`Not delivered: ${reason}`);
  });
  messenger.on("gapOpened", ({ conversation }) => reloadSoon(conversation));
  messenger.on("gapFilled", ({ conversation }) => reloadSoon(conversation));
  messenger.on("keyChanged", ({ user }) => reloadSoon(user));
  messenger.on("catchingUp", ({ reason }) => showNotice(`Looking for missed messages: ${reason}.`));
  messenger.on("connection", showConnection);
  messenger.on("waitingForKeys", ({ user }) => {
    if (user === recipient) showNotice(waitingNotice(user));
  });
  messenger.on("devicesAdded", ({ user, devices }) =>
    showNotice(`New device of ${user}: ${devices.join(", ")}`),
  );
  messenger.on("invalidKeys", ({ user, reason }) =>
    showNotice(`The keys of ${user} are not valid: ${reason}`),
  );
  messenger.on("forged", ({ user }) => showNotice(`A forged message from ${user} was ignored.`));
  messenger.on("unreadable", ({ user, reason }) =>
    showNotice(`A message from ${user} cannot be read: ${reason}`),
  );
  messenger.on("wrongClock", () =>
    showNotice("The clock of this device is wrong. Set it, or your messages show wrong times."),
  );
  messenger.on("updateNeeded", () =>
    showNotice("Reload this page to read a message of a newer release."),
  );
  messenger.on("history", async ({ messages, total }) => {
    showNotice(messages < total ? `Earlier messages: ${messages} of ${total}` : "");
    if (recipient) await log.open(recipient);
  });
  messenger.on("storageRecovered", () => showNotice(""));
  messenger.on("storageFailed", ({ reason }) =>
    showNotice(`This browser cannot store messages: ${reason}`),
  );
}

function showConnection(state) {
  find("connection").textContent = state.online ? "online" : "offline";
  find("connection").title = state.reason ?? "";
  find("offline-notice").hidden = state.online || state.stopped || state.reason === "connecting";
  if (state.online || !state.stopped) return;
  if (state.tokenRefused) {
    // The gateway wants a login token.
    messenger.close();
    find("app").hidden = true;
    find("login").hidden = find("token-field").hidden = false;
    find("name").value ||= ownName;
    find("login-problem").textContent = state.reason;
    find("token").focus();
  } else {
    showNotice(`Disconnected (${state.reason}). Reload this page to connect again.`);
  }
}

// Conversations

/** The texts that were not sent when the user left a conversation, by recipient. */
const drafts = new Map();

/** Leaves the open conversation for another one. A draft stays with its conversation. */
function switchTo(user, found) {
  drafts.set(recipient, find("message").value);
  find("message").value = drafts.get(user) ?? "";
  find("recipient").value = user;
  open(user, found).catch(showError);
}

find("new-conversation").addEventListener("click", () => switchTo(""));

/** Opens the conversation with a user, at its end or at a message. */
async function open(user, found) {
  recipient = user;
  drafts.delete(user);
  // An empty field may just be being filled.
  if (user) find("recipient").value = user;
  selectConversation(user);
  showNotice("");
  updateAddress();
  watchActivity(user);
  watchKey(user);
  watchBlock(user);
  find(found ? "log" : user ? "message" : "recipient").focus();
  await log.open(user, found);
}

async function openTypedRecipient() {
  const user = find("recipient").value.trim();
  if (user !== recipient) await open(user);
}

// Only after the login, when the field has moved into this form.
find("recipient-form").addEventListener("change", openTypedRecipient);
find("recipient-form").addEventListener("submit", (event) => {
  event.preventDefault();
  void openTypedRecipient();
});

// Write

find("composer").addEventListener("submit", async (event) => {
  event.preventDefault();
  const field = find("message");
  const text = field.value;
  await openTypedRecipient();
  if (!recipient) return find("recipient").focus();
  if (!text.trim()) return;
  field.value = "";
  try {
    await messenger.send(recipient, text);
  } catch (error) {
    field.value = text + field.value;
    showNotice(`Not stored: ${error.message}`);
  }
});

find("message").addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  find("composer").requestSubmit();
});

// `?as=alice&to=bob` opens a conversation at once.
if (parameters.get("as")) {
  find("name").value = parameters.get("as");
  find("recipient").value = parameters.get("to") ?? "";
  find("login").requestSubmit();
} else {
  find("name").focus();
}
