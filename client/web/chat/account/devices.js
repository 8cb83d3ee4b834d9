/** Lists, links and removes the devices of the user. */
/** @import { Messenger } from "../client/index.js" */
/** @import { Session } from "../session.js" */
import { isolate } from "../format.js";
import {
  ask,
  create,
  createButton,
  createIcon,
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
  messenger.on("settingsChanged", ({ conversation }) => {
    if (conversation === messenger.user && find("devices", "dialog").open) void update();
  });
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
  const names = await messenger.deviceNames();
  const items = [...(await messenger.devices(messenger.user)), ...unlinked].map((device) => {
    const isLinked = !unlinked.includes(device);
    const name = names.find((it) => it.device === device)?.name ?? "";
    const note = device === own ? " (this device)" : isLinked ? "" : " (not linked)";
    const label = create(
      "span",
      { className: "grow" },
      create("bdi", { className: "line" }, name),
      create("span", { className: name ? "hint" : "" }, `Device ${device}${note}`),
    );
    const rename = createButton(
      { className: "icon", ariaLabel: `Rename device ${device}`, title: "Rename" },
      () => askForName(messenger, device, name),
      createIcon("edit"),
    );
    const remove = async () => {
      const effect = "It is logged out, and gets no further messages until you link it again.";
      if (await ask(`Remove ${name ? isolate(name) : `device ${device}`}?`, effect, "Remove it"))
        await messenger.removeDevice(device);
    };
    const item = create("li", {}, label);
    if (device !== own) item.append(createButton({ className: "danger" }, remove, "Remove"));
    if (isLinked) item.append(rename);
    return item;
  });
  const list = find("device-list");
  const focused = list.querySelector(":focus")?.ariaLabel;
  list.replaceChildren(...items);
  if (focused) [...list.querySelectorAll("button")].find((it) => it.ariaLabel === focused)?.focus();
}

/** @param {Messenger} messenger @param {number} device @param {string} name */
function askForName(messenger, device, name) {
  const field = find("device-name", "input");
  field.value = name;
  find("rename-form").onsubmit = showingErrors(async (event) => {
    event.preventDefault();
    await messenger.setDeviceName(device, field.value.trim());
    find("rename", "dialog").close();
  });
  openDialog("rename");
  field.select();
}

/** @param {string} user @param {string} code */
function showLinkCode(user, code) {
  find("own-code").textContent = code;
  // Browsers do not send the fragment of an address to the server.
  const address = `?${new URLSearchParams({ as: user })}#${new URLSearchParams({ link: code })}`;
  drawQrCode(find("link-qr", "canvas"), new URL(address, location.href).href);
  find("link-notice").hidden = false;
}
