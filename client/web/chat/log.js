/**
 * The messages of one conversation. It loads earlier messages when the user scrolls up. Each page
 * is a list of its own. Distant pages are emptied and keep only their height, so the work for a
 * frame does not grow with the number of messages.
 */

/** @typedef {import("./client/index.js").Message} Message */
/** @typedef {{message?: Message, mark?: string, item?: Element, isFound?: boolean}} Entry */

export const PAGE_SIZE = 25;
/** This many pages keep their items although they are far from the visible part. */
const DISTANT_PAGES_MAX = 20;
/** Earlier messages are loaded this many screens before they become visible. */
const SCREENS_AHEAD = 6;
const STATES = ["waiting", "sent", "delivered", "read", "failed"];
const TIME = new Intl.DateTimeFormat([], { timeStyle: "short" });
const DATE_AND_TIME = new Intl.DateTimeFormat([], { dateStyle: "medium", timeStyle: "short" });

const isReceived = ({ state }) => ["unread", "shown"].includes(state);
/** The other user can give a message the id of one of this user. */
const keyOf = (message) => (isReceived(message) ? `received ${message.id}` : message.id);

export class Log {
  #user = "";
  /** Where the next page ends; undefined at the start of the conversation. */
  #before;
  #isLoading = false;
  /** All loaded messages by `keyOf`, with their item if they have one. */
  #entries = new Map();
  /** The entries of each page. @type {WeakMap<Element, Entry[]>} */
  #pages = new WeakMap();
  /** Distant pages that have items, in the order in which they have left the view. */
  #distant = new Set();
  #observer;
  #height = 0;
  /** Received messages that are on the page, but that nobody has seen yet. */
  #unseen = new Set();

