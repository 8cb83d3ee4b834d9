/** Muting, disappearing messages, and the deletion of a conversation. */
/** @import { Session } from "../session.js" */
import { formatDuration, isolate } from "../format.js";
import { ask, createIcon, find, onClick, showingErrors } from "../page.js";

const TIMERS_SECONDS = [0, 30, 300, 3_600, 86_400, 604_800, 2_419_200];

/** @param {Session} session */
export function startOptions(session) {
  const { messenger } = session;
  const [mute, timer] = [find("mute", "input"), find("timer", "select")];
  const update = showingErrors(async () => {
    const user = session.recipient;
    if (!user) return;
    const { muted, timerSeconds } = await messenger.conversationSettings(user);
    if (user !== session.recipient) return;
    mute.checked = muted;
    // Another client may have set any time.
    const choices = [...new Set([...TIMERS_SECONDS, timerSeconds])];
    timer.replaceChildren(
      ...choices.map((it) => new Option(it ? formatDuration(it) : "Off", String(it))),
    );
    timer.value = String(timerSeconds);
    find("contact-settings").replaceChildren(
      ...(muted ? [createIcon("muted", "Muted")] : []),
      ...(timerSeconds
        ? [createIcon("timer", "Messages disappear after"), formatDuration(timerSeconds)]
        : []),
    );
  });
  session.onOpen(update);
  messenger.on("settingsChanged", update);
  messenger.on("history", update);
  mute.onchange = showingErrors(() =>
    messenger.setMuted(session.recipient, mute.checked).finally(update),
  );
  timer.onchange = showingErrors(() =>
    messenger.setTimer(session.recipient, Number(timer.value)).finally(update),
  );

  onClick("delete-conversation", async () => {
    const user = session.recipient;
    const effect = `It is deleted on all your devices. ${isolate(user)} keeps what has arrived.`;
    if (!(await ask("Delete this conversation?", effect, "Delete"))) return;
    await messenger.deleteConversation(user);
    session.open("");
  });
}
