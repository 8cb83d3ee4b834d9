/** The login of the web chat, which starts all other parts. `client/` is the web client. */
/** @import { ConnectionState } from "./client/index.js" */
import { startDevices } from "./account/devices.js";
import { startRecovery } from "./account/recovery.js";
import { LAST_NAME, startSettings } from "./account/settings.js";
import { Messenger } from "./client/index.js";
import { Composer } from "./composer/composer.js";
import { startBlocking } from "./conversation/blocking.js";
import { Forwarding } from "./conversation/forwarding.js";
import { startHeader } from "./conversation/header.js";
import { startMessages } from "./conversation/messages.js";
import { startOptions } from "./conversation/options.js";
import { startSafetyNumber } from "./conversation/safety_number.js";
import { startSimilarNameHint } from "./conversation/similar_name.js";
import { startConversationList } from "./conversation_list.js";
import { FileCache } from "./files/file_cache.js";
import { Uploads } from "./files/uploads.js";
import { keepPageOffline } from "./installation.js";
import { startNavigation } from "./navigation.js";
import { startNotices } from "./notices.js";
import { startNotifications } from "./notifications.js";
import { find, onSubmit, reasonOf, showError, showNotice } from "./page.js";
import { Session } from "./session.js";

const compiling = WebAssembly.compileStreaming(fetch("client/switchboard_web_bg.wasm"));
const nameField = find("name", "input");
let isStarting = false;
/** @type {Session | undefined} */
let session;

/**
 * Splits `bob/2` into the user and the device. Without a number, the gateway chooses one.
 * @param {string} name
 */
function chooseDevice(name) {
  const [, user, device] = /^(.*)\/(\d+)$/s.exec(name) ?? [];
  if (user) return { user, device: Number(device) };
  // Release 0.2 has chosen the number in the browser.
  return { user: name, device: Number(localStorage.getItem(`device of ${name}`)) };
}

/** @returns {Promise<{push_key: string | null, page_version: string}>} */
async function loadConfig() {
  const response = await fetch("config.json");
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

/** @param {string} name */
async function start(name) {
  const [config, module] = await Promise.all([loadConfig(), compiling]);
  const token = sessionStorage.getItem("token");
  const messenger = await Messenger.open({
    ...chooseDevice(name),
    gateways: [new URL("gateway", location.href).href.replace(/^http/, "ws")],
    module,
    token: token ? () => token : undefined,
  });
  session = new Session(messenger, name);
  find("login").hidden = true;
  find("app").hidden = false;
  const files = new FileCache(session);
  const uploads = new Uploads(session, files);
  const composer = new Composer(session, uploads);
  startNotices(session);
  startMessages(session, composer, files, new Forwarding(session, files, uploads));
  startOptions(session);
  startRecovery(session);
  startHeader(session);
  startSafetyNumber(session);
  startSimilarNameHint(session);
  startBlocking(session);
  startConversationList(session);
  startSettings(session).catch(showError);
  startDevices(session).catch(showError);
  startNotifications(session, config.push_key).catch(showError);
  startNavigation(session);
  messenger.on("connection", showConnection);
  const { connection } = await messenger.status();
  // Another tab may have the device, so that reloading this one is not enough.
  if (!connection.online && connection.stopped && (token || !connection.tokenRefused))
    await messenger.reconnect();
  else showConnection(connection);
  keepPageOffline(config).catch((error) => console.warn("no copy for offline use:", error));
}

/** @param {ConnectionState} state */
function showConnection(state) {
  find("connection").textContent = state.online ? "online" : "offline";
  find("connection").title = state.online ? "" : state.reason;
  find("offline-notice").hidden = state.online || state.stopped || state.reason === "connecting";
  if (state.online) return;
  // This page has only the token that was pasted, so another attempt would not help.
  if (state.tokenRefused) {
    void session?.messenger.close();
    find("app").hidden = true;
    find("login").hidden = find("token-field").hidden = false;
    find("login-problem").textContent = state.reason;
    find("token").focus();
  } else if (state.stopped) {
    showNotice(`Disconnected (${state.reason}). Reload this page to connect again.`);
  }
}

onSubmit("login-form", async () => {
  const name = nameField.value.trim();
  if (!name || isStarting) return;
  const token = find("token", "input").value.trim();
  if (token) sessionStorage.setItem("token", token);
  // The parts of the page start only once.
  if (session)
    return location.replace(`?${new URLSearchParams({ as: name, to: session.recipient })}`);
  const problem = find("login-problem");
  problem.textContent = "";
  isStarting = true;
  await start(name).catch((error) => {
    // If the gateway has refused the login, the page already shows why.
    problem.textContent ||= `Cannot start: ${reasonOf(error)}`;
  });
  isStarting = false;
});

const parameters = new URLSearchParams(location.search);
// The installed app opens `?resume`.
const knownName = parameters.has("resume") ? localStorage.getItem(LAST_NAME) : parameters.get("as");
if (knownName) {
  nameField.value = knownName;
  find("recipient", "input").value = parameters.get("to") ?? "";
  find("login-form", "form").requestSubmit();
} else {
  nameField.focus();
}
