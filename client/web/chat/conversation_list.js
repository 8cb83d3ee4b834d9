/** The list of conversations. During a search, it has the messages that were found. */
import { find, showError } from "./page.js";

/** @type {import("./page.js").Messenger} */
let messenger;
/** Opens a conversation, possibly at a message. @type {(user: string, found?: object) => void} */
let onChoose;
/** The user of the open conversation; empty if there is none. */
let recipient = "";
let isLoading = false;
let isStale = false;

/** @param {import("./page.js").Messenger} opened @param {typeof onChoose} choose */
export function startConversationList(opened, choose) {
  [messenger, onChoose] = [opened, choose];
  for (const type of ["message", "shown", "history", "accessChanged"]) messenger.on(type, updateList);
}

/** Marks the open conversation. On a narrow screen, it replaces the list. @param {string} user */
export function selectConversation(user) {
  recipient = user;
  find("app").classList.remove("shows-list");
  void updateList();
}

/** All calls during one query share the next query. */
async function updateList() {
  isStale = true;
  if (isLoading) return;
  isLoading = true;
  while (isStale) {
    isStale = false;
    await loadList().catch(showError);
  }
  isLoading = false;
}

async function loadList() {
  const text = find("search").value.trim();
  const conversations = await messenger.conversations();
  const { blocked } = await messenger.accessList();
  const items = text
    ? (await messenger.search(text)).map(createFoundItem)
    : conversations.map((it) => createConversationItem(it, blocked.includes(it.user)));
  replaceItems(items);
  find("list-hint").textContent =
    items.length > 0 ? "" : text ? "No message has this text." : "No conversations yet.";
  // On a narrow screen, only this number shows that another user has written.
  const others = conversations.filter(({ user }) => user !== recipient);
  find("unread-elsewhere").textContent = others.reduce((sum, { unread }) => sum + unread, 0) || "";
}

/** Keeps the keyboard's focus at its place in the list. @param {HTMLElement[]} items */
function replaceItems(items) {
  const list = find("conversations");
  const focused = [...list.children].findIndex((item) => item.contains(document.activeElement));
  list.replaceChildren(...items);
  items[focused]?.firstChild.focus();
}

function createConversationItem({ user, newest, unread }, isBlocked) {
  const item = createItem(isBlocked ? { ...newest, text: "Blocked" } : newest, unread, () => onChoose(user));
  item.firstChild.setAttribute("aria-current", String(user === recipient));
  return item;
}

const createFoundItem = (message) =>
  createItem(message, 0, () => onChoose(message.conversation, message));

function createItem(message, unread, onClick) {
  const button = document.createElement("button");
  button.type = "button";
  const name = document.createElement("span");
  name.textContent = message.conversation;
  const preview = document.createElement("span");
  preview.className = "preview";
  preview.dir = "auto";
  preview.textContent = message.text ?? "data";
  button.append(name);
  if (unread > 0) {
    const badge = document.createElement("span");
    badge.className = "unread";
    badge.textContent = String(unread);
    badge.setAttribute("aria-label", `${unread} unread`);
    button.append(badge);
  }
  button.append(preview);
  button.addEventListener("click", onClick);
  const item = document.createElement("li");
  item.append(button);
  return item;
}

find("search").addEventListener("input", updateList);

find("show-list").addEventListener("click", () => {
  find("app").classList.add("shows-list");
  // Not the field for the search, because it would open the keyboard of a phone.
  (find("conversations").querySelector("button") ?? find("new-conversation")).focus();
});

find("close-list").addEventListener("click", () => {
  find("app").classList.remove("shows-list");
  find("show-list").focus();
});
