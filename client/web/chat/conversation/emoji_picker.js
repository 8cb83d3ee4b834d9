/** Lets the user choose any emoji. The list comes from the browser, so it needs no data. */
import { create, find, onSubmit, openDialog, showingErrors } from "../page.js";

/** Code points in the order of the list: faces, hands, hearts, and then all others. */
const RANGES = [
  [0x1f600, 0x1f637],
  [0x1f641, 0x1f644],
  [0x1f910, 0x1f92f],
  [0x1f970, 0x1f97a],
  [0x1fae0, 0x1faff],
  [0x1f446, 0x1f450],
  [0x1f493, 0x1f49f],
  [0x1f330, 0x1faff],
  [0x1f300, 0x1f32f],
  [0x2190, 0x2b55],
];
const EMOJI = /^\p{RGI_Emoji}$/v;
const SKIN_TONE_OR_HAIR = /^\p{Emoji_Component}/v;

const dialog = find("emoji-picker", "dialog");
const field = find("emoji-text", "input");
const list = find("emoji-list");
/** @type {(emoji: string) => unknown} */
let onChosen = () => undefined;

/** Some emoji are letters unless a selector follows. @param {string} text */
const toEmoji = (text) => [text, `${text}\ufe0f`].find((it) => EMOJI.test(it));

function listEmojis() {
  const context = new OffscreenCanvas(1, 1).getContext("2d");
  const widthOf = (/** @type {string} */ text) => context?.measureText(text).width;
  const width = widthOf("😀");
  const characters = RANGES.flatMap(([first, last]) =>
    Array.from({ length: last - first + 1 }, (_, at) => String.fromCodePoint(first + at)),
  );
  const emojis = [...new Set(characters)].flatMap((character) => toEmoji(character) ?? []);
  // An emoji that the fonts lack has another width.
  return emojis.filter((emoji) => !SKIN_TONE_OR_HAIR.test(emoji) && widthOf(emoji) === width);
}

const choose = showingErrors((/** @type {string} */ emoji) => {
  dialog.close();
  return onChosen(emoji);
});

onSubmit("emoji-form", () => {
  const emoji = toEmoji(field.value.trim());
  if (!emoji) throw new Error("Enter one emoji.");
  return choose(emoji);
});

list.addEventListener("click", ({ target }) => {
  if (target instanceof HTMLButtonElement) void choose(target.value);
});

// The list is one stop for the Tab key, and the arrow keys move in it.
list.addEventListener("keydown", (event) => {
  const columns = getComputedStyle(list).gridTemplateColumns.split(" ").length;
  const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns }[event.key];
  const buttons = [...list.querySelectorAll("button")];
  const focused = /** @type {HTMLButtonElement} */ (event.target);
  const next = step && buttons[buttons.indexOf(focused) + step];
  if (!next) return;
  event.preventDefault();
  for (const button of buttons) button.tabIndex = button === next ? 0 : -1;
  next.focus();
});

/** @param {(emoji: string) => unknown} react */
export function openEmojiPicker(react) {
  onChosen = react;
  field.value = "";
  if (!list.hasChildNodes()) {
    const createChoice = (/** @type {string} */ value, /** @type {number} */ at) =>
      create("button", { type: "button", value, tabIndex: at === 0 ? 0 : -1 }, value);
    list.append(...listEmojis().map(createChoice));
  }
  openDialog("emoji-picker");
  // The focus in the text box would open the keyboard of a phone over the list.
  list.querySelector("button")?.focus();
}
