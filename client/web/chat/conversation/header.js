/** The contact above the open conversation, with typing and presence. */
/** @import { Session } from "../session.js" */
import { createAvatar } from "../format.js";
import { create, find, onClick, openDialog, showingErrors } from "../page.js";

/** @param {Session} session */
export function startHeader(session) {
  const { messenger } = session;
  const showActivity = showingErrors(async () => {
    const user = session.recipient;
    const { typing, present } = await messenger.activity(user);
    if (user !== session.recipient) return;
    const state = typing ? "typing…" : present && "online";
    find("activity").replaceChildren(...(state ? [create("bdi", {}, user), ` is ${state}`] : []));
  });
  const watchActivity = showingErrors(async () => {
    await messenger.watchPresence(session.recipient && !document.hidden ? [session.recipient] : []);
    await showActivity();
  });
  messenger.on("typing", showActivity);
  messenger.on("presence", showActivity);
  document.addEventListener("visibilitychange", watchActivity);

  onClick("open-contact", () => openDialog("contact"));
  session.onOpen(() => {
    // A dialog about the previous contact must not act on this one.
    for (const id of ["contact", "safety", "report", "menu", "emoji-picker"])
      find(id, "dialog").close();
    for (const name of document.querySelectorAll(".other-user"))
      name.textContent = session.recipient;
    find("contact-avatar").replaceChildren(createAvatar(session.recipient));
    find("activity").replaceChildren();
    return watchActivity();
  });
}
