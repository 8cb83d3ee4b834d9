/** Rates and latencies of the last two minutes. */
import { element, find, update } from "./dom.js";
import { formatLatency, formatNumber, sum } from "./format.js";

/** Charts of a cluster that has just started cover less time, but at least this much. */
const SECONDS_MIN = 30;
const HEIGHT = 40;
/** The share of the height that the peak reaches. */
const PEAK_SHARE = 0.85;

/** A latency of 0 means that nothing was committed. */
const slowest = (values) => Math.max(...values) || null;
const RATE = { combine: sum, format: formatNumber, unit: "per second" };
const CHARTS = [
  { ...RATE, title: "Stored", series: ["stored"], note: "Messages and receipts" },
  { ...RATE, title: "Delivered", series: ["acknowledged"], note: "Acknowledged by devices" },
  { ...RATE, title: "Logins", series: ["logins"], note: "Sessions that began" },
  {
    title: "Commit time",
    series: ["commit_p99_us", "commit_p50_us"],
    note: "Of the slowest node in each second",
    combine: slowest,
    format: formatLatency,
  },
];

/**
 * The last report of each node. That of a dead node is kept, so that the past of the charts does
 * not change. @type {Map<number, {report: object, receivedAt: number}>}
 */
const reports = new Map();

/** One value for each second, the oldest first; `null` where no node has reported. */
function combineNodes(name, combine, seconds, now) {
  return Array.from({ length: seconds }, (_, at) => {
    const values = [...reports.values()].flatMap(({ report, receivedAt }) => {
      const age = Math.round((now - receivedAt) / 1000);
      return report[name][report[name].length - seconds + at + age] ?? [];
    });
    return values.length > 0 ? combine(values) : null;
  });
}

/** Returns the paths of a line and of the area below it, with gaps for missing values. */
function draw(values, peak) {
  let [line, area] = ["", ""];
  for (const [x, value] of values.entries()) {
    if (value === null) continue;
    const point = `${x} ${(HEIGHT - (value / (peak || 1)) * PEAK_SHARE * HEIGHT).toFixed(1)}`;
    const [isFirst, isLast] = [x - 1, x + 1].map((at) => (values[at] ?? null) === null);
    line += isFirst ? `M${point}h0` : `L${point}`;
    area += `${isFirst ? `M${x} ${HEIGHT}` : ""}L${point}${isLast ? `V${HEIGHT}z` : ""}`;
  }
  return { line, area };
}

function chart({ title, series, note, combine, format, unit }, seconds, now) {
  const [first, second] = series.map((name) => combineNodes(name, combine, seconds, now));
  const peak = Math.max(...first);
  const { line, area } = draw(first, peak);
  const picture = element(
    "svg",
    { viewBox: `0 0 ${seconds - 1} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": true },
    element("path.area", { d: area }),
    element("path.line", { d: line }),
    second && element("path.line.second", { d: draw(second, peak).line }),
  );
  const caption = unit ?? (second.at(-1) ? `p99, median ${format(second.at(-1))}` : "no commits");
  const scale = [`last ${seconds} s`, peak > 0 && `peak ${format(peak)}`].map((t) =>
    element("span", {}, t),
  );
  return element(
    "figure.panel.chart",
    { title: note, "aria-label": title },
    element("figcaption", {}, title),
    element("p", {}, element("b", {}, format(first.at(-1))), " ", element("small", {}, caption)),
    picture,
    element("p.scale.faint", {}, scale),
  );
}

export function showCharts({ activity }) {
  const now = Date.now();
  for (const report of activity) reports.set(report.node, { report, receivedAt: now });
  const lengths = [...reports.values()].map(({ report }) => report.stored.length);
  const seconds = Math.max(SECONDS_MIN, ...lengths);
  update(
    find("charts"),
    CHARTS.map((definition) => chart(definition, seconds, now)),
  );
}
