/** How times, names and texts appear. */
/** @import { Message } from "./client/index.js" */
import { create } from "./page.js";

const DAY_MS = 86_400_000;
const REFRESH_MS = 30_000;
const TIME = new Intl.DateTimeFormat([], { timeStyle: "short" });
const WEEKDAY = new Intl.DateTimeFormat([], { weekday: "long" });
const DATE = new Intl.DateTimeFormat([], { dateStyle: "medium" });
const UNIT_SECONDS = Object.entries({ week: 604_800, day: 86_400, hour: 3_600, minute: 60 });
const GRAPHEMES = new Intl.Segmenter();
/** An address ends at invisible characters, which could make it look like another one. */
const ADDRESS = /\bhttps?:\/\/[^\s\p{C}<>"“”«»、。，！？（）]{1,2000}/giu;

/** A sender's clock may show a time that no date can represent. @param {number} time */
export const toDate = (time) => new Date(Math.min(time, 8.64e15));

/** @param {Date} date @param {string} style */
function formatTime(date, style) {
  if (style === "clock") return TIME.format(date);
  const midnights = new Date().setHours(0, 0, 0, 0) - new Date(date).setHours(0, 0, 0, 0);
  const days = Math.round(midnights / DAY_MS);
  if (days === 0) return style === "day" ? "Today" : TIME.format(date);
  if (days === 1) return "Yesterday";
  return (days > 1 && days < 7 ? WEEKDAY : DATE).format(date);
}

/** @param {number} time @param {"clock" | "day" | "clock-or-day"} style */
export function createTime(time, style) {
  const date = toDate(time);
  return create(
    "time",
    { dateTime: date.toISOString(), className: style },
    formatTime(date, style),
  );
}

function refreshDays() {
  for (const time of document.querySelectorAll("time")) {
    if (time.className === "clock") continue;
    const text = formatTime(new Date(time.dateTime), time.className);
    if (time.textContent !== text) time.textContent = text;
  }
}
setInterval(refreshDays, REFRESH_MS);
document.addEventListener("visibilitychange", refreshDays);

/** Keeps the direction of a name from changing the sentence around it. @param {string} name */
export const isolate = (name) => `\u2068${name.replace(/\p{Bidi_Control}/gu, "\ufffd")}\u2069`;

/** @param {string} user */
export function createAvatar(user) {
  const words = user
    .split(/[\s._@-]+/)
    .filter(Boolean)
    .slice(0, 2);
  const initials = words.map((word) => GRAPHEMES.segment(word).containing(0)?.segment);
  const avatar = create("span", { className: "avatar", ariaHidden: "true" });
  avatar.dataset.initials = initials.join("").toUpperCase();
  const hue = [...user].reduce((sum, letter) => (sum * 47 + letter.charCodeAt(0)) % 360, 0);
  avatar.style.setProperty("--hue", String(hue));
  return avatar;
}

/** @param {number} seconds */
export function formatDuration(seconds) {
  const [unit, length] = UNIT_SECONDS.find(([, length]) => seconds % length === 0) ?? ["second", 1];
  return (seconds / length).toLocaleString("en", { style: "unit", unit, unitDisplay: "long" });
}

/** What the author has typed. @param {Message} message */
export const typedText = ({ file, text = "" }) => file?.caption ?? text;

/** The text for a list or a quote. @param {Message} message */
export function summarize({ from, text, data, file, timerSeconds }) {
  if (file) return `📎 ${file.caption || file.name}`;
  if (timerSeconds === 0) return `${isolate(from)} has turned off disappearing messages.`;
  if (timerSeconds)
    return `${isolate(from)} lets new messages disappear after ${formatDuration(timerSeconds)}.`;
  return text ?? `${data?.length ?? 0} bytes of data`;
}

/** Removes the punctuation of the sentence, and brackets that it has opened. @param {string} text */
function trimAddress(text) {
  let unopened = text.split(/[)\]]/).length - text.split(/[([]/).length;
  let end = text.length;
  while (".,;:!?'".includes(text[end - 1]) || (")]".includes(text[end - 1]) && unopened-- > 0))
    end--;
  return text.slice(0, end);
}

/** Makes links of the web addresses in a text. @param {string} text @returns {Node[]} */
export function linkify(text) {
  const nodes = [];
  let end = 0;
  for (const { 0: found, index } of text.matchAll(ADDRESS)) {
    const address = trimAddress(found);
    if (!URL.canParse(address)) continue;
    const { href, origin, username, password } = new URL(address);
    if (username || password) continue;
    // A host with letters that resemble others appears as the browser will request it.
    const label = `${address.toLowerCase()}/`.startsWith(`${origin}/`) ? address : href;
    const link = create(
      "a",
      { href, target: "_blank", rel: "noopener noreferrer", dir: "ltr" },
      label,
    );
    nodes.push(new Text(text.slice(end, index)), link);
    end = index + address.length;
  }
  return [...nodes, new Text(text.slice(end))];
}
