/** The recovery key, and the restore of a new device from it. */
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
export function startRecovery({ messenger }) {
  const update = showingErrors(async () => {
    const { key = "", busy, failure } = await messenger.recoveryStatus();
    if (find("recovery-key").textContent !== key) find("recovery-key").textContent = key;
    find("recovery-on").hidden = !key;
    find("back-up").hidden = Boolean(key);
    const state = busy ? "Saving the backup…" : `Recovery is ${key ? "on" : "off"}.`;
    find("recovery-state").textContent = failure ? `The backup has failed: ${failure}` : state;
  });
  messenger.on("recoveryChanged", update);
  onClick("open-recovery", () => update().then(() => openDialog("recovery")));
  onClick("back-up", () => whileDisabled("back-up", () => messenger.backUp().finally(update)));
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

  onClick("open-restore", () => openDialog("restore"));
  onSubmit("restore-form", async () => {
    await whileDisabled("accept-restore", () =>
      messenger.restore(find("restore-key", "input").value.trim()),
    );
    find("restore-form", "form").reset();
    find("restore", "dialog").close();
  });
}
