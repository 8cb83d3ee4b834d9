/** The dialogs for the safety number and for the devices of the user. */
import { qrCode } from "./client/index.js";
import { find, showError, showNotice } from "./page.js";

/** Scanners need a light margin of four modules. */
const QR_MARGIN = 4;
const QR_PIXELS_MAX = 280;
const MODULE_PIXELS_MAX = 5;

/** @type {import("./page.js").Messenger} */
let messenger;
/** The user of the open conversation; empty if there is none. */
let recipient = "";
/** The link code with which this page was opened. It waits for the user's confirmation. */
let scannedCode = takeScannedCode();

/** The code is a secret, so it must not stay in the address. @returns {string | null} */
function takeScannedCode() {
  const code = new URLSearchParams(location.hash.slice(1)).get("link");
  if (code) history.replaceState(null, "", location.pathname + location.search);
  return code;
}

/** @param {import("./page.js").Messenger} opened */
export async function startDevices(opened) {
  messenger = opened;
  find("same-name").textContent = messenger.user;
  messenger.on("notLinked", ({ code }) => showLinkCode(code));
  messenger.on("linked", () => {
    find("link-notice").hidden = true;
    find("new-device").close();
    showDevices().catch(showError);
  });
  messenger.on("removed", () => showNotice("Another device has removed this one."));
  messenger.on("keyChanged", () => watchKey(recipient));
  messenger.on("devicesRemoved", showDevices);
  messenger.on("storageTemporary", () => (find("storage-hint").hidden = false));
  const { linkCode } = await messenger.status();
  if (linkCode) showLinkCode(linkCode);
  if (scannedCode) find("confirm-link").showModal();
}

/** @param {HTMLCanvasElement} canvas @param {string} text */
function drawQrCode(canvas, text) {
  const rows = qrCode(text);
  const size = rows.length + 2 * QR_MARGIN;
  canvas.width = canvas.height = size;
  // All modules get the same whole number of pixels.
  const modulePixels = Math.min(Math.floor(QR_PIXELS_MAX / size), MODULE_PIXELS_MAX);
  canvas.style.width = `${size * modulePixels}px`;
  const context = canvas.getContext("2d");
  for (const [y, row] of rows.entries()) {
    row.forEach((isDark, x) => isDark && context.fillRect(x + QR_MARGIN, y + QR_MARGIN, 1, 1));
  }
}

/**
 * Warns in the open conversation while the user's new key is not confirmed.
 * @param {string} user
 */
export function watchKey(user) {
  recipient = user;
  find("key-notice").hidden = true;
  find("key-user").textContent = user;
  messenger.hasChangedKey(user).then((hasChanged) => {
    if (user === recipient) find("key-notice").hidden = !hasChanged;
  }, showError);
}

async function showSafetyNumber() {
  const number = recipient && (await messenger.safetyNumber(recipient));
  if (!number) return showNotice("The safety number exists after the first message.");
  find("safety-user").textContent = recipient;
  const groups = number.split(" ").map((group) => {
    const element = document.createElement("span");
    element.textContent = group;
    return element;
  });
  find("safety-number").replaceChildren(...groups);
  drawQrCode(find("safety-qr"), number);
  find("safety").showModal();
}

for (const id of ["open-safety", "compare-key"])
  find(id).addEventListener("click", () => showSafetyNumber().catch(showError));

find("confirm-safety").addEventListener("click", () =>
  messenger.confirmKey(find("safety-user").textContent).then(() => watchKey(recipient), showError),
);

async function showDevices() {
  const unlinked = await messenger.unlinkedDevices();
  const own = await messenger.deviceNumber();
  const items = [...(await messenger.devices(messenger.user)), ...unlinked].map((device) => {
    const item = document.createElement("li");
    const remark = unlinked.includes(device) ? "(not linked)" : "";
    item.textContent = `Device ${device} ${device === own ? "(this device)" : remark}`;
    if (device !== own) {
      const remove = document.createElement("button");
      remove.type = "button";
      remove.className = "quiet";
      remove.textContent = "Remove";
      remove.addEventListener("click", () => {
        find("removed-device").textContent = device;
        find("confirm-remove").showModal();
      });
      item.append(remove);
    }
    return item;
  });
  find("device-list").replaceChildren(...items);
}

find("accept-remove").addEventListener("click", () =>
  messenger.removeDevice(Number(find("removed-device").textContent)).catch(showError),
);

find("open-devices").addEventListener("click", async () => {
  await showDevices();
  find("devices").showModal();
});

find("link-form").addEventListener("submit", async (event) => {
  event.preventDefault();
  try {
    await messenger.link(find("link-code").value);
    find("link-problem").textContent = find("link-code").value = "";
    find("devices").close();
  } catch (error) {
    find("link-problem").textContent = error.message;
  }
});

function showLinkCode(code) {
  find("own-code").textContent = code;
  // Browsers do not send the fragment of an address to the server.
  const address = new URL(location.href);
  address.search = new URLSearchParams({ as: messenger.user });
  address.hash = new URLSearchParams({ link: code });
  drawQrCode(find("link-qr"), address.href);
  find("link-notice").hidden = false;
}

find("open-link").addEventListener("click", () => find("new-device").showModal());

find("copy-code").addEventListener("click", () =>
  navigator.clipboard.writeText(find("own-code").textContent),
);
find("reset").addEventListener("click", () => messenger.resetAccount().catch(showError));

find("keep-storage").addEventListener("click", async () => {
  const isKept = await navigator.storage?.persist();
  find("storage-hint").textContent = isKept
    ? "The browser keeps your messages."
    : "The browser does not promise to keep your messages. Link a second device for a copy.";
});

// Anyone can send the user an address with a code. So only a click links the device.
find("accept-link").addEventListener("click", () => messenger.link(scannedCode).catch(showError));

addEventListener("hashchange", () => {
  // The code must not change while the user is being asked about it.
  const code = takeScannedCode();
  if (!code || find("confirm-link").open) return;
  scannedCode = code;
  if (messenger) find("confirm-link").showModal();
});
