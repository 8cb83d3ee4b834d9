/** Signing in with an API key. */
import { hasKey, request, setKey } from "./api.js";
import { find, update, withCode } from "./dom.js";
import { toSentence } from "./format.js";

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

/** Offers to sign in if that would allow more. */
export function showLoginButtons(overview) {
  find("sign-out").hidden = !hasKey();
  find("sign-in").hidden = hasKey() || overview.scopes.includes("cluster:operate");
}

/** @param {() => void} onClose Called when the form has closed. */
export function setUpLogin(onClose) {
  const close = () => {
    find("login").reset();
    find("login").hidden = true;
    onClose();
  };
  find("login").addEventListener("submit", async (event) => {
    event.preventDefault();
    const key = find("key").value.trim();
    // Other characters cannot be sent in a header.
    if (!/^[!-~]+$/.test(key)) return showLoginError("not an API key: keys begin with `sb_`");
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
  find("sign-out").addEventListener("click", () => {
    setKey(null);
    // Removes all that the key has shown.
    location.reload();
  });
}
