/** Gateways and chat processes, the shards, and the events. */
import { actionButton, element, find, hint, table, update } from "./dom.js";
import { formatBytes, formatNumber, formatTime } from "./format.js";
import { LAG_ATTENTION_ENTRIES } from "./nodes.js";

const SHARD_ROWS_MAX = 64;

export function showProcesses({ gateways, chats, meta_leader }) {
  const most = Math.max(1, ...gateways.map((gateway) => gateway.connections));
  const name = ({ name, address, alarms, refuses_clients }, kind) => [
    element("bdi", {}, name),
    refuses_clients && element("span.badge.critical", {}, "refuses clients"),
    alarms.length > 0 && !refuses_clients && element("span.badge.warning", {}, "alarm"),
    hint(`${kind} · ${address}`),
  ];
  const connections = ({ connections }) => [
    connections !== null && element("progress", { value: connections / most, "aria-hidden": true }),
    element("span.count", {}, formatNumber(connections)),
  ];
  const rows = [
    ...gateways.map((gateway) => [name(gateway, "gateway"), connections(gateway)]),
    ...chats.map((chat) => [name(chat, "chat"), ""]),
  ];
  update(
    find("processes"),
    rows.length > 0 ? table(["Process", "#Connections"], rows) : hint("None is registered."),
    meta_leader === null && hint("Connections are unknown while the meta group has no leader."),
  );
}

/** An action that was carried out. */
export const auditLine = ({ at_ms, caller, node, summary, error }) => [
  element("p", {}, summary, error && element("span.critical", {}, ` failed: ${error}`)),
  hint(formatTime(at_ms), " · ", element("bdi", {}, caller), ` · at node ${node}`),
];

function eventLine({ at_ms, first_at_ms, count, kind, node, text, caller, error }) {
  const failure = error && element("span.critical", {}, ` failed: ${error}`);
  const repeats = count > 1 && ` · ${formatNumber(count)} times since ${formatTime(first_at_ms)}`;
  const who = caller && [" · ", element("bdi", {}, caller)];
  return [
    element("p", {}, text, failure),
    hint(formatTime(at_ms), ` · ${kind}`, who, ` · at node ${node}`, repeats),
  ];
}

export function showEvents({ events, scopes }) {
  const items = events.map((event) => element("li", {}, eventLine(event)));
  const list = element("ul.rows.scroller", { tabindex: 0, "aria-label": "The newest first" }, items);
  update(
    find("events"),
    items.length > 0 ? list : hint("None."),
    !scopes.includes("cluster:read") && hint("Sign in to see what operators have done."),
  );
}

/** The highest lag of a shard's replicas. Missing answers and a missing leader count as more. */
function troubleOf({ leader, replicas }) {
  if (leader === null) return Number.MAX_VALUE;
  return Math.max(...replicas.map(({ lag }) => lag ?? Number.MAX_SAFE_INTEGER));
}

function shardRow({ shard, leader, term, keys, sessions, messages, data_bytes, replicas }, hasMessenger) {
  const replica = ({ node, lag }) => {
    const isFine = lag !== null && lag < LAG_ATTENTION_ENTRIES;
    const text = `node ${node}: ${lag === null ? "no answer" : formatNumber(lag)}`;
    return element(isFine ? "span.lag" : "span.lag.warning", {}, text);
  };
  const stepDown = { type: "step_down", node: leader, shard };
  return [
    shard,
    leader === null ? element("span.critical", {}, "none") : `node ${leader}`,
    replicas.map(replica),
    ...[term, keys, ...(hasMessenger ? [sessions, messages] : [])].map(formatNumber),
    formatBytes(data_bytes),
    leader !== null && actionButton("Step down", stepDown, `Step down: shard ${shard}`),
  ];
}

export function showShards({ shards, store }) {
  if (!find("shards-panel").open) return;
  const worst = shards.toSorted((a, b) => troubleOf(b) - troubleOf(a)).slice(0, SHARD_ROWS_MAX);
  const rows = worst.sort((a, b) => a.shard - b.shard).map((it) => shardRow(it, store.has_messenger));
  const ofMessenger = store.has_messenger ? ["#Sessions", "#Messages"] : [];
  const columns = ["Shard", "Leader", "Entries behind", "#Term", "#Keys", ...ofMessenger, "#Size"];
  update(
    find("shards"),
    table([...columns, "#Action"], rows),
    shards.length > SHARD_ROWS_MAX &&
      hint(`These are the ${SHARD_ROWS_MAX} shards with the most lag, of ${shards.length}.`),
  );
}
