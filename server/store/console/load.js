/** What is busy: shards, keys, users and clients, and the slowest calls. */
import { request } from "./api.js";
import { element, failure, find, hint, scopeHint, table, update } from "./dom.js";
import { formatData, formatLatency, formatName, formatNumber, formatTime, sum } from "./format.js";

/** Each request asks every node. */
const LOAD_PAUSE_MS = 2_000;
const ROWS_MAX = 5;
const FIGURE_COLUMNS = ["#Requests", "#Share"];

/**
 * @typedef {object} Target
 * @property {string} [key]
 * @property {string} [key_base64]
 * @property {number} [key_bytes]
 * @property {string} [namespace]
 * @property {string} [namespace_base64]
 * @property {string} [user]
 * @property {string} [user_base64]
 *
 * @typedef {Target & {shard: number, requests: number}} BusyTarget
 * @typedef {{node: number, address: string, requests: number}} Connection
 * @typedef {{interface: string, name: string}} ClientName
 * @typedef {ClientName & {host: string, requests: number, busiest_connection: Connection | null}} Client
 * @typedef {{command: string, duration_us: number, at_ms: number, node: number}} CallFigures
 * @typedef {Target & CallFigures & {client: ClientName & {address: string}}} SlowCall
 *
 * @typedef {object} Load
 * @property {number} requests
 * @property {{shard: number, requests: number}[]} shards
 * @property {BusyTarget[] | null} keys
 * @property {BusyTarget[] | null} users
 * @property {Client[]} clients
 * @property {SlowCall[]} slow_calls
 * @property {number[]} silent_nodes
 */

let nextRequestAt = 0;

/** @param {string | undefined} text @param {string | undefined} base64 */
const nameOf = (text, base64) =>
  text === undefined && base64 === undefined ? "" : formatName(text, base64);

/** @param {(string | false | null)[]} parts */
function details(...parts) {
  const shown = parts.filter(Boolean).map((part) => element("bdi", {}, part));
  return shown.length > 0 && hint(shown.map((part, at) => [at > 0 && " · ", part]));
}

/** @param {Target} target @param {string[]} places */
function describeTarget(target, ...places) {
  const user = nameOf(target.user, target.user_base64);
  if (target.key_bytes === undefined) return [element("bdi", {}, user), details(...places)];
  const namespace = nameOf(target.namespace, target.namespace_base64);
  const keptBytes =
    target.key === undefined ? atob(target.key_base64 ?? "").length : new Blob([target.key]).size;
  return [
    element("bdi", {}, nameOf(target.key, target.key_base64), keptBytes < target.key_bytes && "…"),
    details(...places, namespace && `namespace ${namespace}`, user && `user ${user}`),
  ];
}

/** @param {ClientName} client @param {string} address */
const nameClient = (client, address) =>
  formatData([client.interface, address, client.name].filter(Boolean).join(" "), undefined);

/** @param {number} share From 0 to 1. @param {string} text */
const bar = (share, text) => [
  element("progress", { value: share, "aria-hidden": true }),
  element("span.count", {}, text),
];

/** @param {string} title @param {string[]} columns @param {unknown[][]} rows */
const part = (title, columns, rows) =>
  element(
    "div",
    {},
    element("h3", {}, title),
    rows.length > 0 ? table(columns, rows.slice(0, ROWS_MAX)) : hint("None."),
  );

/** @param {string} title @param {string} scope */
const hiddenPart = (title, scope) => element("div", {}, element("h3", {}, title), scopeHint(scope));

/** @param {number} requests @param {number} total */
const percent = (requests, total) => `${formatNumber((100 * requests) / total)}%`;

/** The cells of `FIGURE_COLUMNS`. @param {number} requests @param {number} total */
const figures = (requests, total) => [
  formatNumber(requests),
  bar(requests / total, percent(requests, total)),
];

/** @param {Load} load */
function shardsPart({ shards }) {
  // A request without a key or a user belongs to no shard.
  const total = sum(shards.map((shard) => shard.requests));
  const busiest = shards.toSorted((a, b) => b.requests - a.requests);
  const rows = busiest.map(({ shard, requests }) => [shard, ...figures(requests, total)]);
  return part("Busiest shards", ["Shard", ...FIGURE_COLUMNS], rows);
}

/** @param {Load} load */
function busiestParts({ requests: total, keys, users, clients }) {
  const targetRow = (/** @type {BusyTarget} */ target) => [
    describeTarget(target, `shard ${target.shard}`),
    ...figures(target.requests, total),
  ];
  const clientRow = (/** @type {Client} */ client) => {
    const busiest = client.busiest_connection;
    const connection =
      busiest &&
      `${percent(busiest.requests, total)} from ${busiest.address} at node ${busiest.node}`;
    return [
      [element("bdi", {}, nameClient(client, client.host)), details(connection)],
      ...figures(client.requests, total),
    ];
  };
  return [
    keys
      ? part("Busiest keys", ["Key", ...FIGURE_COLUMNS], keys.map(targetRow))
      : hiddenPart("Busiest keys", "values"),
    part("Busiest clients", ["Client", ...FIGURE_COLUMNS], clients.map(clientRow)),
    users
      ? users.length > 0 && part("Busiest users", ["User", ...FIGURE_COLUMNS], users.map(targetRow))
      : hiddenPart("Busiest users", "users:read"),
  ];
}

/** @param {Load} load */
function slowCallsPart({ slow_calls }) {
  const row = (/** @type {SlowCall} */ call) => {
    const client = `${nameClient(call.client, call.client.address)} at node ${call.node}`;
    return [
      [element("b", {}, call.command), " ", describeTarget(call, formatTime(call.at_ms), client)],
      formatLatency(call.duration_us),
    ];
  };
  return part("Slowest calls", ["Call", "#Took"], slow_calls.map(row));
}

/** @param {Load} load */
function describeLoad(load) {
  const gaps = load.silent_nodes.map((node) => `Node ${node} does not tell its load.`);
  return [
    gaps.length > 0 && element("p.warning.wide", {}, gaps.join(" ")),
    load.requests > 0
      ? [busiestParts(load), slowCallsPart(load), shardsPart(load)]
      : hint("No request was counted."),
  ];
}

/** Asks again if the load is old enough. @param {{scopes: string[]}} overview */
export async function refreshLoad({ scopes }) {
  if (!scopes.includes("cluster:read")) return update(find("load"), scopeHint("cluster:read"));
  if (performance.now() < nextRequestAt) return;
  nextRequestAt = Infinity;
  update(find("load"), await request("cluster/load").then(describeLoad, failure));
  nextRequestAt = performance.now() + LOAD_PAUSE_MS;
}
