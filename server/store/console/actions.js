/** The dialog of an action: its plan, the confirmation, and then its audit line. */
import { request } from "./api.js";
import { element, find, hint, table, update, withCode } from "./dom.js";
import { formatBytes, formatCount, formatNumber, sum, toSentence } from "./format.js";
import { describeNodes } from "./moves.js";
import { replicaOn } from "./nodes.js";
import { auditLine } from "./tables.js";

const TITLES = {
  rebalance: "Rebalance the cluster",
  split: "Split the shards",
  abort_split: "Abort the split",
  drain: "Drain a node",
  stop_drain: "Stop a drain",
  move: "Move a replica",
  abort_move: "Abort a move",
  step_down: "Step down",
};

/** @type {() => object} */
let getOverview;
/**
 * What the dialog shows. Each change makes a new object, so that a late answer to an earlier one is
 * recognised. @type {{action: object, plan?: object} | null}
 */
let shown = null;

const notice = (kind, text) => element(`p.${kind}`, {}, withCode(toSentence(text)));

function showContent(content, { canConfirm = false, closeText = "Close" } = {}) {
  if (!canConfirm && document.activeElement === find("confirm")) find("dialog-close").focus();
  update(find("plan"), content);
  find("confirm").hidden = !canConfirm;
  update(find("dialog-close"), canConfirm ? "Cancel" : closeText);
}

function planTable({ moves, transfers }) {
  const { shards } = getOverview();
  const rows = (changes, size) =>
    changes.map((change) => [change.shard, describeNodes(change), size(shards[change.shard])]);
  const bytes = (shard) => formatBytes(shard.data_bytes);
  const keys = (shard) => formatNumber(shard.keys);
  const tables = [
    moves.length > 0 && table(["Shard", "Replica", "#Size"], rows(moves, bytes)),
    transfers.length > 0 && table(["Shard", "Leader", "#Keys"], rows(transfers, keys)),
  ].filter(Boolean);
  const attributes = { tabindex: 0, role: "group", "aria-label": "Plan" };
  const total = formatBytes(sum(moves.map((move) => shards[move.shard].data_bytes)));
  return [
    tables.length > 0 && element("div.scroller", attributes, tables),
    moves.length > 0 && element("p", {}, `${formatCount(moves.length, "move")}, about ${total} in all.`),
  ];
}

async function showPlan(action, warning) {
  const current = (shown = { action });
  showContent(hint("Planning…"), { closeText: "Cancel" });
  try {
    current.plan = await request("cluster/plans", { body: { action } });
  } catch (error) {
    if (shown === current) showContent(notice("warning", error.message));
    return;
  }
  if (shown !== current) return;
  const canConfirm = getOverview().scopes.includes("cluster:operate");
  update(find("dialog-title"), current.plan.summary);
  const content = [
    warning && notice("warning", warning),
    planTable(current.plan),
    current.plan.notes.map((note) => element("p", {}, withCode(toSentence(note)))),
    !canConfirm && notice("warning", "to do this, sign in with the scope `cluster:operate`"),
  ];
  showContent(content, { canConfirm });
}

async function executePlan() {
  const { action, plan } = shown;
  const current = (shown = { action });
  find("move-fields").hidden = true;
  showContent(hint("Working…"));
  try {
    const record = await request("cluster/actions", { body: { action, plan_id: plan.plan_id } });
    if (shown === current) showContent(element("div.problem.notice", {}, done(record)));
  } catch (error) {
    if (shown !== current) return;
    if (error.reason === "PLAN_OUTDATED") {
      return showPlan(action, "the cluster has changed, so nothing was done: this is the new plan");
    }
    const mayBeDone = error.status === 0 || error.status >= 500;
    const advice = "The action may have been carried out. Check the cluster before you repeat it.";
    showContent([notice("critical", error.message), mayBeDone && hint(advice)]);
  }
}

const done = (record) => [element("h3", {}, "Accepted"), auditLine(record)];

const option = (value, text) => element("option", { value }, text);

/** Offers the nodes without a replica of the selected shard, and plans the move to the first. */
function offerTargets() {
  const { nodes, shards } = getOverview();
  const shard = shards[find("move-shard").value];
  const targets = nodes.filter(({ node }) => !replicaOn(shard, node));
  const name = ({ node, zone }) => option(node, zone ? `node ${node} (${zone})` : `node ${node}`);
  find("move-target").replaceChildren(...targets.map(name));
  planMove();
}

function planMove() {
  const [shard, to] = ["move-shard", "move-target"].map((id) => Number(find(id).value));
  const action = { ...shown.action, shard, to };
  update(find("dialog-title"), TITLES.move);
  if (to) return showPlan(action);
  shown = { action };
  const text = `every node has a replica of shard ${shard}: add one with \`switchboard node add\``;
  showContent(notice("warning", text));
}

function openDialog(action) {
  shown = { action };
  update(find("dialog-title"), TITLES[action.type]);
  find("move-fields").hidden = action.type !== "move";
  find("dialog").showModal();
  if (action.type !== "move") return showPlan(action);
  const shards = getOverview().shards.filter((shard) => replicaOn(shard, action.from));
  find("move-shard").replaceChildren(...shards.map(({ shard }) => option(shard, shard)));
  find("move-shard").value = action.shard ?? shards[0].shard;
  find("move-shard").focus();
  offerTargets();
}

/** @param {() => void} onExecuted */
export function setUpActions(overviewGetter, onExecuted) {
  getOverview = overviewGetter;
  find("main").addEventListener("click", ({ target }) => {
    const action = target.closest("[data-action]")?.dataset.action;
    if (action) openDialog(JSON.parse(action));
  });
  find("move-shard").addEventListener("change", offerTargets);
  find("move-target").addEventListener("change", planMove);
  find("confirm").addEventListener("click", () => executePlan().then(onExecuted));
  find("dialog-close").addEventListener("click", () => find("dialog").close());
}
