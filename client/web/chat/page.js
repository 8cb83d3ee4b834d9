/** Elements, notices and questions. Users' text enters the page only as text nodes. */
import { MessengerError } from "./client/index.js";

/** Only the list or one conversation is visible. The style sheets have the same width. */
export const narrowScreen = matchMedia("(max-width: 44rem)");
export const touchScreen = matchMedia("(pointer: coarse)");

/**
 * @template {keyof HTMLElementTagNameMap} [Tag="main"]
 * @param {string} id @param {Tag} [tag] @returns {HTMLElementTagNameMap[Tag]}
 */
export function find(id, tag) {
  const element = document.querySelector(`${tag ?? ""}#${id}`);
  if (!element) throw new Error(`element #${id} not found`);
  return /** @type {HTMLElementTagNameMap[Tag]} */ (element);
}

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag @param {Partial<HTMLElementTagNameMap[Tag]>} properties
 * @param {(Node | string)[]} children @returns {HTMLElementTagNameMap[Tag]}
 */
export function create(tag, properties = {}, ...children) {
  const element = Object.assign(document.createElement(tag), properties);
  element.append(...children.filter((child) => child !== ""));
  return element;
}

/** @param {string} name A symbol of the page. @param {string} [label] */
export function createIcon(name, label) {
  const [icon, use] = ["svg", "use"].map((tag) =>
    document.createElementNS("http://www.w3.org/2000/svg", tag),
  );
  use.setAttribute("href", `#icon-${name}`);
  icon.append(use);
  return Object.assign(icon, label ? { role: "img", ariaLabel: label } : { ariaHidden: "true" });
}

/**
 * @param {Partial<HTMLButtonElement>} properties @param {() => unknown} action
 * @param {(Node | string)[]} children
 */
export function createButton(properties, action, ...children) {
  return create(
    "button",
    { type: "button", onclick: showingErrors(action), ...properties },
    ...children,
  );
}

/**
 * Like `replaceChildren`, but nodes that stay are not touched. They keep their focus, and screen
 * readers do not announce them again.
 * @param {Element} parent @param {Node[]} nodes
 */
export function updateChildren(parent, nodes) {
  const wanted = new Set(nodes);
  for (const child of [...parent.childNodes]) if (!wanted.has(child)) child.remove();
  for (const [at, node] of nodes.entries()) {
    if (parent.childNodes[at] !== node) parent.insertBefore(node, parent.childNodes[at] ?? null);
  }
}

/** @param {string} text */
export function showNotice(text) {
  find("notice").textContent = text;
  find("notice-banner").hidden = !text;
}

/** @param {unknown} error */
export const reasonOf = (error) => (error instanceof Error ? error.message : String(error));

/** @param {unknown} error */
export function showError(error) {
  // The page closes the messenger when it returns to the login.
  if (error instanceof MessengerError && error.code === "closed") return;
  // A dialog that opens over another one follows it in the page.
  const place = [...document.querySelectorAll("dialog[open] [role=alert]")].at(-1);
  if (place) place.textContent = reasonOf(error);
  else showNotice(reasonOf(error));
}

/** @template {unknown[]} Arguments @param {(...args: Arguments) => unknown} action */
export function showingErrors(action) {
  return async (/** @type {Arguments} */ ...args) => {
    try {
      await action(...args);
    } catch (error) {
      showError(error);
    }
  };
}

/** @param {string} id @param {() => unknown} action */
export function onClick(id, action) {
  find(id).addEventListener("click", showingErrors(action));
}

/** @param {string} id @param {() => unknown} action */
export function onSubmit(id, action) {
  find(id).addEventListener("submit", (event) => {
    event.preventDefault();
    void showingErrors(action)();
  });
}

/** @param {string} id */
export function openDialog(id) {
  find(id).querySelector("[role=alert]")?.replaceChildren();
  find(id, "dialog").showModal();
}

/**
 * Asks before an action that cannot be undone. Resolves with the chosen answer, or with "".
 * @param {string} title @param {string} text @param {string[]} answers @returns {Promise<string>}
 */
export async function ask(title, text, ...answers) {
  const dialog = find("question", "dialog");
  // A question must not change while the user reads it.
  if (dialog.open) return "";
  find("question-title").textContent = title;
  find("question-text").textContent = text;
  const buttons = answers.map((value) => create("button", { className: "danger", value }, value));
  find("answers").replaceChildren(...buttons);
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => dialog.open || resolve(dialog.returnValue);
  });
}
