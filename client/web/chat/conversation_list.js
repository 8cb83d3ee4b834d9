/** The list of conversations. During a search, it has the contacts and messages that were found. */
/** @import { Conversation, Message } from "./client/index.js" */
/** @import { Session } from "./session.js" */
import { createAvatar, createTime, isolate, summarize } from "./format.js";
import { create, createButton, createIcon, find, showError, updateChildren } from "./page.js";
import { keyOf } from "./session.js";

const PREVIEW_CHARACTERS_MAX = 200;
const CHANGES = /** @type {const} */ ([
  "message",
  "messageChanged",
  "messageRemoved",
  "settingsChanged",
  "shown",
  "history",
  "gapFilled",
  "accessChanged",
]);

/** Rows are reused, so that an update takes neither a click nor the focus. @type {Map<string, HTMLElement>} */
let rows = new Map();

/** @param {Session} session */
export function startConversationList(session) {
  let isLoading = false;
  let isStale = false;
  // All calls during one query share the next query.
  const update = async () => {
    isStale = true;
    if (isLoading) return;
    isLoading = true;
    while (isStale) {
      isStale = false;
      await loadList(session).catch(showError);
    }
    isLoading = false;
  };
  for (const type of CHANGES) session.messenger.on(type, update);
  session.onOpen(update);
  find("search").addEventListener("input", update);
}

/** @param {Session} session */
async function loadList(session) {
  const { messenger } = session;
  const text = find("search", "input").value.trim();
  const conversations = await messenger.conversations();
  const { blocked } = await messenger.accessList();
  const [contacts, messages] = text
    ? await Promise.all([messenger.searchContacts(text), messenger.search(text)])
    : [undefined, []];
  const previous = rows;
  rows = new Map();
  /** @param {string} key @param {string} user @param {Node[]} content @param {Message} [found] */
  const addRow = (key, user, content, found) => {
    const row = previous.get(key) ?? createRow(session, user, found);
    const button = row.children[0];
    button.ariaCurrent = String(!found && user === session.recipient);
    button.replaceChildren(...content);
    rows.set(key, row);
  };
  for (const conversation of conversations) {
    const { user } = conversation;
    if (contacts?.includes(user) ?? true)
      addRow(`contact ${user}`, user, describe(conversation, blocked.includes(user)));
  }
  for (const found of messages) {
    const { conversation: user, file } = found;
    // The name of the file may be what was found.
    const caption = file?.caption ? `${file.name}: ${file.caption}` : "";
    const newest = file ? { ...found, file: { ...file, caption } } : found;
    addRow(keyOf(found), user, describe({ user, newest, unread: 0 }, false), found);
  }
  const focused = document.activeElement;
  updateChildren(find("conversations"), [...rows.values()]);
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus();
  const hint = text ? "No contact, message or file has this text." : "No conversations yet.";
  find("list-hint").textContent = rows.size > 0 ? "" : hint;
  showUnread(conversations, session.recipient);
}

/** @param {Session} session @param {string} user @param {Message} [found] */
const createRow = (session, user, found) =>
  create(
    "li",
    {},
    createButton({}, () => session.open(user, found)),
  );

/** @param {Conversation} conversation @param {boolean} isBlocked */
function describe({ user, newest, unread, muted }, isBlocked) {
  const badges = create("span", { className: "badges" });
  if (muted) badges.append(createIcon("muted", "Muted"));
  if (unread > 0)
    badges.append(
      create(
        "span",
        { className: "unread", role: "img", ariaLabel: `${unread} unread` },
        String(unread),
      ),
    );
  const preview = isBlocked ? "Blocked" : summarize(newest).slice(0, PREVIEW_CHARACTERS_MAX);
  return [
    createAvatar(user),
    create("bdi", { className: "name line" }, user),
    badges,
    create("bdi", { className: "preview line" }, preview),
    createTime(newest.writtenAt, "clock-or-day"),
  ];
}

/** @param {Conversation[]} conversations @param {string} recipient */
function showUnread(conversations, recipient) {
  const countUnread = (/** @type {Conversation[]} */ some) =>
    some.reduce((sum, { unread, muted }) => sum + (muted ? 0 : unread), 0);
  const total = countUnread(conversations);
  const elsewhere = countUnread(conversations.filter(({ user }) => user !== recipient));
  const here = conversations.find(({ user }) => user === recipient)?.unread ?? 0;
  // On a narrow screen, only this number shows that another user has written.
  find("unread-elsewhere").textContent = String(elsewhere || "");
  find("unread-here").textContent = String(here || "");
  const title = recipient ? `${isolate(recipient)} – Switchboard` : "Switchboard";
  document.title = total > 0 ? `(${total}) ${title}` : title;
  navigator.setAppBadge?.(total).catch(() => undefined);
}
