/**
 * Notifications of new messages. While no tab is open, the server wakes the service worker by Web
 * Push. An open tab gets no wake-ups, so it notifies of each message that the user has not seen.
 */
import { find } from "./page.js";

/** A tab that is in use has reported a message as seen after this time. */
const SEEN_WITHIN_MS = 1_000;
const toggle = find("notify", "input");
const problem = find("notify-problem");

/** @param {ServiceWorkerRegistration} registration */
async function waitUntilActive(registration) {
  while (!registration.active) {
    const worker = registration.installing ?? registration.waiting;
    if (!worker) throw new Error("the service worker cannot be installed");
    await new Promise((resolve) => worker.addEventListener("statechange", resolve, { once: true }));
  }
}

/** @param {PushSubscription} subscription @param {string} key In base64url, without padding. */
function isForKey({ options }, key) {
  const bytes = new Uint8Array(options.applicationServerKey ?? new ArrayBuffer(0));
  return String.fromCharCode(...bytes) === atob(key.replaceAll("-", "+").replaceAll("_", "/"));
}

/**
 * Keeps an existing subscription, because Safari may refuse a new one that no click has caused.
 * @param {ServiceWorkerRegistration} registration @param {string} applicationServerKey
 * @returns {Promise<PushSubscription>}
 */
async function subscribe({ pushManager }, applicationServerKey) {
  const existing = await pushManager.getSubscription();
  if (existing && isForKey(existing, applicationServerKey)) return existing;
  await existing?.unsubscribe();
  return pushManager.subscribe({ userVisibleOnly: true, applicationServerKey });
}

/** Call it within a click. Safari answers any other request with "denied", even after a consent. */
async function askForPermission() {
  return Notification.permission === "granted" ? "granted" : Notification.requestPermission();
}

/** @param {string} reason */
function showProblem(reason) {
  toggle.checked = false;
  problem.textContent = `No notifications: ${reason}`;
}

/** @param {import("./session.js").Session} session @param {string | null} pushKey */
export async function startNotifications({ messenger, signOutSteps }, pushKey) {
  if (!pushKey) {
    toggle.onchange = () => showProblem("this server has no key for Web Push");
    return;
  }
  if (!navigator.serviceWorker || !globalThis.PushManager) {
    toggle.onchange = () =>
      showProblem("they need HTTPS or localhost, and a browser with Web Push");
    return;
  }
  const name = `${messenger.user}/${messenger.device}`;
  // Each device in this browser has its own scope, and so its own subscription.
  const scope = `push/${new TextEncoder().encode(name).join("-")}/`;
  /** @type {ServiceWorkerRegistration | undefined} */
  let registration;

  const passOnSubscription = async (/** @type {ServiceWorkerRegistration} */ active) =>
    messenger.setPushToken(JSON.stringify(await subscribe(active, pushKey)));
  const enable = async (/** @type {Promise<string>} */ permission) => {
    if ((await permission) !== "granted")
      throw new Error("allow them in the settings of the browser");
    const script = `service_worker.js?${new URLSearchParams({ as: name })}`;
    registration = await navigator.serviceWorker.register(script, { scope });
    await waitUntilActive(registration);
    await passOnSubscription(registration);
  };
  const disable = async () => {
    await messenger.setPushToken("");
    // This also ends the subscription.
    await registration?.unregister();
  };
  // Changes run one after the other, so that the last choice wins.
  /** @type {Promise<unknown>} */
  let changing = Promise.resolve();
  const applyChoice = () => {
    problem.textContent = "";
    const permission = toggle.checked ? askForPermission() : undefined;
    const change = permission ? () => enable(permission) : disable;
    changing = changing.then(change).catch(({ message }) => {
      showProblem(message);
      return registration?.unregister().catch(() => undefined);
    });
  };
  toggle.onchange = applyChoice;
  signOutSteps.push(() => registration?.unregister());
  messenger.on("pushTokenRefused", ({ reason }) => showProblem(reason));
  messenger.on("message", async ({ from, id, state }) => {
    if (!toggle.checked || state !== "unread" || !registration?.active) return;
    await new Promise((resolve) => setTimeout(resolve, SEEN_WITHIN_MS));
    // The user may have signed out meanwhile.
    const message = await messenger.message(from, id).catch(() => undefined);
    if (message?.state !== "unread") return;
    if ((await messenger.conversationSettings(from)).muted) return;
    const options = { body: `New message from ${from}`, tag: name };
    registration
      .showNotification("Switchboard", options)
      .catch(({ message }) => showProblem(message));
  });

  // Browsers replace subscriptions from time to time, so each start passes on the current one.
  // A failure here may pass, so it leaves the registration for the next start.
  const resume = async () => {
    const found = await navigator.serviceWorker.getRegistration(scope);
    if (!found?.scope.endsWith(scope) || Notification.permission === "denied") return;
    registration = found;
    toggle.checked = true;
    await passOnSubscription(found);
  };
  changing = changing.then(resume).catch(({ message }) => showProblem(message));
}