  constructor(scroller, { loadPage, markShown, retry, cancel }) {
    this.scroller = scroller;
    this.loadPage = loadPage;
    this.markShown = markShown;
    this.#observer = new IntersectionObserver((changes) => this.#updatePages(changes), {
      root: scroller,
      rootMargin: "300% 0px",
    });
    scroller.addEventListener("click", ({ target }) => {
      const { id, action } = target.closest("button")?.dataset ?? {};
      if (id) (action === "retry" ? retry : cancel)(id);
    });
    scroller.addEventListener("scroll", () => this.#loadEarlier());
    document.addEventListener("visibilitychange", () => this.#reportShown());
    new ResizeObserver(() => this.#handleResize()).observe(scroller);
  }

  /** Shows the end of a conversation, or the message `found`. */
  async open(user, found) {
    const foundKey = found && keyOf(found);
    this.#user = user;
    this.#before = undefined;
    this.#entries.clear();
    this.#distant.clear();
    this.#observer.disconnect();
    this.#unseen.clear();
    const newest = this.#createPage();
    this.scroller.replaceChildren(newest);
    if (!user) return;
    const { before, ...loaded } = await this.loadPage(user);
    // This conversation or another one was opened in the meantime.
    if (!newest.isConnected) return;
    this.#before = before;
    // Messages that have arrived in the meantime come after the page.
    this.#pages.get(newest).unshift(...this.#registerPage(loaded));
    this.#fill(newest);
    this.scroller.scrollTop = this.scroller.scrollHeight;
    while (foundKey && !this.#entries.has(foundKey) && this.#before !== undefined) {
      await this.#prependPage();
      if (!newest.isConnected) return;
    }
    if (foundKey) this.#reveal(foundKey);
    this.#reportShown();
    requestAnimationFrame(() => this.#loadEarlier());
  }

  /** Scrolls to a loaded message, and marks it. */
  #reveal(id) {
    const entry = this.#entries.get(id);
    if (!entry) return;
    entry.isFound = true;
    this.#fill([...this.scroller.children].find((page) => this.#pages.get(page).includes(entry)));
    entry.item.scrollIntoView({ block: "center" });
  }

  add(message) {
    const { scroller } = this;
    const isAtEnd = scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight < 80;
    if (this.#pages.get(scroller.lastElementChild).length >= PAGE_SIZE)
      scroller.append(this.#createPage());
    this.#pages.get(scroller.lastElementChild).push(...this.#register([message]));
    this.#fill(scroller.lastElementChild);
    if (isAtEnd || message.state === "waiting") scroller.scrollTop = scroller.scrollHeight;
    this.#reportShown();
  }

  /** Shows a state, unless the message has a higher one. A failed message may get any state. */
  setState(id, state, refusal) {
    const { message, item } = this.#entries.get(id) ?? {};
    const current = STATES.indexOf(message?.state);
    if (current < 0 || (STATES.indexOf(state) <= current && message.state !== "failed")) return;
    Object.assign(message, { state, refusal });
    if (item) showState(item, message);
  }

  async #loadEarlier() {
    const { scroller } = this;
    if (this.#isLoading || this.#before === undefined) return;
    if (scroller.scrollTop >= SCREENS_AHEAD * scroller.clientHeight) return;
    this.#isLoading = true;
    await this.#prependPage().finally(() => (this.#isLoading = false));
    // No scroll event follows if the user is back at the top before the next frame.
    requestAnimationFrame(() => this.#loadEarlier());
  }

  async #prependPage() {
    const { scroller } = this;
    const oldest = scroller.firstElementChild;
    const { before, ...loaded } = await this.loadPage(this.#user, this.#before);
    // A conversation was opened in the meantime, or another call has added the page.
    if (oldest !== scroller.firstElementChild) return;
    this.#before = before;
    const fromEnd = scroller.scrollHeight - scroller.scrollTop;
    const page = this.#createPage();
    // Screen readers must not announce these messages as new ones.
    page.ariaLive = "off";
    this.#pages.get(page).push(...this.#registerPage(loaded));
    this.#fill(page);
    scroller.prepend(page);
    scroller.scrollTop = scroller.scrollHeight - fromEnd;
    this.#reportShown();
  }

  /** @returns {HTMLOListElement} */
  #createPage() {
    const page = document.createElement("ol");
    this.#pages.set(page, []);
    this.#observer.observe(page);
    return page;
  }

  /** Like `#register`, with an entry for each gap and each change of the key. */
  #registerPage({ messages, gaps = [], keyChanges = [] }) {
    const marksAt = (position) => [
      ...(keyChanges.includes(position) ? [{ mark: "The safety number has changed." }] : []),
      ...(gaps.includes(position) ? [{ mark: "Messages are missing here." }] : []),
    ];
    const entries = messages.flatMap((message, at) => [...marksAt(at), ...this.#register([message])]);
    return [...entries, ...marksAt(messages.length)];
  }

  /** Returns entries for the messages that are not in the log yet. @param {Message[]} messages */
  #register(messages) {
    const added = [];
    for (const message of messages) {
      if (this.#entries.has(keyOf(message))) {
        this.setState(keyOf(message), message.state, message.refusal);
        continue;
      }
      const entry = { message, item: undefined };
      this.#entries.set(keyOf(message), entry);
      if (message.state === "unread") this.#unseen.add(message.id);
      added.push(entry);
    }
    return added;
  }

  /** Creates the missing items of a page. @param {HTMLOListElement} page */
  #fill(page) {
    for (const [at, entry] of this.#pages.get(page).entries()) {
      entry.item ??= page.insertBefore(
        entry.mark ? createMark(entry.mark) : createItem(entry.message),
        page.children[at] ?? null,
      );
      if (entry.isFound) entry.item.ariaCurrent = "true";
    }
    page.style.height = "";
  }

  /** @param {IntersectionObserverEntry[]} changes */
  #updatePages(changes) {
    for (const { target: page, isIntersecting } of changes) {
      this.#distant.delete(page);
      if (isIntersecting) this.#fill(page);
      else this.#distant.add(page);
    }
    const surplus = [...this.#distant].slice(0, -DISTANT_PAGES_MAX);
    const heights = surplus.map((page) => page.getBoundingClientRect().height);
    for (const [at, page] of surplus.entries()) {
      this.#distant.delete(page);
      // A hidden log has no heights, and the last page gets the new messages.
      if (heights[at] === 0 || !page.nextSibling) continue;
      page.style.height = `${heights[at]}px`;
      page.ariaLive = "off";
      page.replaceChildren();
      for (const entry of this.#pages.get(page)) entry.item = undefined;
    }
  }

  /** A notice or the keyboard of a phone must not cover the newest message. */
  #handleResize() {
    const { scroller } = this;
    const height = scroller.clientHeight;
    if (height > 0 && height < this.#height) scroller.scrollTop += this.#height - height;
    this.#height = height;
    this.#reportShown();
  }

  #reportShown() {
    if (document.visibilityState !== "visible" || this.#unseen.size === 0) return;
    // On a narrow screen, the list of conversations hides the log.
    if (this.scroller.clientHeight === 0) return;
    const ids = [...this.#unseen];
    this.#unseen.clear();
    this.markShown(this.#user, ids).catch(() => ids.forEach((id) => this.#unseen.add(id)));
  }
}

function createItem(message) {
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
  if (!isReceived(message)) {
    item.className = "own";
    const state = document.createElement("span");
    state.className = "state";
    details.append(" ", state);
  }
  item.append(details);
  if (!isReceived(message)) showState(item, message);
  return item;
}

/** Shows the state of an own message, and what the user can do about it. */
function showState(item, { id, state, refusal }) {
  const element = item.querySelector(".state");
  if (!element) return;
  element.dataset.state = state;
  element.textContent = state === "failed" ? "not delivered" : state;
  element.title = refusal ?? "";
  item.querySelector("button")?.remove();
  const action = { waiting: "cancel", failed: "retry" }[state];
  if (!action) return;
  const button = document.createElement("button");
  Object.assign(button, { type: "button", className: `quiet ${action}` });
  Object.assign(button.dataset, { id, action });
  button.ariaLabel = action === "retry" ? "Try again" : "Cancel";
  element.after(button);
}

/** A mark is no message, so it is no list item for screen readers. */
function createMark(text) {
  const item = document.createElement("li");
  Object.assign(item, { className: "mark", role: "note", textContent: text });
  return item;
}
