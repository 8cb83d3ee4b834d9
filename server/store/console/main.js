/** The operators' console: asks for the overview once a second, and shows it. */
import { setUpActions } from "./actions.js";
import { hasKey, POLL_TIMEOUT_MS, request } from "./api.js";
import { showAttention, showLostContact } from "./attention.js";
import { showCharts } from "./charts.js";
import { find, update } from "./dom.js";
import { setUpKeys } from "./keys.js";
import { refreshLoad } from "./load.js";
import { isLoginShown, setUpLogin, showLogin, signOut } from "./login.js";
import { showMoves } from "./moves.js";
import { showNodes } from "./nodes.js";
import { showEvents, showProcesses, showShards } from "./tables.js";
import { refreshMailboxes, setUpUsers } from "./users.js";

const POLL_PAUSE_MS = 1_000;

/** The last answer. It stays on the page while the node does not answer. */
let overview = null;
let timer;
let isPolling = false;

function show() {
  update(find("viewpoint"), `node ${overview.node}`, hasKey() && ` · ${overview.caller}`);
  showAttention(overview);
  showCharts(overview);
  showNodes(overview);
  showMoves(overview);
  refreshLoad(overview);
  showEvents(overview);
  showShards(overview);
  const { has_messenger } = overview.store;
  for (const part of document.querySelectorAll(".messenger")) part.hidden = !has_messenger;
  if (has_messenger) {
    showProcesses(overview);
    refreshMailboxes(overview);
  }
}

/** @param {import("./api.js").ApiError} error */
function showFailure(error) {
  if (hasKey() && [401, 403, 429].includes(error.status)) {
    signOut(error.message);
  } else if (!hasKey() && [401, 403, 404].includes(error.status)) {
    // A proxy that does not pass on the routes without a key answers 404.
    showLogin();
  } else {
    showLostContact(overview, error);
  }
}

async function refresh() {
  let failure = null;
  try {
    overview = await request("cluster/overview", { timeoutMs: POLL_TIMEOUT_MS });
  } catch (error) {
    failure = error;
  }
  if (isLoginShown()) return;
  find("main").hidden = false;
  find("figures").hidden = !overview?.shards.length;
  find("figures").classList.toggle("outdated", failure !== null);
  if (failure) showFailure(failure);
  else show();
}

/** Refreshes now, and then regularly while the console is visible. */
async function poll() {
  clearTimeout(timer);
  if (isPolling || document.hidden || isLoginShown()) return;
  isPolling = true;
  try {
    await refresh();
  } finally {
    isPolling = false;
    timer = setTimeout(poll, POLL_PAUSE_MS);
  }
}

find("header").hidden = false;
setUpLogin(poll);
setUpActions(() => overview, poll);
setUpKeys(() => overview);
setUpUsers(() => overview);
find("shards-panel").addEventListener("toggle", () => showShards(overview));
document.addEventListener("visibilitychange", poll);
poll();
