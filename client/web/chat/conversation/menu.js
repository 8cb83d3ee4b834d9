/** What the user can do with a message. */
/** @import { Composer } from "../composer/composer.js" */
/** @import { Bubble } from "./bubble.js" */
/** @import { Forwarding } from "./forwarding.js" */
/** @import { Message, Messenger } from "../client/index.js" */
import { typedText } from "../format.js";
import { ask, create, createButton, createIcon, find } from "../page.js";
import { openEmojiPicker } from "./emoji_picker.js";

const EMOJIS = ["👍", "❤️", "😂", "😮", "😢", "🙏"];
const MARGIN_PIXELS = 8;
const menu = find("menu", "dialog");

// It closes before an action runs, so that the action can move the focus.
menu.addEventListener("click", () => menu.close(), { capture: true });

/** @param {string} icon @param {string} label @param {() => unknown} action */
function addAction(icon, label, action) {
  menu.append(createButton({ className: "row" }, action, createIcon(icon), label));
}

/**
 * @param {Bubble} bubble @param {Messenger} messenger @param {Composer} composer
 * @param {Forwarding} forwarding
 */
export function openMenu(bubble, messenger, composer, forwarding) {
  const { message, attachment } = bubble;
  const hasContent = !message.deleted && message.timerSeconds === undefined;
  const isChangeable = hasContent && message.from === messenger.user && message.state !== "failed";
  menu.replaceChildren();
  if (hasContent) {
    const text = typedText(message);
    menu.append(
      create(
        "div",
        { className: "emojis" },
        ...EMOJIS.map((emoji) => bubble.createReactionButton(emoji, { className: "icon" })),
        createButton(
          { className: "icon", ariaLabel: "More emoji" },
          () => openEmojiPicker((emoji) => messenger.react(message.from, message.id, emoji)),
          createIcon("plus"),
        ),
      ),
    );
    addAction("reply", "Reply", () => composer.reply(message));
    if (!message.data && !message.custom)
      addAction("forward", "Forward", () => forwarding.open(bubble.message));
    if (text && navigator.clipboard)
      addAction("copy", "Copy", () => navigator.clipboard.writeText(text));
  }
  if (attachment) addAction("save", "Save", () => attachment.save());
  if (isChangeable && !message.data && !message.custom)
    addAction("edit", "Edit", () => composer.edit(message));
  addAction("bin", "Delete", () => askToDelete(message, messenger, isChangeable));
  showBeside(bubble);
}

/** @param {Message} message @param {Messenger} messenger @param {boolean} isChangeable */
async function askToDelete({ from, id }, messenger, isChangeable) {
  const answers = isChangeable ? ["For me", "For everyone"] : ["For me"];
  const answer = await ask("Delete this message?", "This cannot be undone.", ...answers);
  if (answer === "For me") await messenger.deleteForMe(from, id);
  if (answer === "For everyone") await messenger.deleteForEveryone(id);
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
