/** Keeps the visible pane, the address and the focus in line with the open conversation. */
/** @import { Session } from "./session.js" */
import { find, narrowScreen, onClick, onSubmit, touchScreen } from "./page.js";

/** Opens the first conversation, so all other parts must have started. @param {Session} session */
export function startNavigation(session) {
  const field = find("recipient", "input");
  // The field comes from the login, with what the user is typing.
  find("recipient-form").append(find("recipient-field"));
  field.placeholder = "a name";

  session.onOpen((found) => {
    const { name, recipient } = session;
    const query = `?${new URLSearchParams(recipient ? { as: name, to: recipient } : { as: name })}`;
    const leavesList = recipient && find("app").classList.contains("shows-list");
    // The back button of a phone returns to the list.
    if (leavesList && !history.state) history.pushState("above the list", "", query);
    else history.replaceState(history.state, "", query);
    find("app").classList.toggle("shows-list", !recipient);
    // The focus in a text box would open the keyboard of a phone.
    if (recipient) find(found || touchScreen.matches ? "log" : "message").focus();
    else if (narrowScreen.matches) find("conversations").querySelector("button")?.focus();
    else field.focus();
  });
  addEventListener("popstate", () => {
    const user = new URLSearchParams(location.search).get("to") ?? "";
    if (user !== session.recipient) session.open(user);
  });
  onClick("show-list", () => (history.state ? history.back() : session.open("")));

  const takeName = () => {
    const user = field.value.trim();
    field.value = "";
    return user;
  };
  const openTypedName = () => field.value.trim() && session.open(takeName());
  field.addEventListener("change", openTypedName);
  onSubmit("recipient-form", openTypedName);
  session.open(takeName());
}
