/** The cluster as a picture: zones contain nodes, and a node has a tile for each shard. */
import { actionButton, element, find, hint, update } from "./dom.js";
import { formatBytes, formatCount, formatDuration, formatNumber, formatTime } from "./format.js";

/** Up to this many shards, each has a numbered tile at the same place in every node. */
const NUMBERED_SHARDS_MAX = 64;
/** The same as `LAG_ATTENTION_ENTRIES` of the server. */
export const LAG_ATTENTION_ENTRIES = 1_000;

const ROLE_NAMES = {
  leader: "leader",
  follower: "follower",
  arriving: "arriving",
  behind: "behind",
  leaderless: "no leader",
  silent: "no answer",
};

export const replicaOn = (shard, node) => shard.replicas.find((replica) => replica.node === node);

/** What a node is for a shard: a key of `ROLE_NAMES`, or `null` if it has no replica. */
function roleOf(shard, node, move) {
  const replica = replicaOn(shard, node);
  if (shard.leader === node) return "leader";
  if (move?.to === node) return "arriving";
  if (!replica) return null;
  if (replica.lag === null) return "silent";
  if (shard.leader === null) return "leaderless";
  return replica.lag >= LAG_ATTENTION_ENTRIES ? "behind" : "follower";
}

function tile(shard, node, move, isNumbered) {
  const role = roleOf(shard, node, move);
  if (!role) return isNumbered && element("i.tile");
  const isLeaving = move?.from === node;
  const title = `Shard ${shard.shard}: ${ROLE_NAMES[role]}${isLeaving ? ", leaving" : ""}`;
  // A shortcut for pointers. The button "Move" of the node does the same.
  const action = !move && JSON.stringify({ type: "move", shard: shard.shard, from: node });
  const attributes = { title, role: "img", "aria-label": title, "data-action": action };
  const classes = `i.tile.${role}${isLeaving ? ".leaving" : ""}`;
  return element(classes, attributes, isNumbered && shard.shard);
}

function badges(node, metaLeader) {
  const all = [
    [node.fault === null, "notice", "healthy"],
    [!node.reachable, "critical", "no answer"],
    [node.reachable && node.fault !== null, "critical", node.fault],
    [node.returning, "warning", "lost its disk"],
    [node.refuses_clients, "critical", "refuses clients"],
    [node.alarms.length > 0 && !node.refuses_clients, "warning", "alarm"],
    [node.draining, "notice", "draining"],
    [node.node === metaLeader, "faint", "meta leader"],
  ];
  const shown = all.filter(([applies]) => applies);
  return shown.map(([, kind, text]) => element(`span.badge.${kind}`, {}, text));
}

/** Free disk, memory and the first end of a certificate; for a silent node, its last answer. */
function describeSurroundings(node) {
  if (!node.reachable) return node.last_contact_ms && `last seen ${formatTime(node.last_contact_ms)}`;
  const ends = node.certificates.map((certificate) => certificate.expires_at_ms);
  const parts = [
    node.disk_free_bytes !== null && `${formatBytes(node.disk_free_bytes)} free`,
    node.memory_used_bytes !== null && `memory ${formatBytes(node.memory_used_bytes)}`,
    ends.length > 0 && `certificate until ${formatTime(Math.min(...ends))}`,
  ];
  return parts.filter(Boolean).join(" · ");
}

function nodeCard(node, { nodes, shards, meta_leader }, movesByShard) {
  const id = node.node;
  const replicas = shards.flatMap((shard) => replicaOn(shard, id) ?? []);
  const leads = shards.filter((shard) => shard.leader === id).length;
  const lag = Math.max(0, ...replicas.map((replica) => replica.lag));
  const isNumbered = shards.length <= NUMBERED_SHARDS_MAX;
  const tiles = shards.map((shard) => tile(shard, id, movesByShard.get(shard.shard), isNumbered));
  const count = formatCount(replicas.length, "replica");
  const button = (text, action) => actionButton(text, action, `${text}: node ${id}`);
  return element(
    node.reachable ? "article.node" : "article.node.down",
    { "aria-label": `Node ${id}` },
    element("div.name", {}, element("h3", {}, `Node ${id}`), badges(node, meta_leader)),
    hint(node.address, node.reachable && ` · up ${formatDuration(node.uptime_ms)}`),
    element(isNumbered ? "div.tiles" : "div.tiles.dense", {}, tiles),
    element("p", {}, count, node.reachable && ` · leads ${leads} · lag ${formatNumber(lag)}`),
    hint(node.reachable && `log ${formatBytes(node.log_bytes)} · version ${node.version}`),
    hint(describeSurroundings(node)),
    // Every action needs a second node.
    nodes.length > 1 &&
      element(
        "div.actions",
        {},
        node.draining
          ? button("Stop draining", { type: "stop_drain", node: id })
          : button("Drain", { type: "drain", node: id }),
        replicas.length > 0 && button("Move", { type: "move", from: id }),
        leads > 0 && button("Step down", { type: "step_down", node: id }),
      ),
  );
}

export function showNodes(overview) {
  const movesByShard = new Map(overview.moves.map((move) => [move.shard, move]));
  const names = [...new Set(overview.nodes.map((node) => node.zone))].sort();
  const zone = (name) => {
    const nodes = overview.nodes.filter((node) => node.zone === name);
    const cards = nodes.map((node) => nodeCard(node, overview, movesByShard));
    const title = name ? `Zone ${name}` : "No zone";
    return element(
      "div.zone",
      // The width of a zone follows the number of its nodes.
      { role: "group", "aria-label": title, "data-nodes": Math.min(nodes.length, 4) },
      names.some(Boolean) && element("p.zone-name", {}, title),
      element("div.nodes", {}, cards),
    );
  };
  find("rebalance").hidden = overview.nodes.length < 2;
  update(find("zones"), names.map(zone));
}
