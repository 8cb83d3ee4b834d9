/** Blocks and reports the user of the open conversation, and lists the blocked users. */
/** @import { Message } from "../client/index.js" */
/** @import { Session } from "../session.js" */
import { summarize } from "../format.js";
import {
  create,
  createButton,
  find,
  onClick,
  openDialog,
  showingErrors,
  showNotice,
} from "../page.js";

/** The messages that the dialog offers for a report. */
const OFFERED_MAX = 20;
/** They are taken from this many of the newest messages. */
const SEARCHED_MAX = 250;

/** @param {Session} session */
export function startBlocking(session) {
  const { messenger } = session;
  const showBlock = showingErrors(async () => {
    const isBlocked = (await messenger.accessList()).blocked.includes(session.recipient);
    const isOther = session.recipient !== messenger.user;
    find("open-report").hidden = !isOther;
    find("block").hidden = !isOther || isBlocked;
    find("block-notice").hidden = !isBlocked;
  });
  session.onOpen(showBlock);
  messenger.on("accessChanged", showBlock);
  messenger.on("accessRefused", ({ reason }) => showNotice(`Not changed: ${reason}`));
  onClick("block", async () => {
    await messenger.block(session.recipient);
    await showBlock();
    find("unblock").focus();
  });
  onClick("unblock", async () => {
    await messenger.unblock(session.recipient);
    find("message").focus();
  });
  startBlockedList(session);
  startReports(session);
}

/** A blocked user may have no conversation in which the block could be ended. @param {Session} session */
function startBlockedList({ messenger }) {
  const list = find("blocked-list");
  const createItem = (/** @type {string} */ user) => {
    const unblock = () => messenger.unblock(user).then(update);
    const button = createButton({ ariaLabel: `Unblock ${user}` }, unblock, "Unblock");
    return create("li", {}, create("bdi", { className: "grow line" }, user), button);
  };
  const update = showingErrors(async () => {
    const { blocked } = await messenger.accessList();
    const focused = list.querySelector(":focus")?.ariaLabel;
    list.replaceChildren(...blocked.toSorted().map(createItem));
    list.hidden = blocked.length === 0;
    find("none-blocked").hidden = !list.hidden;
    if (!focused) return;
    const same = [...list.querySelectorAll("button")].find((it) => it.ariaLabel === focused);
    (same ?? find("close-settings")).focus();
  });
  onClick("open-settings", update);
  messenger.on("accessChanged", () => find("settings", "dialog").open && update());
}

/** @param {Session} session */
function startReports(session) {
  const { messenger } = session;
  const reasonField = find("report-reason", "input");
  /** Says what the last report has left out. */
  let omission = "";
  messenger.on("reported", ({ user }) => showNotice(`You have reported ${user}.${omission}`));
  messenger.on("reportDelayed", ({ reason }) => showNotice(`Your report waits: ${reason}`));
  onClick("open-report", async () => {
    const { messages } = await messenger.history(session.recipient, { count: SEARCHED_MAX });
    const offered = messages.filter(({ from }) => from === session.recipient).slice(-OFFERED_MAX);
    find("report-messages").replaceChildren(...offered.map(createChoice));
    reasonField.value = "";
    openDialog("report");
  });
  onClick("accept-report", async () => {
    const boxes = [...find("report-messages").querySelectorAll("input")];
    const ids = boxes.filter((box) => box.checked).map((box) => box.value);
    const summary = await messenger.report(session.recipient, ids, reasonField.value);
    const files = summary.unproven.filter((id) => summary.included.includes(id)).length;
    omission = Object.entries({ Messages: summary.unproven.length - files, Files: files })
      .map(([what, count]) => (count > 0 ? ` ${what} left out for lack of proof: ${count}.` : ""))
      .join("");
    showNotice(`Your report is being sent.${omission}`);
  });
}

/** @param {Message} message */
function createChoice(message) {
  const box = create("input", { type: "checkbox", checked: true, value: message.id });
  return create("label", { dir: "auto" }, box, " ", summarize(message));
}
