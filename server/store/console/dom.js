/** Builds and updates elements. Text always becomes a text node, never HTML. */
import { toSentence } from "./format.js";

const SVG_TAGS = new Set(["svg", "path"]);

/** @template {HTMLElement} [T=HTMLInputElement] @returns {T} */
export const find = (id) => document.getElementById(id);

/** Leaves out `false`, `null` and `undefined`, so that callers can write `condition && child`. */
const isPresent = (value) => value !== false && value !== null && value !== undefined;

/** @returns {Node[]} */
const toNodes = (children) =>
  children
    .flat(Infinity)
    .filter(isPresent)
    .map((child) => (child instanceof Node ? child : new Text(child)));

/** @param {string} name A tag and its classes, such as `p.faint`. */
export function element(name, attributes = {}, ...children) {
  const [tag, ...classes] = name.split(".");
  const created = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  if (classes.length > 0) created.classList.add(...classes);
  for (const [key, value] of Object.entries(attributes)) {
    if (isPresent(value)) created.setAttribute(key, value);
  }
  for (const child of toNodes(children)) created.append(child);
  return created;
}

/**
 * Makes the children of `parent` equal to `children`. It changes only what differs, so that the
 * focus and selected text survive each refresh.
 */
export function update(parent, ...children) {
  const [wanted, present] = [toNodes(children), [...parent.childNodes]];
  for (const [at, next] of wanted.entries()) {
    const current = present[at];
    if (!current) parent.append(next);
    else if (current.nodeName !== next.nodeName) current.replaceWith(next);
    else if (current.isEqualNode(next)) continue;
    else if (next instanceof Text) current.data = next.data;
    else {
      for (const name of current.getAttributeNames()) {
        if (!next.hasAttribute(name)) current.removeAttribute(name);
      }
      for (const { name, value } of next.attributes) current.setAttribute(name, value);
      update(current, [...next.childNodes]);
    }
  }
  for (const surplus of present.slice(wanted.length)) surplus.remove();
}

/** @param {string[]} columns A name that begins with `#` is a column of numbers. */
export function table(columns, rows) {
  const tag = (name, at) => (columns[at].startsWith("#") ? `${name}.number` : name);
  const heading = (column, at) => element(tag("th", at), {}, column.replace("#", ""));
  const row = (cells) => cells.map((cell, at) => element(tag("td", at), {}, cell));
  return element(
    "table",
    {},
    element("thead", {}, element("tr", {}, columns.map(heading))),
    element(
      "tbody",
      {},
      rows.map((cells) => element("tr", {}, row(cells))),
    ),
  );
}

export const hint = (...children) => element("p.faint", {}, children);

/** Shows the parts between backticks as code. @param {string} text */
export const withCode = (text) =>
  text.split("`").map((part, at) => (at % 2 ? element("code", {}, part) : part));

/** @param {string} scope */
export const scopeHint = (scope) => hint(withCode(`Sign in with the scope \`${scope}\` to see this.`));

/** @param {Error} error */
export const failure = (error) => element("p.critical", {}, withCode(toSentence(error.message)));

/** A button that opens the plan of an action. `label` is its name for screen readers. */
export const actionButton = (text, action, label) =>
  element("button", { "data-action": JSON.stringify(action), "aria-label": label }, text);
