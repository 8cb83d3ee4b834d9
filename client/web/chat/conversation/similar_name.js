/** The hint that a name differs from that of a contact only in letter case. */
/** @import { Messenger } from "../client/index.js" */
/** @import { Session } from "../session.js" */
import { find, onClick, showingErrors } from "../page.js";

/**
 * The contact for whom the user may take `user`, after a typing error or because of an impostor.
 * There is none once a message of the user has arrived in this conversation.
 * @param {Messenger} messenger @param {string} user
 */
async function findSimilar(messenger, user) {
  if (!user) return undefined;
  const isSimilar = (/** @type {string} */ other) =>
    other !== user && other.toUpperCase() === user.toUpperCase();
  const similar = (await messenger.searchContacts(user)).find(isSimilar);
  if (!similar) return undefined;
  const { messages } = await messenger.history(user);
  return messages.some(({ state }) => ["delivered", "read"].includes(state)) ? undefined : similar;
}

/** @param {Session} session */
export function startSimilarNameHint(session) {
  const [hint, name] = [find("name-notice"), find("similar-name")];
  const update = showingErrors(async () => {
    const user = session.recipient;
    const similar = await findSimilar(session.messenger, user);
    if (user !== session.recipient) return;
    name.textContent = similar ?? "";
    hint.hidden = !similar;
  });
  session.onOpen(() => {
    hint.hidden = true;
    return update();
  });
  session.messenger.on("state", () => hint.hidden || update());
  onClick("open-similar", () => session.open(name.textContent));
}
