/** Lists, links and removes the devices of the user. */
/** @import { Messenger } from "../client/index.js" */
/** @import { Session } from "../session.js" */
import {
  ask,
  create,
  createButton,
  find,
  onClick,
  onSubmit,
  openDialog,
  showingErrors,
} from "../page.js";
import { drawQrCode } from "../qr_code.js";

/** The link code with which this page was opened. It waits for the login. */
let scannedCode = "";

/** The code is a secret, so it must not stay in the address. */
function takeScannedCode() {
  scannedCode = new URLSearchParams(location.hash.slice(1)).get("link") ?? "";
  if (scannedCode) history.replaceState(history.state, "", location.pathname + location.search);
}
takeScannedCode();
addEventListener("hashchange", takeScannedCode);

/** @param {Session} session */
export async function startDevices({ messenger }) {
  const update = showingErrors(() => showDevices(messenger));
  messenger.on("notLinked", ({ code }) => showLinkCode(messenger.user, code));
  messenger.on("linked", () => {
    find("link-notice").hidden = true;
    find("new-device", "dialog").close();
    void update();
  });
  messenger.on("devicesRemoved", update);
  messenger.on("storageTemporary", () => {
    find("storage-hint").hidden = false;
  });
  onClick("open-devices", () => update().then(() => openDialog("devices")));
  onSubmit("link-form", async () => {
    await messenger.link(find("link-code", "input").value);
    find("link-form", "form").reset();
    find("devices", "dialog").close();
  });
  onClick("open-link", () => openDialog("new-device"));
  onClick("copy-code", () => navigator.clipboard.writeText(find("own-code").textContent));
  onClick("reset", () => messenger.resetAccount());
  onClick("keep-storage", async () => {
    find("storage-hint").textContent = (await navigator.storage?.persist())
      ? "The browser keeps your messages."
      : "The browser does not promise to keep your messages. Link a second device for a copy.";
  });
  addEventListener(
    "hashchange",
    showingErrors(() => linkScannedDevice(messenger, scannedCode)),
  );
  const { linkCode } = await messenger.status();
  if (linkCode) showLinkCode(messenger.user, linkCode);
  await linkScannedDevice(messenger, scannedCode);
}

/**
 * Anyone can send the user an address with a code, so only a click links the device.
 * @param {Messenger} messenger @param {string} code
 */
async function linkScannedDevice(messenger, code) {
  const warning = `It will read all your messages, also the earlier ones, and write in your name.
    Continue only if you have just scanned the screen of your own device. Cancel if someone has
    sent you this link or QR code.`;
  if (code && (await ask("Link a new device?", warning, "Link my device")))
    await messenger.link(code);
}

/** @param {Messenger} messenger */
async function showDevices(messenger) {
  const unlinked = await messenger.unlinkedDevices();
  const own = await messenger.deviceNumber();
  const items = [...(await messenger.devices(messenger.user)), ...unlinked].map((device) => {
    if (device === own) return create("li", {}, `Device ${device} (this device)`);
    const remove = async () => {
      const effect = "It is logged out, and gets no further messages until you link it again.";
      if (await ask(`Remove device ${device}?`, effect, "Remove it"))
        await messenger.removeDevice(device);
    };
    const name = `Device ${device} ${unlinked.includes(device) ? "(not linked)" : ""}`;
    return create("li", {}, name, createButton({ className: "danger" }, remove, "Remove"));
  });
  find("device-list").replaceChildren(...items);
}

/** @param {string} user @param {string} code */
function showLinkCode(user, code) {
  find("own-code").textContent = code;
  // Browsers do not send the fragment of an address to the server.
  const address = `?${new URLSearchParams({ as: user })}#${new URLSearchParams({ link: code })}`;
  drawQrCode(find("link-qr", "canvas"), new URL(address, location.href).href);
  find("link-notice").hidden = false;
}
