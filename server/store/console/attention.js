/** The top of the page: how many nodes may fail, whether all is well, and if not, what to do. */
import { actionButton, element, find, hint, update, withCode } from "./dom.js";
import { formatCount, formatNumber, formatTime, sum, toSentence } from "./format.js";

const VERDICTS = {
  critical: "Some requests are not served",
  warning: "The cluster needs attention",
  notice: "All is well",
};

/** Each button opens a plan. Only a rebalance is the plan that its problem asks for. */
const REMEDY_LABELS = { rebalance: "Show the plan", abort_split: "Abort the split" };

function showHeadline(severity, text, verdict) {
  find("headline").dataset.severity = severity;
  update(find("headline"), text);
  find("verdict").hidden = !verdict;
  update(find("verdict"), verdict);
  document.title = `${verdict ?? text} · Switchboard`;
}

const problemItem = (severity, problem, ...details) =>
  element(`li.problem.${severity}`, {}, element("h3", {}, problem), details);

export function showAttention({ attention, tolerance, store, nodes, shards, gateways, moves }) {
  const severity = attention[0]?.severity ?? "notice";
  showHeadline(severity, shards.length > 0 ? tolerance : "No cluster", VERDICTS[severity]);
  const reachable = nodes.filter((node) => node.reachable).length;
  const led = shards.filter((shard) => shard.leader !== null).length;
  const connections = gateways.map((gateway) => gateway.connections);
  const ofMessenger = [
    !connections.includes(null) && `${formatCount(sum(connections), "device")} connected`,
    `${formatCount(sum(shards.map((shard) => shard.messages)), "message")} waiting`,
  ];
  const totals = [
    `${reachable} of ${formatCount(nodes.length, "node")} up`,
    `${formatNumber(led)} of ${formatCount(shards.length, "shard")} led`,
    ...(store.has_messenger ? ofMessenger : []),
    store.last_backup_ms !== null && `last backup ${formatTime(store.last_backup_ms)}`,
    moves.length > 0 && `${formatCount(moves.length, "replica")} moving`,
  ];
  const spans = totals.filter(Boolean).map((total) => element("span", {}, total));
  update(find("totals"), shards.length > 0 && spans);
  const item = ({ severity, problem, remedy, manual, action }) =>
    problemItem(
      severity,
      problem,
      element("p", {}, withCode(toSentence(remedy))),
      hint(manual),
      action && actionButton(REMEDY_LABELS[action.type], action),
    );
  update(find("problems"), attention.map(item));
}

/** Shows that the node of this console does not answer. `last` is its last overview, if any. */
export function showLostContact(last, error) {
  showHeadline("critical", last ? `No contact with node ${last.node}` : "No contact with the node");
  update(find("totals"), last && `The figures below are from ${formatTime(last.now_ms)}.`);
  // The addresses are plain HTTP, so they do not help a user of a proxy that ends TLS.
  const others = (location.protocol === "http:" ? (last?.activity ?? []) : []).filter(
    ({ node, console_url }) => node !== last.node && console_url?.startsWith("http://"),
  );
  const link = ({ node, console_url }) => element("a", { href: console_url }, `Node ${node}`);
  const remedy = "The console keeps trying. Every other node serves the same console.";
  update(
    find("problems"),
    problemItem(
      "critical",
      toSentence(error.message).slice(0, -1),
      element("p", {}, remedy),
      others.length > 0 && element("p.links", {}, others.map(link)),
    ),
  );
}
