/**
 * The messages of one conversation. It loads earlier pages when the user scrolls up. Distant pages
 * are emptied and keep only their height, so the work for a frame does not grow with their number.
 *
 * The log follows its end, but never so far that an unread message leaves the screen.
 */
/** @import { Message, Messenger, Page } from "../client/index.js" */
/** @import { Bubble } from "./bubble.js" */
/** @import { LogEntry } from "./log_page.js" */
import { hasAttention, onAttention } from "../attention.js";
import { find, onClick, showingErrors } from "../page.js";
import { keyOf } from "../session.js";
import { LogPage } from "./log_page.js";
import { UnreadMessages } from "./unread_messages.js";

const PAGE_SIZE = 25;
/** This many pages keep their items although they are far from the visible part. */
const DISTANT_PAGES_MAX = 20;
/** Earlier messages are loaded this many screens before they become visible. */
const SCREENS_AHEAD = 6;
const END_PIXELS = 80;
/** The room above the first unread message, for the divider and the day. */
const DIVIDER_PIXELS = 96;
/** How often the log looks which messages are on the screen, while they change. */
const READ_INTERVAL_MS = 200;
const DIVIDER = { note: "Unread messages", className: "divider" };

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
  #unread;
  #readTimer = 0;
  /** Until the log has its position, it does not scroll and nothing counts as read. */
  #isOpening = false;
  #followsEnd = true;
  #scrollTop = 0;
  #distances = new IntersectionObserver((changes) => this.#updatePages(changes), {
    root: scroller,
    rootMargin: "300% 0px",
  });
  /** A growing message or the keyboard of a phone must not hide the newest message. */
  #sizes = new ResizeObserver(() => {
    if (this.#followsEnd && !this.#isOpening) this.#follow();
    this.#reportSoon();
  });

  /** @param {Messenger} messenger @param {(message: Message) => Bubble} createBubble */
  constructor(messenger, createBubble) {
    this.#messenger = messenger;
    this.#createBubble = createBubble;
    this.#unread = new UnreadMessages(messenger, "");
    scroller.addEventListener("scroll", () => this.#handleScroll());
    scroller.addEventListener("attachmentready", () => this.#reportSoon());
    onAttention(() => this.#reportSoon());
    onClick("to-end", () => {
      this.#skipToEnd();
      scroller.focus();
    });
  }

  /**
   * Shows a conversation at `found`, or else at its first unread message or its end.
   * @param {string} user @param {Message} [found]
   */
  async open(user, found) {
    this.#user = user;
    this.#before = undefined;
    for (const bubble of this.bubbles.values()) bubble.release();
    for (const collection of [this.bubbles, this.#distant]) collection.clear();
    this.#unread = new UnreadMessages(this.#messenger, user);
    this.#distances.disconnect();
    this.#sizes.disconnect();
    this.#sizes.observe(scroller);
    // This page gets the messages that arrive from now on.
    const pages = [this.#createPage()];
    this.#pages = pages;
    scroller.replaceChildren(pages[0].element);
    this.#scrollToEnd();
    this.#isOpening = true;
    try {
      if (user) await this.#loadUnread();
      if (pages !== this.#pages) return;
      this.#moveDivider(this.#findFirstUnread());
      if (found) await this.reveal(found);
      else this.#follow();
    } finally {
      if (pages === this.#pages) {
        this.#isOpening = false;
        scroller.ariaBusy = null;
      }
    }
    this.#reportSoon();
    requestAnimationFrame(this.#loadEarlier);
  }

  /** Loads the newest page, and earlier ones up to the first unread message. */
  async #loadUnread() {
    const unread = this.#unread;
    let [stored] = await Promise.all([unread.countStored(), this.#prependPage()]);
    while (unread === this.#unread && unread.size < stored && this.#before !== undefined) {
      scroller.ariaBusy = "true";
      const loaded = unread.size;
      await this.#prependPage();
      // Another tab or device may have shown the rest.
      if (unread.size === loaded) stored = await unread.countStored();
    }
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
    this.#fill(this.#indexOfPage(bubble));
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
    const beginsUnread = this.#unread.size === 0 && message.state === "unread";
    const [bubble] = this.#register(message);
    if (bubble) page.entries.push(bubble);
    this.#fill(this.#pages.length - 1);
    if (this.#isOpening) return;
    if (bubble && beginsUnread && (!hasAttention() || !this.#followsEnd)) this.#moveDivider(bubble);
    if (message.state === "waiting") {
      this.#moveDivider(undefined);
      this.#skipToEnd();
    }
  }

  /** For a message that was deleted, or shown in another tab or device. @param {Bubble} bubble */
  forgetUnread(bubble) {
    this.#unread.delete(bubble);
  }

  /** @param {Bubble} bubble */
  remove(bubble) {
    const index = this.#indexOfPage(bubble);
    const { entries } = this.#pages[index];
    entries.splice(entries.indexOf(bubble), 1);
    this.bubbles.delete(keyOf(bubble.message));
    this.#unread.delete(bubble);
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

  #skipToEnd() {
    this.#scrollToEnd();
    this.#report({ skipsEarlier: true });
  }

  /** Scrolls to the end, or to the first unread message if that would leave the screen. */
  #follow() {
    const first = this.#findFirstUnread();
    if (first && !first.isRendered) this.#fill(this.#indexOfPage(first));
    this.#scrollToEnd();
    if (!first) return;
    const findTop = () =>
      first.element.getBoundingClientRect().top - scroller.getBoundingClientRect().top;
    if (findTop() >= (this.#isOpening ? DIVIDER_PIXELS : 0)) return;
    this.#moveDivider(first);
    scroller.scrollTop += findTop() - DIVIDER_PIXELS;
    this.#scrollTop = scroller.scrollTop;
    this.#followsEnd = this.#isAtEnd();
    find("to-end").hidden = this.#followsEnd;
  }

  #isAtEnd() {
    return scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight < END_PIXELS;
  }

  #findFirstUnread() {
    if (this.#unread.size === 0) return undefined;
    return this.#pages.flatMap((page) => page.bubbles).find((it) => this.#unread.isAhead(it));
  }

  /** @param {LogEntry} entry */
  #indexOfPage(entry) {
    return this.#pages.findIndex(({ entries }) => entries.includes(entry));
  }

  /** Puts the divider before a message, or removes it. @param {Bubble | undefined} bubble */
  #moveDivider(bubble) {
    const previous = this.#indexOfPage(DIVIDER);
    if (previous >= 0) {
      const { entries } = this.#pages[previous];
      entries.splice(entries.indexOf(DIVIDER), 1);
      this.#fill(previous);
    }
    if (!bubble) return;
    const index = this.#indexOfPage(bubble);
    const { entries } = this.#pages[index];
    entries.splice(entries.indexOf(bubble), 0, DIVIDER);
    this.#fill(index);
  }

  #handleScroll() {
    const { scrollTop } = scroller;
    if (this.#isAtEnd()) {
      if (!this.#followsEnd && scrollTop > this.#scrollTop) this.#report({ skipsEarlier: true });
      this.#followsEnd = true;
    } else if (scrollTop < this.#scrollTop) this.#followsEnd = false;
    this.#scrollTop = scrollTop;
    find("to-end").hidden = this.#followsEnd;
    this.#reportSoon();
    void this.#loadEarlier();
  }

  #loadEarlier = showingErrors(async () => {
    if (this.#isLoading || this.#isOpening || this.#before === undefined) return;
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
    this.#unread.add(bubble);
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

  #reportSoon() {
    if (this.#readTimer || this.#unread.size === 0) return;
    this.#readTimer = setTimeout(() => {
      this.#readTimer = 0;
      this.#report({ skipsEarlier: false });
    }, READ_INTERVAL_MS);
  }

  /** Reports the messages on the screen as shown, and optionally those above it as skipped. */
  #report({ skipsEarlier = false }) {
    if (!hasAttention() || this.#isOpening || this.#unread.size === 0) return;
    const screen = scroller.getBoundingClientRect();
    this.#unread.markSeen(
      this.#pages.flatMap((page) => page.findNear(screen)),
      screen,
    );
    if (!skipsEarlier) return;
    const bubbles = this.#pages.flatMap((page) => page.bubbles);
    const isAbove = (/** @type {Bubble} */ bubble) =>
      !bubble.isRendered || bubble.element.getBoundingClientRect().top < screen.top;
    this.#unread.markSkipped(bubbles.filter((it) => this.#unread.isAhead(it) && isAbove(it)));
  }
}
