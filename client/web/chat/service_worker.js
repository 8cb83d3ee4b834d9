/**
 * Shows a notification for each wake-up. The count in a wake-up is not shown, because it includes
 * receipts and notices.
 */

const worker = /** @type {ServiceWorkerGlobalScope} */ (/** @type {unknown} */ (self));
/** The user and the number of the device: `bob/2`. */
const device = new URLSearchParams(location.search).get("as") ?? "";
const user = device.slice(0, device.lastIndexOf("/"));

async function showChat() {
  const tabs = await worker.clients.matchAll({ type: "window", includeUncontrolled: true });
  const tab = tabs.find(({ url }) =>
    [user, device].includes(new URL(url).searchParams.get("as") ?? ""),
  );
  await (tab ? tab.focus() : worker.clients.openWindow(`./${location.search}`));
}

worker.addEventListener("push", (event) => {
  const options = { body: `New message for ${user}`, tag: device, renotify: true };
  event.waitUntil(worker.registration.showNotification("Switchboard", options));
});

worker.addEventListener("notificationclick", (event) => {
  event.notification.close();
  event.waitUntil(showChat());
});
