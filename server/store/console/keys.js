/** Finding keys by prefix, and showing or deleting one. */
import { request } from "./api.js";
import { element, failure, find, hint, scopeHint, table, update } from "./dom.js";
import {
  formatBytes,
  formatCount,
  formatData,
  formatDuration,
  formatName,
  formatTime,
} from "./format.js";

/**
 * @typedef {{key?: string, key_base64?: string}} KeyName
 * @typedef {KeyName & {kind: string, bytes: number, ttl_ms: number | null}} FoundKey
 * @typedef {{after?: string, after_base64?: string}} PageStart
 * @typedef {PageStart & {prefix: string, namespace: string, user: string}} KeySearch
 * @typedef {PageStart & {keys: FoundKey[]}} KeyPage
 * @typedef {{text?: string, text_base64?: string}} ShownText
 * @typedef {ShownText & {name?: string, name_base64?: string}} ShownField
 * @typedef {FoundKey & ShownText & {fields?: ShownField[], complete: boolean}} ShownValue
 */

/** The namespaces that are the databases 0 to 15 of the Redis port. */
const REDIS_NAMESPACE = /^([1-9]|1[0-5])?$/;
const SEARCH_ADVICE =
  "Each namespace and each user has its own keys. For Redis databases 1 to 15, enter the number as the namespace.";

/** @type {() => {scopes: string[], now_ms: number}} */
let getOverview;
/** The latest search. Answers to earlier ones are ignored. @type {KeySearch} */
let search = { prefix: "", namespace: "", user: "" };
/** What the table shows. @type {KeyPage} */
let page = { keys: [] };
/** The key of the dialog. Each opening makes a new object. @type {KeyName | null} */
let selected = null;

const nameOf = (/** @type {KeyName} */ { key, key_base64 }) =>
  formatName(key, key_base64) || "(the empty key)";

/** @param {FoundKey} found @param {number} at */
function keyRow(found, at) {
  const button = (/** @type {string} */ verb) =>
    element(
      "button",
      { "data-at": at, value: verb, "aria-label": `${verb}: ${nameOf(found)}` },
      verb,
    );
  return [
    element("bdi", {}, nameOf(found)),
    found.kind.replaceAll("_", " "),
    formatBytes(found.bytes),
    found.ttl_ms === null ? "unlimited" : formatDuration(found.ttl_ms),
    [button("Show"), button("Delete")],
  ];
}

const hasNextPage = () => (page.after ?? page.after_base64) !== undefined;

/** @param {string} text */
const quote = (text) => ["“", element("bdi", {}, formatName(text)), "”"];

/** Says what was looked for, because a slip in any field finds nothing. @param {KeySearch} asked */
function describeSearch({ prefix, namespace, user }) {
  const place = namespace ? ["namespace ", quote(namespace)] : "the default namespace";
  const database = REDIS_NAMESPACE.test(namespace) && ` (Redis database ${namespace || 0})`;
  return [
    prefix && [" with the prefix ", quote(prefix)],
    [" in ", place],
    user ? [" of user ", quote(user)] : database,
  ];
}

/** @param {KeySearch} next */
async function findKeys(next) {
  search = next;
  update(find("keys-status"), "Searching…");
  let content;
  let status;
  try {
    const found = await request("cluster/keys/find", { body: next });
    if (search !== next) return;
    page = found;
    const isPart = hasNextPage() || (next.after ?? next.after_base64) !== undefined;
    const count = `${formatCount(page.keys.length, "key")}${isPart ? " on this page" : ""}`;
    status = [count, describeSearch(next), `, as of ${formatTime(getOverview().now_ms)}`];
    const rows = table(["Key", "Kind", "#Size", "#Lifetime", "#Action"], page.keys.map(keyRow));
    content = [
      page.keys.length > 0 ? element("div.scroller", {}, rows) : hint(SEARCH_ADVICE),
      hasNextPage() && element("p.buttons", {}, element("button", { value: "Next" }, "Next page")),
    ];
  } catch (error) {
    if (search !== next) return;
    content = failure(/** @type {Error} */ (error));
  }
  update(find("keys-status"), status);
  update(find("keys"), content);
  find("keys").firstElementChild?.scrollTo(0, 0);
}

/** @param {ShownValue} value */
function describeValue({ kind, text, text_base64, fields, complete, bytes }) {
  // A value keeps its lines.
  const lines = text?.split("\n").map((line) => formatData(line, undefined));
  const row = (/** @type {ShownField} */ field) => [
    element("bdi", {}, formatName(field.name, field.name_base64)),
    element("bdi", {}, formatData(field.text, field.text_base64)),
  ];
  const content = fields
    ? table(["Name", kind === "sorted_set" ? "Score" : "Value"], fields.map(row))
    : element("pre", {}, lines?.join("\n") ?? formatData(undefined, text_base64));
  return [
    element("div.scroller", { tabindex: 0, role: "group", "aria-label": "Value" }, content),
    !complete && hint(`This is only a part of its ${formatBytes(bytes)}.`),
  ];
}

/** @param {FoundKey} found @param {boolean} asksToDelete */
function openDialog({ key, key_base64 }, asksToDelete) {
  selected = { key, key_base64 };
  update(find("key-title"), element("bdi", {}, nameOf(selected)));
  const question = "The deletion cannot be undone, and is audited.";
  update(find("key-content"), element("p", {}, asksToDelete ? question : "Reading…"));
  find("key-delete").hidden = !asksToDelete;
  /** @type {HTMLDialogElement} */ (find("key-dialog")).showModal();
}

/** @param {{deleted: boolean}} answer */
const describeDeletion = ({ deleted }) =>
  deleted
    ? element("p", {}, "The key is deleted.")
    : element("p.warning", {}, "Nothing was deleted: the key has expired, or was deleted before.");

/** @template Answer @param {string} route @param {(answer: Answer) => unknown} describe */
async function askForSelected(route, describe) {
  const asked = selected;
  const body = { ...asked, namespace: search.namespace, user: search.user };
  const content = await request(`cluster/keys/${route}`, { body }).then(describe, failure);
  if (selected === asked) update(find("key-content"), content);
}

/** @param {typeof getOverview} overviewGetter */
export function setUpKeys(overviewGetter) {
  getOverview = overviewGetter;
  const dialog = /** @type {HTMLDialogElement} */ (find("key-dialog"));
  find("find-keys").addEventListener("submit", (event) => {
    event.preventDefault();
    if (!getOverview().scopes.includes("values")) {
      return update(find("keys"), scopeHint("values"));
    }
    const [prefix, namespace, user] = ["prefix", "namespace", "owner"].map((id) =>
      find(id).value.toWellFormed(),
    );
    findKeys({ prefix, namespace, user });
  });
  find("keys").addEventListener("click", ({ target }) => {
    const button = /** @type {Element} */ (target).closest("button");
    if (!button) return;
    if (button.value === "Next") {
      return findKeys({ ...search, after: page.after, after_base64: page.after_base64 });
    }
    openDialog(page.keys[Number(button.dataset.at)], button.value === "Delete");
    if (button.value === "Show") askForSelected("show", describeValue);
  });
  find("key-delete").addEventListener("click", async () => {
    find("key-close").focus();
    find("key-delete").hidden = true;
    await askForSelected("delete", describeDeletion);
    findKeys({ ...search });
  });
  find("key-close").addEventListener("click", () => dialog.close());
  // The value must not stay in the page.
  dialog.addEventListener("close", () => dialog.open || update(find("key-content")));
}
