/** The safety number, and the warning while a contact's new key is not confirmed. */
/** @import { Session } from "../session.js" */
import { isolate } from "../format.js";
import { create, find, onClick, openDialog, showingErrors, showNotice } from "../page.js";
import { drawQrCode } from "../qr_code.js";

/** @param {Session} session */
export function startSafetyNumber(session) {
  const { messenger } = session;
  const updateWarning = showingErrors(async () => {
    const user = session.recipient;
    find("key-notice").hidden = true;
    const hasChanged = await messenger.hasChangedKey(user);
    if (user === session.recipient) find("key-notice").hidden = !hasChanged;
  });
  session.onOpen(updateWarning);
  messenger.on("keyChanged", updateWarning);

  const dialog = find("safety", "dialog");
  /** Returns whether there is a number. */
  const loadNumber = async () => {
    const user = session.recipient;
    const number = await messenger.safetyNumber(user);
    const isCurrent = await messenger.hasCurrentKey(user);
    if (user !== session.recipient) return false;
    if (!number) {
      showNotice(`No safety number: this device has no key of ${isolate(user)}.`);
      return false;
    }
    find("safety-number").replaceChildren(
      ...number.split(" ").map((group) => create("span", {}, group)),
    );
    drawQrCode(find("safety-qr", "canvas"), number);
    find("safety-outdated").hidden = isCurrent;
    return true;
  };
  const showNumber = async () => (await loadNumber()) && openDialog("safety");
  onClick("open-safety", showNumber);
  onClick("compare-key", showNumber);
  messenger.on(
    "connection",
    showingErrors(({ online }) => online && dialog.open && loadNumber()),
  );
  // The button must not confirm a key whose number the user has not compared.
  const closeIfChanged = showingErrors(async () => {
    if (!dialog.open) return;
    const compared = find("safety-number").textContent;
    await loadNumber();
    if (find("safety-number").textContent !== compared) dialog.close();
  });
  messenger.on("keyChanged", ({ user }) => user === session.recipient && closeIfChanged());
  onClick("confirm-safety", () => messenger.confirmKey(session.recipient).then(updateWarning));
}
