/** The moves of replicas, each with its progress. */
import { actionButton, element, find, update } from "./dom.js";
import { formatBytes, formatCount, formatNumber } from "./format.js";

const ROWS_MAX = 12;
/** Each step has a name, and the share of the bar at which it begins. */
const STEPS = {
  waiting: ["waiting", 0],
  catching_up: ["catching up", 0.05],
  changing_voters: ["changing voters", 0.7],
  handing_over: ["handing over", 0.8],
  removing: ["removing the old replica", 0.9],
};

export function describeNodes({ from, to }) {
  if (from === null) return `new on node ${to}`;
  return to ? `node ${from} → node ${to}` : `off node ${from}`;
}

/** Returns how much of the data the new replica has, from 0 to 1, and that as text. */
function measureCopy({ snapshot_bytes, matched_index, last_index }, shard) {
  if (snapshot_bytes > 0) {
    // The size of the shard is an estimate.
    const share = Math.min(0.95, snapshot_bytes / shard.data_bytes);
    return [share, `, ${formatBytes(snapshot_bytes)} copied`];
  }
  if (last_index === 0) return [0, ""];
  const text = `, entry ${formatNumber(matched_index)} of ${formatNumber(last_index)}`;
  return [matched_index / last_index, text];
}

function moveRow(move, shard) {
  const [step, begins] = STEPS[move.step];
  const [share, copied] = move.step === "catching_up" ? measureCopy(move, shard) : [0, ""];
  const value = begins + share * (STEPS.changing_voters[1] - begins);
  const state = move.aborting ? "being undone" : step + copied;
  const abort = { type: "abort_move", shard: move.shard };
  return element(
    "li.move",
    {},
    element("span", {}, element("b", {}, `Shard ${move.shard}`), " ", describeNodes(move)),
    element("progress", { value, "aria-label": `Move of shard ${move.shard}` }),
    element(move.stalled ? "span.warning" : "span.faint", {}, move.stalled ?? state),
    move.abortable && actionButton("Abort", abort, `Abort: shard ${move.shard}`),
  );
}

export function showMoves({ moves, shards }) {
  find("moves-panel").hidden = moves.length === 0;
  const waiting = moves.filter((move) => move.step === "waiting");
  const begun = moves.filter((move) => move.step !== "waiting");
  update(find("moves-count"), `${begun.length} running · ${formatNumber(waiting.length)} waiting`);
  const hidden = moves.length - ROWS_MAX;
  update(
    find("moves"),
    [...begun, ...waiting].slice(0, ROWS_MAX).map((move) => moveRow(move, shards[move.shard])),
    hidden > 0 && element("li.faint", {}, formatCount(hidden, "more move")),
  );
}
