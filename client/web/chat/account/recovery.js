/** The recovery key, and the restore of a new device from it. */
/** @import { Messenger } from "../client/index.js" */
/** @import { Session } from "../session.js" */
import { ask, find, onClick, onSubmit, openDialog, showingErrors } from "../page.js";

/** @param {string} id @param {() => Promise<unknown>} action */
async function whileDisabled(id, action) {
  const button = find(id, "button");
  button.disabled = true;
  try {
    await action();
  } finally {
    button.disabled = false;
  }
}

/** @param {Session} session */
export function startRecovery(session) {
  startBackup(session);
  startRestore(session.messenger);
}

/** @param {Session} session */
function startBackup({ messenger, name, signOutSteps }) {
  const offerKey = `recovery was offered to ${name}`;
  signOutSteps.push(() => localStorage.removeItem(offerKey));
  const update = showingErrors(async () => {
    const { key = "", busy, failure } = await messenger.recoveryStatus();
    if (find("recovery-key").textContent !== key) find("recovery-key").textContent = key;
    // A new key restores nothing until the server has its backup.
    find("recovery-on").hidden = !key || (busy && !failure);
    find("back-up").hidden = Boolean(key);
    const state = busy ? "Saving the backup…" : `Recovery is ${key ? "on" : "off"}.`;
    find("recovery-state").textContent = failure ? describeFailure(failure, key) : state;
    // The device has repeated the call whose error this shows.
    if (!failure && !busy) find("recovery").querySelector("[role=alert]")?.replaceChildren();
    // A user who turns recovery off later knows of it.
    if (key) localStorage.setItem(offerKey, "yes");
    const isLinked = await messenger.isLinked();
    const cause = (key && isLinked && failure) || "";
    if (find("backup-failure").textContent !== cause) find("backup-failure").textContent = cause;
    find("backup-notice").hidden = !cause;
    find("recovery-offer").hidden = !isLinked || localStorage.getItem(offerKey) !== null;
  });
  const backUp = () => whileDisabled("back-up", () => createKey(messenger).finally(update));
  messenger.on("recoveryChanged", update);
  messenger.on("linked", update);
  messenger.on("removed", update);
  void update();
  onClick("accept-offer", () => {
    openDialog("recovery");
    return backUp();
  });
  onClick("decline-offer", () => {
    localStorage.setItem(offerKey, "yes");
    return update();
  });
  onClick("open-recovery", () => update().then(() => openDialog("recovery")));
  onClick("back-up", backUp);
  onClick("copy-key", () => navigator.clipboard.writeText(find("recovery-key").textContent));
  onClick("replace-key", async () => {
    if (await ask("Replace the key?", "The present key stops working.", "Replace it"))
      await messenger.backUp({ newKey: true }).finally(update);
  });
  onClick("delete-backup", async () => {
    const effect = "If you then lose all your devices, your conversations are lost.";
    if (await ask("Turn recovery off?", effect, "Delete the backup"))
      await messenger.deleteBackup().finally(update);
  });
}

/** @param {string} failure @param {string} key */
function describeFailure(failure, key) {
  const effect = key && " Until it succeeds, this key may not bring your conversations back.";
  return `The backup has failed: ${failure}.${effect}`;
}

/** @param {Messenger} messenger */
async function createKey(messenger) {
  try {
    await messenger.backUp();
  } catch (error) {
    if (!(await messenger.hasOtherBackup())) throw error;
    const warning = `There is a backup from before this device started anew. A new key deletes it,
      and its conversations are lost, even if you find the old key.`;
    if (await ask("Replace your earlier backup?", warning, "Delete it and continue"))
      await messenger.backUp({ newKey: true });
  }
}

/** @param {Messenger} messenger */
function startRestore(messenger) {
  const update = showingErrors(async () => {
    const hasBackup = await messenger.hasBackupToRestore();
    find("backup-found").hidden = !hasBackup;
    find("open-link").hidden = hasBackup && !(await messenger.canBeLinked());
  });
  messenger.on("recoveryChanged", update);
  messenger.on("notLinked", update);
  // A restore may still fail after the device is linked, so it closes the dialog itself.
  messenger.on("linked", () => {
    if (!find("accept-restore", "button").disabled) find("restore", "dialog").close();
  });
  void update();
  const startAnew = async () => {
    const warning = `Your conversations have a backup, and your recovery key brings them back. If
      you start anew, that key no longer opens your account.`;
    const isConfirmed =
      !(await messenger.hasBackupToRestore()) ||
      (await ask("Start without your backup?", warning, "Start anew"));
    if (isConfirmed) await messenger.resetAccount();
  };
  onClick("reset", startAnew);
  onClick("start-anew", startAnew);
  onClick("open-restore", () => openDialog("restore"));
  onSubmit("restore-form", async () => {
    await whileDisabled("accept-restore", () =>
      messenger.restore(find("restore-key", "input").value.trim()),
    );
    find("restore-form", "form").reset();
    find("restore", "dialog").close();
  });
}
