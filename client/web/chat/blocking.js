/** Blocks and reports the user of the open conversation. */
import { find, showError, showNotice } from "./page.js";

/** The messages that the dialog offers for a report. */
const OFFERED_MAX = 20;
/** They are taken from this many of the newest messages. */
const SEARCHED_MAX = 250;

/** @type {import("../dist/index").Messenger} */
let messenger;
let recipient = "";
/** Says what the last report has left out. */
let omission = "";

/** @param {string} id */
const openDialog = (id) => /** @type {HTMLDialogElement} */ (find(id)).showModal();

/** @param {string} id @param {() => Promise<void>} action */
const onClick = (id, action) => find(id).addEventListener("click", () => action().catch(showError));

/** @param {typeof messenger} opened */
export function startBlocking(opened) {
  messenger = opened;
  messenger.on("accessChanged", () => watchBlock(recipient));
  messenger.on("accessRefused", ({ reason }) => showNotice(`Not changed: ${reason}`));
  messenger.on("reported", ({ user }) => showNotice(`You have reported ${user}.${omission}`));
  messenger.on("reportDelayed", ({ reason }) => showNotice(`Your report waits: ${reason}`));
}

/** @param {string} user The user of the open conversation; empty if there is none. */
export function watchBlock(user) {
  recipient = user;
  showBlock().catch(showError);
}

async function showBlock() {
  const isBlocked = (await messenger.accessList()).blocked.includes(recipient);
  const isOther = recipient !== "" && recipient !== messenger.user;
  find("open-report").hidden = !isOther;
  find("block").hidden = !isOther || isBlocked;
  find("block-notice").hidden = !isBlocked;
  for (const name of document.querySelectorAll(".other-user")) name.textContent = recipient;
}

/** @param {import("../dist/index").Message} message */
function createChoice({ id, text = "data" }) {
  const box = document.createElement("input");
  Object.assign(box, { type: "checkbox", checked: true, value: id });
  const label = Object.assign(document.createElement("label"), { dir: "auto" });
  label.append(box, " ", text);
  return label;
}

onClick("block", async () => {
  await messenger.block(recipient);
  await showBlock();
  find("unblock").focus();
});

onClick("unblock", async () => {
  await messenger.unblock(recipient);
  find("message").focus();
});

onClick("open-report", async () => {
  const { messages } = await messenger.history(recipient, { count: SEARCHED_MAX });
  const offered = messages.filter(({ from }) => from === recipient).slice(-OFFERED_MAX);
  find("report-messages").replaceChildren(...offered.map(createChoice));
  find("report-reason").value = "";
  openDialog("report");
});

onClick("accept-report", async () => {
  const boxes = [...find("report-messages").querySelectorAll("input")];
  const ids = boxes.filter((box) => box.checked).map((box) => box.value);
  const { unproven } = await messenger.report(recipient, ids, find("report-reason").value);
  omission = unproven.length > 0 ? ` Messages left out for lack of proof: ${unproven.length}.` : "";
  showNotice(`Your report is being sent.${omission}`);
});
