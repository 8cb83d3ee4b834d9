/** Shows a notification for each wake-up. A wake-up has only the number of waiting messages. */

/** The user and the number of the device: `bob/2`. */
const device = new URLSearchParams(location.search).get("as");
const user = device.slice(0, device.lastIndexOf("/"));

/** @param {PushMessageData | null} data @returns {string} */
function describeWakeUp(data) {
  try {
    const { messages } = data.json();
    if (messages > 1) return `${messages} new messages for ${user}`;
  } catch {
    // Browsers require a notification for every wake-up, also for one that cannot be read.
  }
  return `New message for ${user}`;
}

async function showChat() {
  const tabs = await clients.matchAll({ type: "window", includeUncontrolled: true });
  const tab = tabs.find(({ url }) => [user, device].includes(new URL(url).searchParams.get("as")));
  await (tab ? tab.focus() : clients.openWindow(`./${location.search}`));
}

addEventListener("push", (event) => {
  const options = { body: describeWakeUp(event.data), tag: device, renotify: true };
  event.waitUntil(registration.showNotification("Switchboard", options));
});

addEventListener("notificationclick", (event) => {
  event.notification.close();
  event.waitUntil(showChat());
});
