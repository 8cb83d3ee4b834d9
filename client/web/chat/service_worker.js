/**
 * Shows a notification for each wake-up. The count in a wake-up is not shown, because it includes
 * receipts and notices.
 */

/** The user and the number of the device: `bob/2`. */
const device = new URLSearchParams(location.search).get("as");
const user = device.slice(0, device.lastIndexOf("/"));

async function showChat() {
  const tabs = await clients.matchAll({ type: "window", includeUncontrolled: true });
  const tab = tabs.find(({ url }) => [user, device].includes(new URL(url).searchParams.get("as")));
  await (tab ? tab.focus() : clients.openWindow(`./${location.search}`));
}

addEventListener("push", (event) => {
  const options = { body: `New message for ${user}`, tag: device, renotify: true };
  event.waitUntil(registration.showNotification("Switchboard", options));
});

addEventListener("notificationclick", (event) => {
  event.notification.close();
  event.waitUntil(showChat());
});
