/** The user's own name, presence, read receipts and sign-out. */
/** @import { Session } from "../session.js" */
import { createAvatar } from "../format.js";
import { ask, find, onClick, openDialog, showError, showingErrors, showNotice } from "../page.js";

/** The key in `localStorage` of the name with which the installed app starts. */
export const LAST_NAME = "last name";
const BACKUP_TIMEOUT_MS = 15_000;

/** @param {Session} session */
export async function startSettings(session) {
  const { messenger, name } = session;
  find("own-name").textContent = name;
  find("own-avatar").replaceChildren(createAvatar(messenger.user));
  onClick("open-settings", () => openDialog("settings"));

  onClick("sign-out", async () => {
    const effect = `This deletes your messages and keys from this browser, also messages that were
      not sent. ${await prepareWayBack(session)}`;
    if (!(await ask("Sign out?", effect, "Delete and sign out"))) return;
    await messenger.wipe();
    await leave(session);
  });
  messenger.on("wiped", () => leave(session));

  startReadReceipts(session);
  const presence = find("allow-presence", "input");
  presence.addEventListener("change", () =>
    messenger.allowPresence(presence.checked).catch((error) => {
      presence.checked = !presence.checked;
      showError(error);
    }),
  );
  messenger.on("presenceAllowed", ({ allowed }) => {
    presence.checked = allowed;
  });
  presence.checked = await messenger.isPresenceAllowed();
  localStorage.setItem(LAST_NAME, name);
}

/** @param {Session} session */
function startReadReceipts({ messenger }) {
  const toggle = find("read-receipts", "input");
  const update = showingErrors(async () => {
    toggle.checked = await messenger.sendsReadReceipts();
  });
  toggle.onchange = showingErrors(() => messenger.setReadReceipts(toggle.checked).finally(update));
  messenger.on("settingsChanged", update);
  void update();
}

/** Brings the backup up to date, and says what can be restored. @param {Session} session */
async function prepareWayBack({ messenger }) {
  if (!(await messenger.recoveryStatus()).key)
    return "Recovery is off, so only another linked device can bring your conversations back.";
  showNotice("Saving the backup…");
  const timeout = new Promise((resolve) => setTimeout(resolve, BACKUP_TIMEOUT_MS));
  const isSaved = await Promise.race([messenger.backUp().catch(() => false), timeout]);
  showNotice("");
  return isSaved
    ? "Your recovery key brings your conversations back."
    : "The backup was not updated, so your recovery key may not bring back the newest messages.";
}

/** @param {Session} session */
async function leave({ name, signOutSteps }) {
  await Promise.allSettled([
    ...signOutSteps.map(async (step) => step()),
    navigator.clearAppBadge?.(),
  ]);
  sessionStorage.removeItem("token");
  localStorage.removeItem(`device of ${name}`);
  if (localStorage.getItem(LAST_NAME) === name) localStorage.removeItem(LAST_NAME);
  location.replace("./");
}
