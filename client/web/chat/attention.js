/** Whether the user is looking at this page. */

/** Without any input for this long, the user has left the screen. */
const IDLE_MS = 3 * 60_000;
const INPUT_EVENTS = ["focus", "keydown", "input", "pointerdown", "pointermove", "wheel"];

// Unlike `performance.now`, the date also counts a sleep.
let inputAt = Date.now();
for (const type of INPUT_EVENTS)
  addEventListener(type, () => (inputAt = Date.now()), { capture: true, passive: true });

/** True if the window is in use, and no dialog covers the conversation. */
export const hasAttention = () =>
  !document.hidden &&
  document.hasFocus() &&
  Date.now() - inputAt < IDLE_MS &&
  !document.querySelector("dialog[open]");

/** Calls `listener` whenever the page may have got the attention back. @param {() => void} listener */
export function onAttention(listener) {
  for (const type of [...INPUT_EVENTS, "visibilitychange", "close"])
    addEventListener(type, listener, { capture: true, passive: true });
}
