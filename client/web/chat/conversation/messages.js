/** Passes the events of the device to the log. */
/** @import { Composer } from "../composer/composer.js" */
/** @import { Forwarding } from "./forwarding.js" */
/** @import { Session } from "../session.js" */
/** @import { FileCache } from "../files/file_cache.js" */
import { showError } from "../page.js";
import { keyOf } from "../session.js";
import { Bubble } from "./bubble.js";
import { Log } from "./log.js";
import { openMenu } from "./menu.js";

/** Many missing messages may arrive within this time, and the conversation is loaded once. */
const RELOAD_PAUSE_MS = 200;

/**
 * @param {Session} session @param {Composer} composer @param {FileCache} files
 * @param {Forwarding} forwarding
 */
export function startMessages(session, composer, files, forwarding) {
  const { messenger } = session;
  /** @type {import("./bubble.js").BubbleContext} */
  const context = {
    messenger,
    files,
    openMenu: (bubble) => openMenu(bubble, messenger, composer, forwarding),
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
  const updateQuotesOf = (/** @type {{id: string}} */ { id }) => {
    for (const bubble of log.bubbles.values()) {
      if (bubble.message.details?.reply?.id === id) bubble.renderQuote().catch(showError);
    }
  };
  messenger.on("message", (message) => {
    if (message.conversation !== session.recipient) return;
    log.add(message);
    updateQuotesOf(message);
  });
  messenger.on("messageChanged", ({ message }) => {
    const bubble = log.bubbles.get(keyOf(message));
    bubble?.update(message);
    if (bubble && message.state !== "unread") log.forgetUnread(bubble);
    updateQuotesOf(message);
  });
  messenger.on("messageRemoved", (removed) => {
    const bubble = log.bubbles.get(keyOf(removed));
    if (bubble) log.remove(bubble);
    updateQuotesOf(removed);
  });
  messenger.on("shown", ({ user, ids }) => {
    for (const id of ids) {
      const bubble = log.bubbles.get(keyOf({ from: user, id }));
      if (bubble) log.forgetUnread(bubble);
    }
  });
  messenger.on("state", ({ id, state }) => findOwn(id)?.setState(state));
  messenger.on("notSent", ({ conversation, id, reason }) => {
    const bubble = findOwn(id);
    if (bubble) bubble.setState("failed", reason);
    // A reaction, edit or deletion enters the history when it fails.
    else reloadSoon(conversation);
  });
  messenger.on("gapOpened", ({ conversation }) => reloadSoon(conversation));
  messenger.on("gapFilled", ({ conversation }) => reloadSoon(conversation));
  messenger.on("keyChanged", ({ user }) => reloadSoon(user));
  messenger.on("history", () => reloadSoon(session.recipient));
}
