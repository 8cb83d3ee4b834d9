/** Numbers, sizes and times as text. */

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const TWO_DIGITS = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
/** Rounds as the servers and the commands do, so that equal sizes look equal. */
const TENTHS = new Intl.NumberFormat("en", {
  minimumFractionDigits: 1,
  maximumFractionDigits: 1,
  roundingMode: "halfEven",
  useGrouping: false,
});
const SECONDS_IN = { d: 86_400, h: 3_600, min: 60 };

/** @param {number | null} value */
export const formatNumber = (value) => (value === null ? "–" : WHOLE.format(value));

export const formatCount = (count, noun) =>
  `${formatNumber(count)} ${noun}${count === 1 ? "" : "s"}`;

/** A no-break space keeps the unit on the line of its number. */
export function formatBytes(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const unit = ["B", "KiB", "MiB", "GiB", "TiB"][power];
  return `${(power === 0 ? WHOLE : TENTHS).format(bytes / 1024 ** power)}\u00a0${unit}`;
}

/** @param {number | null} us */
export function formatLatency(us) {
  if (us === null) return "–";
  return us < 1e6 ? `${TWO_DIGITS.format(us / 1e3)} ms` : `${TWO_DIGITS.format(us / 1e6)} s`;
}

/** In the largest unit that fits. */
export function formatDuration(ms) {
  const seconds = Math.max(0, ms / 1000);
  const [unit, size] = Object.entries(SECONDS_IN).find(([, size]) => seconds >= size) ?? ["s", 1];
  return `${Math.floor(seconds / size)} ${unit}`;
}

/** In the time zone of the browser, with the date unless it is today. */
export function formatTime(unixMs) {
  const [day, time] = new Date(unixMs).toLocaleString("sv").split(" ");
  return day === new Date().toLocaleDateString("sv") ? time : `${day} ${time}`;
}

const hex = (character) => character.codePointAt(0).toString(16).padStart(2, "0");
const escapeCharacter = (character) => `\\u{${character.codePointAt(0).toString(16)}}`;

/** Percent-encodes each byte. @param {string} base64 */
export const encodeBytes = (base64) => atob(base64).replace(/./gs, (byte) => `%${hex(byte)}`);

/**
 * Bytes of a user, which the API gives as text or else in base64. Characters that could hide or
 * reorder others are escaped, and so are the bytes that are not printable ASCII.
 * @param {string | undefined} text
 * @param {string | undefined} base64
 */
export function formatData(text, base64) {
  if (text !== undefined) return text.replace(/[\p{Cc}\p{Bidi_C}]/gu, escapeCharacter);
  return atob(base64).replace(/[^ -~]|\\/g, (byte) => (byte === "\\" ? "\\\\" : `\\x${hex(byte)}`));
}

/**
 * Like `formatData`, for a key or an id. It also shows the spaces that a reader would miss.
 * @param {string | undefined} text
 * @param {string} [base64]
 */
export const formatName = (text, base64) =>
  formatData(text, base64)
    .replace(/^ +| +$| {2,}/g, (spaces) => "␣".repeat(spaces.length))
    .replace(/[^\S ]|[\u00ad\u200b\u2060]/g, escapeCharacter);

/** Makes a sentence of a message of the server. */
export const toSentence = (text) =>
  text.charAt(0).toUpperCase() + text.slice(1) + (text.endsWith(".") ? "" : ".");

export const sum = (values) => values.reduce((total, value) => total + value, 0);
