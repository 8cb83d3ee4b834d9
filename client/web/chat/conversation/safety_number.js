/** The safety number, and the warning while a contact's new key is not confirmed. */
/** @import { Session } from "../session.js" */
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

  const showNumber = async () => {
    const user = session.recipient;
    const number = await messenger.safetyNumber(user);
    if (user !== session.recipient) return;
    if (!number) return showNotice("The safety number exists after the first message.");
    find("safety-number").replaceChildren(
      ...number.split(" ").map((group) => create("span", {}, group)),
    );
    drawQrCode(find("safety-qr", "canvas"), number);
    openDialog("safety");
  };
  onClick("open-safety", showNumber);
  onClick("compare-key", showNumber);
  onClick("confirm-safety", () => messenger.confirmKey(session.recipient).then(updateWarning));
}
