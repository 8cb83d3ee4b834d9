/**
 * The messages of one conversation. It loads earlier messages when the user scrolls up. Each page
 * is a list of its own, because the browser skips the layout of lists that are not visible.
 */

/** Earlier messages are loaded this many screens before they become visible. */
const SCREENS_AHEAD = 6;
const STATES = ["waiting", "sent", "delivered", "read", "failed"];
const TIME = new Intl.DateTimeFormat([], { timeStyle: "short" });
const DATE_AND_TIME = new Intl.DateTimeFormat([], { dateStyle: "medium", timeStyle: "short" });

export class Log {
  #user = "";
  /** Where the next page ends; undefined at the start of the conversation. */
  #before;
  #isLoading = false;
  /** By the id of the message. */
  #items = new Map();
  /** Received messages that are on the page, but that nobody has seen yet. */
  #unseen = new Set();

  constructor(scroller, { loadPage, markShown }) {
    this.scroller = scroller;
    this.loadPage = loadPage;
    this.markShown = markShown;
    scroller.addEventListener("scroll", () => this.#loadEarlier());
    document.addEventListener("visibilitychange", () => this.#reportShown());
  }

  async open(user) {
    this.#user = user;
    this.#before = undefined;
    this.#items.clear();
    this.#unseen.clear();
    const newest = document.createElement("ol");
    this.scroller.replaceChildren(newest);
    if (!user) return;
    const { messages, before } = await this.loadPage(user);
    // This conversation or another one was opened in the meantime.
    if (newest !== this.scroller.lastElementChild) return;
    this.#before = before;
    // Messages that have arrived in the meantime come after the page.
    newest.prepend(...this.#create(messages));
    this.scroller.scrollTop = this.scroller.scrollHeight;
    this.#reportShown();
  }

  add(message) {
    const { scroller } = this;
    const isAtEnd = scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight < 80;
    scroller.lastElementChild.append(...this.#create([message]));
    if (isAtEnd || message.state === "waiting") scroller.scrollTop = scroller.scrollHeight;
    this.#reportShown();
  }

  /** Shows a state, unless the message has a higher one. */
  setState(id, state) {
    const element = this.#items.get(id)?.querySelector(".state");
    if (!element || STATES.indexOf(state) <= STATES.indexOf(element.dataset.state)) return;
    element.dataset.state = element.textContent = state;
  }

  async #loadEarlier() {
    const { scroller } = this;
    if (this.#isLoading || this.#before === undefined) return;
    if (scroller.scrollTop >= SCREENS_AHEAD * scroller.clientHeight) return;
    this.#isLoading = true;
    const oldest = scroller.firstElementChild;
    const loading = this.loadPage(this.#user, this.#before);
    const { messages, before } = await loading.finally(() => (this.#isLoading = false));
    // A conversation was opened in the meantime.
    if (oldest !== scroller.firstElementChild) return;
    this.#before = before;
    const fromEnd = scroller.scrollHeight - scroller.scrollTop;
    const page = document.createElement("ol");
    page.append(...this.#create(messages));
    scroller.prepend(page);
    scroller.scrollTop = scroller.scrollHeight - fromEnd;
    this.#reportShown();
  }

  /** Creates the items of messages that are not on the page yet. */
  #create(messages) {
    const created = [];
    for (const message of messages) {
      if (this.#items.has(message.id)) {
        this.setState(message.id, message.state);
        continue;
      }
      const item = createItem(message);
      this.#items.set(message.id, item);
      if (message.state === "unread") this.#unseen.add(message.id);
      created.push(item);
    }
    return created;
  }

  #reportShown() {
    if (document.visibilityState !== "visible" || this.#unseen.size === 0) return;
    const ids = [...this.#unseen];
    this.#unseen.clear();
    this.markShown(this.#user, ids).catch(() => ids.forEach((id) => this.#unseen.add(id)));
  }
}

function createItem(message) {
  const isReceived = ["unread", "shown"].includes(message.state);
  const item = document.createElement("li");
  item.append(message.text ?? `${message.data?.length ?? 0} bytes of data`);
  const details = document.createElement("span");
  details.className = "details";
  const time = document.createElement("time");
  // The clock of the sender may show a time that no date can represent.
  const written = new Date(Math.min(message.writtenAt, 8.64e15));
  const isToday = written.toDateString() === new Date().toDateString();
  time.dateTime = written.toISOString();
  time.textContent = (isToday ? TIME : DATE_AND_TIME).format(written);
  details.append(time);
  if (!message.encrypted) details.prepend("not encrypted · ");
  if (!isReceived) {
    item.className = "own";
    const state = document.createElement("span");
    state.className = "state";
    state.dataset.state = state.textContent = message.state;
    details.append(" ", state);
  }
  item.append(details);
  return item;
}
