/** What all parts of the page use. */

/** @typedef {import("./client/index.js").Messenger} Messenger */

/** @template {HTMLElement} [T=HTMLInputElement] @returns {T} */
export const find = (id) => document.getElementById(id);

/** @param {string} text */
export function showNotice(text) {
  find("notice").textContent = text;
}

/** @param {Error} error */
export function showError(error) {
  // The page closes the messenger when it returns to the login.
  if (error.code !== "closed") showNotice(error.message);
}
