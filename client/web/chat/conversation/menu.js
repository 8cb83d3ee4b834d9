/** What the user can do with a message. */
/** @import { Composer } from "../composer/composer.js" */
/** @import { Bubble } from "./bubble.js" */
import { createButton, createIcon, find } from "../page.js";

const MARGIN_PIXELS = 8;
const menu = find("menu", "dialog");

// It closes before an action runs, so that the action can move the focus.
menu.addEventListener("click", () => menu.close(), { capture: true });

/** @param {string} icon @param {string} label @param {() => unknown} action */
function addAction(icon, label, action) {
  menu.append(createButton({ className: "row" }, action, createIcon(icon), label));
}

/** @param {Bubble} bubble @param {Composer} composer */
export function openMenu(bubble, composer) {
  const { message } = bubble;
  const { text } = message;
  menu.replaceChildren();
  addAction("reply", "Reply", () => composer.reply(message));
  if (text && navigator.clipboard)
    addAction("copy", "Copy", () => navigator.clipboard.writeText(text));
  showBeside(bubble);
}

/** @param {Bubble} bubble */
function showBeside({ element, isOwn }) {
  menu.showModal();
  const { left, right, top, bottom } = element.getBoundingClientRect();
  const { offsetWidth: width, offsetHeight: height } = menu;
  /** @param {number} wanted @param {number} most */
  const fit = (wanted, most) =>
    `${Math.max(MARGIN_PIXELS, Math.min(wanted, most - MARGIN_PIXELS))}px`;
  menu.style.left = fit(isOwn ? right - width : left, innerWidth - width);
  menu.style.top = fit(bottom + height < innerHeight ? bottom : top - height, innerHeight - height);
}
