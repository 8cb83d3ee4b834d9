/** Finding a user, and the deepest mailboxes. */
import { accessTables } from "./access.js";
import { request } from "./api.js";
import { element, failure, find, hint, scopeHint, table, update, withCode } from "./dom.js";
import {
  encodeBytes,
  formatBytes,
  formatCount,
  formatDuration,
  formatName,
  formatNumber,
  formatTime,
} from "./format.js";

/** A search may read every user, so it is repeated less often than the overview. */
const MAILBOXES_PAUSE_MS = 10_000;

let nextSearchAt = 0;
/** Answers to earlier look-ups are ignored. */
let lookUps = 0;

/** Returns a user id for a path, and for people. An id is any bytes. */
function describeId({ user, user_base64 }) {
  const path = user === undefined ? encodeBytes(user_base64) : encodeURIComponent(user);
  return { text: formatName(user, user_base64), path };
}

function mailboxTable({ mailboxes, shards_missing }, nowMs) {
  const row = (mailbox) => {
    const { path, text } = describeId(mailbox);
    return [
      element("button.link", { "data-user": path }, element("bdi", {}, text)),
      mailbox.device,
      formatNumber(mailbox.messages),
      formatBytes(mailbox.bytes),
      formatDuration(nowMs - mailbox.oldest_at_ms),
    ];
  };
  const columns = ["User", "#Device", "#Waiting", "#Size", "#Oldest"];
  return [
    mailboxes.length > 0 ? table(columns, mailboxes.map(row)) : hint("No message is waiting."),
    shards_missing > 0 &&
      element("p.warning", {}, `${formatCount(shards_missing, "shard")} could not be searched.`),
  ];
}

/** Searches again if the list is old enough. */
export async function refreshMailboxes({ scopes, now_ms }) {
  if (!scopes.includes("users:read")) {
    update(find("mailboxes"), scopeHint("users:read"));
  } else if (performance.now() >= nextSearchAt) {
    nextSearchAt = Infinity;
    const show = (answer) => mailboxTable(answer, now_ms);
    update(find("mailboxes"), await request("cluster/mailboxes").then(show, failure));
    nextSearchAt = performance.now() + MAILBOXES_PAUSE_MS;
  }
}

function userTable(user, { shards, now_ms, scopes }) {
  const state = ({ connected, gateway, last_seen_ms }) => {
    if (connected) return element("span.notice", {}, "connected", gateway && ` to ${gateway}`);
    return last_seen_ms ? `last seen ${formatDuration(now_ms - last_seen_ms)} ago` : "offline";
  };
  const mayRemove = scopes.includes("users:erase");
  const removeButton = ({ device }) =>
    element("button.link", { "data-user": describeId(user).path, "data-device": device }, "Remove");
  const row = (device) => [
    device.linked === false ? `${device.device} (not linked)` : device.device,
    state(device),
    formatNumber(device.messages),
    ...(mayRemove ? [removeButton(device)] : []),
  ];
  const columns = ["Device", "State", "#Waiting", ...(mayRemove ? ["Action"] : [])];
  const leader = shards[user.shard]?.leader;
  // Every id has a device 1, whether or not anyone has used it.
  const isUnused = user.messages === 0 && user.devices.every((device) => !device.last_seen_ms);
  return [
    element("h3", {}, element("bdi", {}, describeId(user).text)),
    hint(`shard ${user.shard}`, leader && `, led by node ${leader}`, `, as of ${formatTime(now_ms)}`),
    isUnused && !user.connected && user.devices.length === 1
      ? hint("This user has no session and no waiting messages.")
      : table(columns, user.devices.map(row)),
  ];
}

async function loadUser(path, getOverview) {
  const showAccess = (access) => accessTables(access, (entry) => describeId(entry).text);
  const access = request(`users/${path}/access`).then(showAccess, failure);
  const user = await request(`users/${path}`);
  // The leader and the time may have changed while the request has waited for an election.
  return [userTable(user, getOverview()), await access];
}

async function showUser(path, getOverview) {
  if (!getOverview().scopes.includes("users:read")) {
    return update(find("found"), scopeHint("users:read"));
  }
  const lookUp = ++lookUps;
  update(find("found"), hint("Searching…"));
  // Browsers remove these from a path, even if they are percent-encoded.
  const shown = [".", ".."].includes(path)
    ? hint(withCode(`A browser cannot ask for this id: use \`switchboard mailbox stat ${path}\`.`))
    : await loadUser(path, getOverview).catch(failure);
  if (lookUp !== lookUps) return;
  update(find("found"), shown);
  find("found").scrollIntoView({ block: "nearest" });
}

export function setUpUsers(getOverview) {
  find("find").addEventListener("submit", (event) => {
    event.preventDefault();
    showUser(encodeURIComponent(find("user").value.toWellFormed()), getOverview);
  });
  find("mailboxes").addEventListener("click", ({ target }) => {
    const path = target.closest("[data-user]")?.dataset.user;
    if (path) showUser(path, getOverview);
  });
  find("found").addEventListener("click", ({ target }) => {
    const { user, device } = target.closest("[data-device]")?.dataset ?? {};
    if (!device || !confirm(`Log device ${device} out, and delete its waiting messages?`)) return;
    request(`users/${user}/devices/${device}`, { method: "DELETE" }).then(
      () => showUser(user, getOverview),
      (error) => update(find("found"), failure(error)),
    );
  });
  document.addEventListener("keydown", (event) => {
    if (event.key !== "/" || event.target.closest("input, dialog")) return;
    if (!find("user").checkVisibility()) return;
    event.preventDefault();
    find("user").select();
    find("user").focus();
  });
}
