/** The size of the store, and the rates and latencies of the last two minutes. */
import { element, find, update } from "./dom.js";
import { formatBytes, formatLatency, formatNumber, sum } from "./format.js";

/** Charts of a cluster that has just started cover less time, but at least this much. */
const SECONDS_MIN = 30;
const HEIGHT = 40;
/** The share of the height that the peak reaches. */
const PEAK_SHARE = 0.85;
/** A kind of data with a smaller share of the memory is not named. */
const NOTABLE_KIND_SHARE = 0.05;

/** A latency of 0 means that there was no call. */
const slowest = (values) => Math.max(...values) || null;
const RATE = { combine: sum, format: formatNumber, caption: () => "per second" };
const LATENCY = {
  note: "Of the slowest node in each second",
  combine: slowest,
  format: formatLatency,
  caption: (_, median) => (median ? `p99, median ${formatLatency(median)}` : "none now"),
};
const describeHits = (hits, misses) =>
  hits + misses > 0 ? `per second, ${formatNumber((100 * hits) / (hits + misses))}%` : "per second";

const STORE_CHARTS = [
  { ...RATE, title: "Reads", series: ["reads"], note: "By all protocols" },
  { ...RATE, title: "Writes", series: ["writes"], note: "With scripts and transactions" },
  { ...LATENCY, title: "Read time", series: ["read_p99_us", "read_p50_us"] },
  { ...LATENCY, title: "Write time", series: ["write_p99_us", "write_p50_us"] },
  { ...RATE, title: "Hits", series: ["hits", "misses"], caption: describeHits, note: "Misses in grey" },
  { ...RATE, title: "Expired", series: ["expired"], note: "Keys whose lifetime has ended" },
  { ...RATE, title: "Refusals", series: ["refusals"], note: "Errors sent to clients" },
  { ...RATE, title: "Clients", series: ["redis_clients"], caption: () => "on the Redis port" },
];
const MESSENGER_CHARTS = [
  { ...RATE, title: "Messages stored", series: ["stored"], note: "Messages and receipts" },
  { ...RATE, title: "Delivered", series: ["acknowledged"], note: "Acknowledged by devices" },
  { ...RATE, title: "Logins", series: ["logins"], note: "Sessions that began" },
  { ...LATENCY, title: "Commit time", series: ["commit_p99_us", "commit_p50_us"] },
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

function chart({ title, series, note, combine, format, caption }, seconds, now) {
  const [first, second] = series.map((name) => combineNodes(name, combine, seconds, now));
  const peak = Math.max(...first, ...(second ?? []));
  const { line, area } = draw(first, peak);
  const picture = element(
    "svg",
    { viewBox: `0 0 ${seconds - 1} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": true },
    element("path.area", { d: area }),
    element("path.line", { d: line }),
    second && element("path.line.second", { d: draw(second, peak).line }),
  );
  const detail = caption(first.at(-1), second?.at(-1));
  const scale = [`last ${seconds} s`, peak > 0 && `peak ${format(peak)}`].map((t) =>
    element("span", {}, t),
  );
  return element(
    "figure.panel.chart",
    { title: note, "aria-label": title },
    element("figcaption", {}, title),
    element("p", {}, element("b", {}, format(first.at(-1))), " ", element("small", {}, detail)),
    picture,
    element("p.scale.faint", {}, scale),
  );
}

/** The kinds of data that take a notable share of the memory, the largest first. */
function describeKinds({ memory_bytes, memory_by_kind }) {
  const notable = Object.entries(memory_by_kind)
    .filter(([, bytes]) => bytes > memory_bytes * NOTABLE_KIND_SHARE)
    .sort(([, a], [, b]) => b - a);
  const parts = notable.map(([kind, bytes]) => `${kind.replace("_", " ")} ${formatBytes(bytes)}`);
  return parts.join(" · ");
}

/** The keys, and the memory of all stored data against the room of the cluster. */
function sizeFigure(store) {
  const { keys, memory_bytes, memory_bytes_max, is_memory_full } = store;
  const memory = `${formatBytes(memory_bytes)} of ${formatBytes(memory_bytes_max)}`;
  return element(
    is_memory_full ? "figure.panel.size.full" : "figure.panel.size",
    { "aria-label": "Keys and memory" },
    element("p", {}, element("b", {}, formatNumber(keys)), keys === 1 ? " key" : " keys"),
    element("progress", { value: memory_bytes, max: memory_bytes_max, "aria-label": "Memory" }),
    element("p", {}, `${memory} of memory`, is_memory_full && ": new data is refused"),
    store.has_messenger && element("p.faint", {}, describeKinds(store)),
  );
}

export function showCharts({ activity, store }) {
  const now = Date.now();
  for (const report of activity) reports.set(report.node, { report, receivedAt: now });
  const lengths = [...reports.values()].map(({ report }) => report.stored.length);
  const seconds = Math.max(SECONDS_MIN, ...lengths);
  const drawAll = (definitions) => definitions.map((it) => chart(it, seconds, now));
  update(find("charts"), sizeFigure(store), drawAll(STORE_CHARTS));
  update(find("messenger-charts"), store.has_messenger && drawAll(MESSENGER_CHARTS));
}
