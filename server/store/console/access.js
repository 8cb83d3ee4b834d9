/** Who may write to a user, and what the user has used of each budget. */
import { element, hint, table, withCode } from "./dom.js";
import { formatNumber } from "./format.js";

const ENTRIES_SHOWN_MAX = 20;
const MARKS = /** @type {const} */ (["blocked", "allowed", "forbidden"]);

/**
 * @typedef {{user?: string, user_base64?: string} & Record<typeof MARKS[number], boolean>} Entry
 * @typedef {object} Access
 * @property {string} policy
 * @property {string} default_policy
 * @property {number} budget_factor
 * @property {Record<string, number>} budgets_used_percent
 * @property {Entry[]} entries
 */

/** @param {[string, number]} budget */
function budgetRow([key, percent]) {
  const name = key.replaceAll("_", " ");
  return [
    name,
    element("progress", { max: 100, value: percent, "aria-label": name }),
    element(percent >= 100 ? "span.warning" : "span", {}, `${formatNumber(percent)}%`),
  ];
}

/**
 * @param {Access} access
 * @param {(entry: Entry) => string} nameOf
 */
export function accessTables(access, nameOf) {
  const { policy, default_policy, budget_factor, entries } = access;
  const isDefault = policy === "cluster_default";
  const isOpen = (isDefault ? default_policy : policy) === "everybody";
  const rows = entries
    .slice(0, ENTRIES_SHOWN_MAX)
    .map((entry) => [
      element("bdi", {}, nameOf(entry)),
      MARKS.filter((mark) => entry[mark]).join(", "),
    ]);
  const used = Object.entries(access.budgets_used_percent).filter(([, percent]) => percent > 0);
  return [
    element("h4", {}, "Who may write"),
    hint(isOpen ? "Everybody" : "Only allowed users", isDefault && " (the cluster's default)"),
    rows.length > 0 && table(["User", "Access"], rows),
    rows.length < entries.length && hint(withCode("`switchboard user access` lists the others.")),
    element("h4", {}, "Budgets", budget_factor > 1 && ` × ${formatNumber(budget_factor)}`),
    used.length > 0
      ? table(["Budget", "Used", "#Share"], used.map(budgetRow))
      : hint("Nothing is used."),
  ];
}
