/** Passes the events of the device to the log. */
/** @import { Composer } from "../composer/composer.js" */
/** @import { Session } from "../session.js" */
import { showError } from "../page.js";
import { keyOf } from "../session.js";
import { Bubble } from "./bubble.js";
import { Log } from "./log.js";
import { openMenu } from "./menu.js";

/** Many missing messages may arrive within this time, and the conversation is loaded once. */
const RELOAD_PAUSE_MS = 200;

/** @param {Session} session @param {Composer} composer */
export function startMessages(session, composer) {
  const { messenger } = session;
  /** @type {import("./bubble.js").BubbleContext} */
  const context = {
    messenger,
    openMenu: (bubble) => openMenu(bubble, composer),
    reveal: (message) => log.reveal(message),
  };
  const log = new Log(messenger, (message) => new Bubble(message, context));
  const findOwn = (/** @type {string} */ id) =>
    log.bubbles.get(keyOf({ from: messenger.user, id }));

  let reloadTimer = 0;
  const reloadSoon = (/** @type {string} */ user) => {
    if (user !== session.recipient) return;
    clearTimeout(reloadTimer);
    reloadTimer = setTimeout(() => log.open(user).catch(showError), RELOAD_PAUSE_MS);
  };
  session.onOpen((found) => {
    clearTimeout(reloadTimer);
    return log.open(session.recipient, found);
  });
  messenger.on("message", (message) => {
    if (message.conversation === session.recipient) log.add(message);
  });
  messenger.on("state", ({ id, state }) => findOwn(id)?.setState(state));
  messenger.on("notSent", ({ id, reason }) => findOwn(id)?.setState("failed", reason));
  messenger.on("gapOpened", ({ conversation }) => reloadSoon(conversation));
  messenger.on("gapFilled", ({ conversation }) => reloadSoon(conversation));
  messenger.on("keyChanged", ({ user }) => reloadSoon(user));
  messenger.on("history", () => reloadSoon(session.recipient));
}
