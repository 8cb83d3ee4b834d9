/** The events of the device that the user should know about. */
/** @import { Session } from "./session.js" */
import { isolate } from "./format.js";
import { find, onClick, showNotice } from "./page.js";

/** @param {string} user */
const waitingNotice = (user) =>
  `${isolate(user)} has no device that encrypts yet. Your messages wait on this device.`;

/** @param {Session} session */
export function startNotices(session) {
  const { messenger } = session;
  session.onOpen(() => showNotice(""));
  onClick("dismiss", () => showNotice(""));
  messenger.on("waitingForKeys", ({ user }) => {
    if (user === session.recipient) showNotice(waitingNotice(user));
  });
  messenger.on("state", ({ conversation }) => {
    if (find("notice").textContent === waitingNotice(conversation)) showNotice("");
  });
  messenger.on("notSent", ({ reason }) => showNotice(`Not delivered: ${reason}`));
  messenger.on("catchingUp", ({ reason }) => showNotice(`Looking for missed messages: ${reason}.`));
  messenger.on("devicesAdded", ({ user, devices }) =>
    showNotice(`New device of ${isolate(user)}: ${devices.join(", ")}`),
  );
  messenger.on("removed", () => showNotice("Another device has removed this one."));
  messenger.on("invalidKeys", ({ user, reason }) =>
    showNotice(`The keys of ${isolate(user)} are not valid: ${reason}`),
  );
  messenger.on("forged", ({ user }) =>
    showNotice(`A forged message from ${isolate(user)} was ignored.`),
  );
  messenger.on("unreadable", ({ user, reason }) =>
    showNotice(`A message from ${isolate(user)} cannot be read: ${reason}`),
  );
  messenger.on("wrongClock", () =>
    showNotice("The clock of this device is wrong. Set it, or your messages show wrong times."),
  );
  messenger.on("updateNeeded", () =>
    showNotice("Reload this page to read a message of a newer release."),
  );
  messenger.on("history", ({ messages, total }) =>
    showNotice(messages < total ? `Earlier messages: ${messages} of ${total}` : ""),
  );
  messenger.on("storageRecovered", () => showNotice(""));
  messenger.on("storageFailed", ({ reason }) =>
    showNotice(`This browser cannot store messages: ${reason}`),
  );
}
