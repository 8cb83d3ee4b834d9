/**
 * The messages of one conversation. It loads earlier pages when the user scrolls up. Distant pages
 * are emptied and keep only their height, so the work for a frame does not grow with their number.
 */
/** @import { Message, Messenger, Page } from "../client/index.js" */
/** @import { Bubble } from "./bubble.js" */
import { find, onClick, showingErrors } from "../page.js";
import { keyOf } from "../session.js";
import { LogPage } from "./log_page.js";

const PAGE_SIZE = 25;
/** This many pages keep their items although they are far from the visible part. */
const DISTANT_PAGES_MAX = 20;
/** Earlier messages are loaded this many screens before they become visible. */
const SCREENS_AHEAD = 6;
const END_PIXELS = 80;

const scroller = find("log");

export class Log {
  /** All loaded messages by `keyOf`. @type {Map<string, Bubble>} */
  bubbles = new Map();
  #messenger;
  #createBubble;
  #user = "";
  /** Where the next page ends; undefined at the start of the conversation. @type {number | undefined} */
  #before;
  #isLoading = false;
  /** Oldest first. Each `open` makes a new array. @type {LogPage[]} */
  #pages = [];
  /** Distant pages that have items, in the order in which they have left the view. @type {Set<LogPage>} */
  #distant = new Set();
  /** The ids of loaded messages that the user has not seen. @type {Set<string>} */
  #unseen = new Set();
  #followsEnd = true;
  #scrollTop = 0;
  #distances = new IntersectionObserver((changes) => this.#updatePages(changes), {
    root: scroller,
    rootMargin: "300% 0px",
  });
  /** A growing message or the keyboard of a phone must not hide the newest message. */
  #sizes = new ResizeObserver(() => this.#followsEnd && this.#scrollToEnd());

  /** @param {Messenger} messenger @param {(message: Message) => Bubble} createBubble */
  constructor(messenger, createBubble) {
    this.#messenger = messenger;
    this.#createBubble = createBubble;
    scroller.addEventListener("scroll", () => this.#handleScroll());
    document.addEventListener("visibilitychange", () => this.#reportShown());
    onClick("to-end", () => {
      this.#scrollToEnd();
      scroller.focus();
    });
  }

  /** Shows the end of a conversation, or a message. @param {string} user @param {Message} [found] */
  async open(user, found) {
    this.#user = user;
    this.#before = undefined;
    for (const bubble of this.bubbles.values()) bubble.release();
    for (const collection of [this.bubbles, this.#distant, this.#unseen]) collection.clear();
    this.#distances.disconnect();
    this.#sizes.disconnect();
    this.#sizes.observe(scroller);
    // This page gets the messages that arrive from now on.
    const pages = [this.#createPage()];
    this.#pages = pages;
    scroller.replaceChildren(pages[0].element);
    this.#scrollToEnd();
    if (user) await this.#prependPage();
    if (found && pages === this.#pages) await this.reveal(found);
    requestAnimationFrame(this.#loadEarlier);
  }

  /** Scrolls to a message, and marks it. @param {Message} message */
  async reveal(message) {
    const pages = this.#pages;
    while (!this.bubbles.has(keyOf(message)) && this.#before !== undefined) {
      await this.#prependPage();
      if (pages !== this.#pages) return;
    }
    const bubble = this.bubbles.get(keyOf(message));
    if (!bubble) return;
    this.#fill(pages.findIndex(({ entries }) => entries.includes(bubble)));
    scroller.querySelector("[aria-current]")?.removeAttribute("aria-current");
    bubble.element.ariaCurrent = "true";
    bubble.element.scrollIntoView({ block: "center" });
    this.#followsEnd = false;
    this.#handleScroll();
  }

  /** @param {Message} message */
  add(message) {
    let page = this.#pages[this.#pages.length - 1];
    if (page.entries.length >= PAGE_SIZE) {
      page = this.#createPage();
      this.#pages.push(page);
      scroller.append(page.element);
    }
    page.entries.push(...this.#register(message));
    this.#fill(this.#pages.length - 1);
    if (message.state === "waiting") this.#scrollToEnd();
    this.#reportShown();
  }

  /** @param {Bubble} bubble */
  remove(bubble) {
    const index = this.#pages.findIndex(({ entries }) => entries.includes(bubble));
    const { entries } = this.#pages[index];
    entries.splice(entries.indexOf(bubble), 1);
    this.bubbles.delete(keyOf(bubble.message));
    bubble.release();
    this.#fill(index);
    // The next message may now be the first of its day.
    this.#fill(this.#pages.findIndex((page, at) => at > index && page.lastDay));
  }

  #scrollToEnd() {
    this.#followsEnd = true;
    scroller.scrollTop = scroller.scrollHeight;
    this.#scrollTop = scroller.scrollTop;
    find("to-end").hidden = true;
  }

  #handleScroll() {
    const { scrollHeight, scrollTop, clientHeight } = scroller;
    if (scrollHeight - scrollTop - clientHeight < END_PIXELS) this.#followsEnd = true;
    else if (scrollTop < this.#scrollTop) this.#followsEnd = false;
    this.#scrollTop = scrollTop;
    find("to-end").hidden = this.#followsEnd;
    this.#reportShown();
    void this.#loadEarlier();
  }

  #loadEarlier = showingErrors(async () => {
    if (this.#isLoading || this.#before === undefined) return;
    if (scroller.scrollTop >= SCREENS_AHEAD * scroller.clientHeight) return;
    this.#isLoading = true;
    try {
      await this.#prependPage();
    } finally {
      this.#isLoading = false;
    }
    // No scroll event follows if the user is back at the top before the next frame.
    requestAnimationFrame(this.#loadEarlier);
  });

  async #prependPage() {
    const oldest = this.#pages[0];
    const loaded = await this.#messenger.history(this.#user, {
      before: this.#before,
      count: PAGE_SIZE,
    });
    // A conversation was opened in the meantime, or another call has added the page.
    if (oldest !== this.#pages[0]) return;
    this.#keepPosition(() => {
      this.#before = loaded.before;
      const page = this.#createPage();
      // Screen readers must not announce these messages as new ones.
      page.element.ariaLive = "off";
      page.entries = this.#registerPage(loaded);
      this.#pages.unshift(page);
      this.#fill(0);
      // Its first day may have begun on the new page.
      this.#fill(1);
      scroller.prepend(page.element);
    });
    this.#reportShown();
  }

  /** Keeps the visible messages in place. @param {() => void} changeAbove */
  #keepPosition(changeAbove) {
    const { scrollHeight, scrollTop } = scroller;
    changeAbove();
    const growth = scroller.scrollHeight - scrollHeight;
    scroller.scrollTop = scrollTop + growth;
    this.#scrollTop += scroller.scrollTop - scrollTop;
  }

  #createPage() {
    const page = new LogPage();
    this.#distances.observe(page.element);
    this.#sizes.observe(page.element);
    return page;
  }

  /** Like `#register`, with a note for each gap and each change of the key. @param {Page} page */
  #registerPage({ messages, gaps = [], keyChanges = [] }) {
    const notesAt = (/** @type {number} */ position) => [
      ...(keyChanges.includes(position) ? [{ note: "The safety number has changed." }] : []),
      ...(gaps.includes(position) ? [{ note: "Messages are missing here." }] : []),
    ];
    const entries = messages.flatMap((message, at) => [...notesAt(at), ...this.#register(message)]);
    return [...entries, ...notesAt(messages.length)];
  }

  /** Returns a new bubble, or none if the log has the message. @param {Message} message */
  #register(message) {
    const known = this.bubbles.get(keyOf(message));
    known?.setState(message.state, message.refusal);
    if (known) return [];
    const bubble = this.#createBubble(message);
    this.bubbles.set(keyOf(message), bubble);
    if (message.state === "unread") this.#unseen.add(message.id);
    return [bubble];
  }

  /** @param {number} index */
  #fill(index) {
    const previous = this.#pages.findLast((page, at) => at < index && page.lastDay);
    this.#pages[index]?.fill(previous?.lastDay);
  }

  /** @param {IntersectionObserverEntry[]} changes */
  #updatePages(changes) {
    for (const { target, isIntersecting } of changes) {
      const index = this.#pages.findIndex(({ element }) => element === target);
      if (index < 0) continue;
      this.#distant.delete(this.#pages[index]);
      if (isIntersecting) this.#fill(index);
      else this.#distant.add(this.#pages[index]);
    }
    const surplus = [...this.#distant].slice(0, -DISTANT_PAGES_MAX);
    const heights = surplus.map(({ element }) => element.getBoundingClientRect().height);
    for (const [at, page] of surplus.entries()) {
      this.#distant.delete(page);
      // A hidden log has no heights, and the last page gets the new messages.
      if (heights[at] > 0 && page !== this.#pages.at(-1)) page.empty(heights[at]);
    }
  }

  #reportShown() {
    if (document.hidden || !this.#followsEnd || this.#unseen.size === 0) return;
    const [user, ids] = [this.#user, [...this.#unseen]];
    this.#unseen.clear();
    this.#messenger.markShown(user, ids).catch(() => {
      if (user === this.#user) for (const id of ids) this.#unseen.add(id);
    });
  }
}
