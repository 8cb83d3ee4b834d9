import { createTime, toDate } from "../format.js";
import { create, updateChildren } from "../page.js";
import { Bubble } from "./bubble.js";

/** @typedef {Bubble | {note: string, className?: string}} LogEntry */

/** @param {Bubble} bubble */
const dayOf = ({ message }) => toDate(message.writtenAt).toDateString();

/** Consecutive messages of the log. Days and notes are no list items, so they divide it into lists. */
export class LogPage {
  element = create("div");
  /** @type {LogEntry[]} */
  entries = [];
  /** The day or note that an entry shows. @type {WeakMap<LogEntry, HTMLElement>} */
  #marks = new WeakMap();

  get bubbles() {
    return this.entries.filter((entry) => entry instanceof Bubble);
  }

  /** The rendered messages, if any part of this page is on the screen. @param {DOMRect} screen */
  findNear(screen) {
    const { top, bottom } = this.element.getBoundingClientRect();
    const isOnScreen = Math.min(bottom, screen.bottom) > Math.max(top, screen.top);
    return isOnScreen ? this.bubbles.filter((bubble) => bubble.isRendered) : [];
  }

  get lastDay() {
    const last = this.entries.findLast((entry) => entry instanceof Bubble);
    return last && dayOf(last);
  }

  /** @param {string | undefined} previousDay The day of the message before this page. */
  fill(previousDay) {
    /** The children of the page, each with its items if it is a list. @type {Map<Element, Node[] | undefined>} */
    const children = new Map();
    /** @type {Node[] | undefined} */
    let items;
    let day = previousDay;
    for (const entry of this.entries) {
      if (!(entry instanceof Bubble) || dayOf(entry) !== day) {
        children.set(this.#markOf(entry), undefined);
        items = undefined;
      }
      if (!(entry instanceof Bubble)) continue;
      day = dayOf(entry);
      if (!items) {
        const list = entry.element.parentElement;
        items = [];
        children.set(list && !children.has(list) ? list : create("ol"), items);
      }
      items.push(entry.element);
    }
    for (const [list, items] of children) if (items) updateChildren(list, items);
    updateChildren(this.element, [...children.keys()]);
    this.element.style.height = "";
  }

  /** @param {number} height */
  empty(height) {
    this.element.style.height = `${height}px`;
    this.element.ariaLive = "off";
    this.element.replaceChildren();
    this.#marks = new WeakMap();
    for (const entry of this.entries) if (entry instanceof Bubble) entry.release();
  }

  /** @param {LogEntry} entry */
  #markOf(entry) {
    const mark =
      this.#marks.get(entry) ??
      (entry instanceof Bubble
        ? create("p", { className: "mark" }, createTime(entry.message.writtenAt, "day"))
        : create("p", { className: entry.className ?? "mark", role: "note" }, entry.note));
    this.#marks.set(entry, mark);
    return mark;
  }
}
