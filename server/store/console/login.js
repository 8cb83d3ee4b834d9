/** Signing in with an API key. */
import { hasKey, request, setKey } from "./api.js";
import { find, update, withCode } from "./dom.js";
import { toSentence } from "./format.js";

/** What a header can carry. */
const KEY_PATTERN = /^[!-~]+$/;
/** A link has its key in the fragment, which the browser sends to no server. */
const LINK_PREFIX = "#key=";

export const isLoginShown = () => !find("login").hidden;

/** @param {{error?: string, canCancel?: boolean}} options */
export function showLogin({ error, canCancel = false } = {}) {
  find("dialog").close();
  find("key-dialog").close();
  find("main").hidden = find("sign-in").hidden = find("sign-out").hidden = true;
  find("login").hidden = false;
  find("login-cancel").hidden = !canCancel;
  find("plain-text").hidden = isSecureContext;
  showLoginError(error);
  find("key").focus();
}

function showLoginError(error) {
  update(find("login-error"), error && withCode(toSentence(error)));
}

function showLoginButtons() {
  find("sign-in").hidden = hasKey();
  find("sign-out").hidden = !hasKey();
}

/**
 * Loads the page again, which removes all that the key has shown.
 * @param {string} [error] Why the node has refused the key. The new page shows it.
 */
export function signOut(error) {
  setKey(null);
  history.replaceState({ error }, "");
  location.reload();
}

/** Takes the key of a link, and removes it from the address. Returns whether there was one. */
function takeKeyOfLink() {
  if (!location.hash.startsWith(LINK_PREFIX)) return false;
  const key = location.hash.slice(LINK_PREFIX.length);
  const isKey = KEY_PATTERN.test(key);
  history.replaceState(null, "", location.pathname + location.search);
  if (isKey) setKey(key);
  return isKey;
}

/** @param {() => void} onClose Called when the form has closed. */
export function setUpLogin(onClose) {
  const close = () => {
    find("login").reset();
    find("login").hidden = true;
    showLoginButtons();
    onClose();
  };
  find("login").addEventListener("submit", async (event) => {
    event.preventDefault();
    const key = find("key").value.trim();
    if (!KEY_PATTERN.test(key)) return showLoginError("not an API key: keys begin with `sb_`");
    try {
      await request("cluster/overview", { key });
    } catch (error) {
      return showLoginError(error.message);
    }
    setKey(key);
    close();
  });
  find("login-cancel").addEventListener("click", close);
  find("sign-in").addEventListener("click", () => showLogin({ canCancel: true }));
  find("sign-out").addEventListener("click", () => signOut());
  // A link to the page that is already open does not load it again.
  addEventListener("hashchange", () => takeKeyOfLink() && location.reload());

  takeKeyOfLink();
  showLoginButtons();
  const error = history.state?.error;
  history.replaceState(null, "");
  if (error) showLogin({ error, canCancel: true });
}
