/** Typing and presence in the open conversation. */
import { find, showError } from "./page.js";

/** @type {import("./page.js").Messenger | undefined} */
let messenger;
let recipient = "";

/** @param {import("./page.js").Messenger} opened */
export async function startActivity(opened) {
  messenger = opened;
  for (const type of ["typing", "presence"])
    messenger.on(type, () => showActivity().catch(showError));
  messenger.on("presenceAllowed", ({ allowed }) => (find("allow-presence").checked = allowed));
  find("allow-presence").checked = await messenger.isPresenceAllowed();
}

/** @param {string} user The user of the open conversation; empty if there is none. */
export function watchActivity(user) {
  recipient = user;
  find("activity").textContent = "";
  const watched = user && !document.hidden ? [user] : [];
  messenger?.watchPresence(watched).then(showActivity).catch(showError);
}

async function showActivity() {
  const user = recipient;
  const { typing, present } = await messenger.activity(user);
  const state = typing ? "typing…" : present && "online";
  if (user === recipient) find("activity").textContent = state ? `${user} is ${state}` : "";
}

document.addEventListener("visibilitychange", () => watchActivity(recipient));

find("message").addEventListener("input", ({ target }) => {
  if (recipient) messenger.setTyping(recipient, target.value !== "").catch(showError);
});

find("allow-presence").addEventListener("change", ({ target }) => {
  messenger.allowPresence(target.checked).catch((error) => {
    target.checked = !target.checked;
    showError(error);
  });
});
