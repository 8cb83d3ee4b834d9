/** Changes of messages, files and recovery in the web chat. */
import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";
import { after, afterEach, test } from "node:test";
import { PNG } from "pngjs";
import { Chat, IS_FIREFOX, launchBrowser, PHONE, problems, testInChromium } from "./browser.mjs";
import { expectHistory, openDevice } from "./node_device.mjs";
import { eventually, Server } from "./server.mjs";

const QUOTA_BYTES = 4 << 20;
const DELETED = "This message was deleted.";
const PICTURE = PNG.sync.write(new PNG({ width: 600, height: 300 }));

const [server, browser] = await Promise.all([
  new Server([], { SWITCHBOARD_ATTACHMENTS__QUOTA_BYTES: String(QUOTA_BYTES) }).start(),
  launchBrowser(),
]);
after(() => Promise.all([server.kill(), browser.close()]));
afterEach(() => assert.deepEqual(problems, []));
const context = await browser.newContext({ permissions: ["microphone"] });
const chat = await Chat.open(context, `${server.url}?as=me`);
const { page, items, field } = chat;
await field.waitFor();

const button = (name) => page.getByRole("button", { name });
const expectEqual = (read, expected) =>
  eventually(async () => assert.deepEqual(await read(), expected));
const messagesOf = async (device) => (await device.history("me")).messages;
const fileNamesOf = async (device) => (await messagesOf(device)).map(({ file }) => file?.name);

async function meet(t, user) {
  const device = await openDevice(t, server, user);
  await chat.switchTo(user);
  return device;
}

test("reactions, an edit that keeps the draft, and deletions that reach quotes", async (t) => {
  const bob = await meet(t, "bob");
  const id = await bob.send("me", "classified");
  await chat.choose(0, "👍");
  await expectEqual(
    async () => (await bob.message("bob", id)).reactions,
    [{ user: "me", emoji: "👍" }],
  );
  await bob.react("bob", id, "<b>");
  await chat.page.getByRole("button", { name: "<b> from bob" }).waitFor();
  await chat.press("👍 from me");
  await expectEqual(() => items.locator(".reactions button").allTextContents(), ["<b>"]);

  await chat.choose(0, "Reply");
  await chat.write("tpyo");
  await field.fill("a draft");
  await chat.choose(1, "Edit");
  await chat.write("typo");
  await expectHistory(bob, "me", ["classified", "typo"]);
  await items.getByText("edited").waitFor();
  await expectEqual(() => field.inputValue(), "a draft");

  await button("Actions").first().click();
  assert.equal(await button("Edit").count(), 0);
  await chat.checkAccessibility();
  await chat.press("Reply");
  await bob.deleteForEveryone(id);
  await expectEqual(() => page.getByText("classified").count(), 0);
  await chat.choose(1, "Delete");
  await chat.press("For everyone");
  await chat.choose(0, "Delete");
  await chat.press("For me");
  await chat.expect([DELETED]);
  await expectHistory(bob, "me", [DELETED, DELETED]);
});

test("a conversation is muted, its messages disappear, and it is deleted", async (t) => {
  const carol = await meet(t, "carol");
  await chat.press("Options");
  await page.getByRole("combobox").selectOption("1 day");
  await expectEqual(async () => (await carol.conversationSettings("me")).timerSeconds, 86_400);
  await page.getByRole("checkbox", { name: "Mute" }).click();
  await chat.checkAccessibility();
  await chat.press("Close");
  await chat.switchTo("nobody");
  await carol.send("me", "quiet");
  await button(/^carol Muted 1 unread/).waitFor();
  assert.doesNotMatch(await page.title(), /^\(/);
  await chat.switchTo("carol");
  await items.getByRole("img", { name: "Disappears" }).waitFor();

  await carol.setTimer("me", 1);
  await carol.send("me", "fleeting");
  await carol.setTimer("me", 0);
  await items.getByText("has turned off").waitFor();
  await expectEqual(() => page.getByText("fleeting").count(), 0);
  await chat.press("Options");
  await chat.press("Delete conversation");
  await chat.press("Delete");
  await button(/^carol/).waitFor({ state: "hidden" });
  await page.getByText("Choose a conversation").waitFor();
});

test("a picture appears inline, and its copy is deleted with the message", async (t) => {
  const dave = await meet(t, "dave");
  const id = await dave.sendFile("me", new File([PICTURE], "lake.png", { type: "image/png" }));
  const countCopies = () =>
    page.evaluate(
      async () => (await (await caches.open("switchboard files of me/0")).keys()).length,
    );
  await expectEqual(() => items.getByAltText("lake.png").evaluate((it) => it.naturalWidth), 600);
  assert.equal(await countCopies(), 1);
  await chat.press("lake.png");
  await page.getByRole("dialog").waitFor();
  await dave.deleteForEveryone(id);
  await page.getByRole("dialog").waitFor({ state: "hidden" });
  await expectEqual(countCopies, 0);
});

test("a photo leaves without its location and keeps its rotation, unless it goes as a file", async (t) => {
  const paula = await meet(t, "paula");
  const drawn = await page.evaluate(() => {
    const canvas = Object.assign(document.createElement("canvas"), { width: 64, height: 48 });
    return canvas.toDataURL("image/jpeg").split(",")[1];
  });
  const exif = "MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0\x06\0\0\0\0\0\x0052.52N";
  const start = Buffer.from(`\xff\xd8\xff\xe1\0\x28Exif\0\0${exif}`, "latin1");
  const photo = Buffer.concat([start, Buffer.from(drawn, "base64").subarray(2)]);
  for (const name of ["cleaned.jpg", "original.jpg"])
    await chat.attach({ name, mimeType: "image/jpeg", buffer: photo });
  await page.getByRole("checkbox", { name: "As a file" }).last().check();
  await chat.checkAccessibility();
  await chat.press("Send");
  await expectEqual(() => fileNamesOf(paula), ["cleaned.jpg", "original.jpg"]);
  const [cleaned, original] = await Promise.all(
    (await messagesOf(paula)).map(({ file }) => buffer(paula.readFile(file))),
  );
  assert.deepEqual([cleaned.includes("52.52N"), original], [false, photo]);
  const measure = (it) => [it.naturalWidth, it.naturalHeight];
  const decoded = await page.evaluate(async (bytes) => {
    const { width, height } = await createImageBitmap(new Blob([new Uint8Array(bytes)]));
    return [width, height];
  }, Array.from(cleaned));
  assert.deepEqual(decoded, [48, 64]);
  await expectEqual(() => items.getByAltText("cleaned.jpg").evaluate(measure), [48, 64]);
});

test("files are chosen, pasted and dropped; one beyond the quota is named", async (t) => {
  const erin = await meet(t, "erin");
  await chat.attach({ name: "chosen.png", mimeType: "image/png", buffer: PICTURE });
  await field.evaluate((field) => {
    const dispatch = (type, name, ...types) => {
      const data = new DataTransfer();
      data.items.add(new File([name], name));
      for (const type of types) data.setData(type, "cells");
      // Firefox ignores the data that a script passes to `new ClipboardEvent`.
      const event = new Event(type, { bubbles: true });
      field.dispatchEvent(Object.assign(event, { clipboardData: data, dataTransfer: data }));
    };
    dispatch("paste", "pasted");
    dispatch("paste", "sheet", "text/html", "text/plain");
    dispatch("drop", "dropped");
  });
  await chat.write("caption");
  await expectEqual(() => fileNamesOf(erin), ["chosen.png", "pasted", "dropped"]);
  const [{ file }] = await messagesOf(erin);
  assert.deepEqual([file.width, file.height, file.thumbnail.length > 0], [600, 300, true]);
  assert.deepEqual(await buffer(erin.readFile(file)), PICTURE);
  await chat.expect(["caption", "", ""]);

  await chat.attach({
    name: "large",
    mimeType: "text/plain",
    buffer: Buffer.alloc(QUOTA_BYTES + 1),
  });
  await chat.write("too much");
  await page.getByText(/Not sent.*quota/).waitFor();
  await chat.checkAccessibility();
  await chat.press("Remove large");
  await expectEqual(() => field.inputValue(), "too much");
  await chat.press("Send");
  await chat.expect(["caption", "", "", "too much"]);
});

test("an upload is stopped, and files that a reload has interrupted leave by themselves", async (t) => {
  const ivan = await meet(t, "ivan");
  const file = { name: "notes.txt", mimeType: "text/plain", buffer: Buffer.from("notes") };
  const countUploads = () =>
    page.evaluate(async () => {
      const { Messenger } = await import("./client/index.js");
      window.shared ??= await Messenger.open({
        user: "me",
        device: 0,
        gateways: [`ws://${location.host}/chat/gateway`],
      });
      return (await window.shared.uploads()).length;
    });
  await page.evaluate(() => {
    WebSocket.prototype.send = () => undefined;
  });
  await chat.attach(file);
  await chat.write("please sign");
  await expectEqual(countUploads, 1);
  await chat.press("Stop");
  await expectEqual(countUploads, 0);
  await button("Remove notes.txt").waitFor();
  await chat.attach({ ...file, name: "second.txt" }, { ...file, name: "third.txt" });
  await chat.press("Send");
  const listCopies = async () => (await window.shared.queuedFiles()).map((it) => it.copy);
  await expectEqual(() => page.evaluate(listCopies), ["kept", "kept", "kept"]);
  await page.getByText("please sign").waitFor();
  await chat.checkAccessibility();
  await page.reload();
  await expectEqual(() => fileNamesOf(ivan), ["notes.txt", "second.txt", "third.txt"]);
  await chat.expect(["please sign", "", ""]);
  await button("Stop").waitFor({ state: "hidden" });
});

testInChromium("SVG and HTML can only be saved, whichever type they claim", async (t) => {
  const frank = await meet(t, "frank");
  await page.evaluate(() => {
    const { createObjectURL } = URL;
    window.types = new Set();
    URL.createObjectURL = (blob) => window.types.add(blob.type) && createObjectURL(blob);
  });
  const script = '<svg xmlns="http://www.w3.org/2000/svg"><script>alert(1)</script></svg>';
  const claims = {
    "a.svg": "image/svg+xml",
    "b.html": "text/html",
    "c.png": "image/png",
    "d.xml": "video/x+xml",
  };
  for (const [name, type] of Object.entries(claims)) {
    await frank.sendFile("me", new File([script], name, { type }));
    const [download] = await Promise.all([
      page.waitForEvent("download"),
      button(`Save ${name}`).click(),
    ]);
    assert.equal(download.suggestedFilename(), name);
    assert.equal(String(await buffer(await download.createReadStream())), script);
  }
  assert.deepEqual(await page.evaluate(() => [...window.types]), [
    "application/octet-stream",
    "image/png",
  ]);
});

test("a voice note stays in its conversation, and frees the microphone", async (t) => {
  const grace = await meet(t, "grace");
  await page.evaluate(() => {
    const { start } = MediaRecorder.prototype;
    MediaRecorder.prototype.start = function () {
      // Chromium reports the start when it has encoded some sound.
      this.onstart = () => Object.assign(window, { microphone: this.stream });
      start.call(this);
    };
  });
  const isMicrophoneOpen = () => page.evaluate(() => window.microphone?.active);
  await chat.press("Record a voice note");
  await expectEqual(isMicrophoneOpen, true);
  await page.getByRole("timer").filter({ hasNotText: "0:00" }).waitFor();
  await chat.switchTo("nobody");
  await expectEqual(isMicrophoneOpen, false);
  assert.equal(await button("Remove Voice note").count(), 0);
  await chat.switchTo("grace");
  await chat.press("Send");
  await expectEqual(() => fileNamesOf(grace), [`Voice note.${IS_FIREFOX ? "ogg" : "webm"}`]);
  await expectEqual(() => items.locator("audio").evaluate((it) => it.readyState > 0), true);
});

test("after a sign-out, the recovery key restores the conversation on a phone", async (t) => {
  const heidi = await meet(t, "heidi");
  await chat.write("before");
  await chat.expect(["before"], "delivered");
  const safetyNumber = await heidi.safetyNumber("me");
  for (const name of ["Settings", "Recovery", "Create a recovery key"]) await chat.press(name);
  await page.getByText("Recovery is on.").waitFor();
  await chat.checkAccessibility();
  const key = await page.getByLabel("Your recovery key").textContent();
  for (const name of ["Close", "Settings", "Sign out", "Delete and sign out"])
    await chat.press(name);
  await button("Start").waitFor();

  const phone = await Chat.open(
    await browser.newContext({ viewport: PHONE, hasTouch: true }),
    `${server.url}?as=me&to=heidi`,
  );
  const keyField = phone.page.getByRole("textbox", { name: "Recovery key" });
  await phone.press("Use a recovery key");
  await keyField.fill("wrong");
  await phone.press("Restore");
  await phone.page.getByRole("alert").getByText("recovery key").waitFor();
  await phone.checkAccessibility();
  await keyField.fill(key);
  await phone.press("Restore");
  await keyField.waitFor({ state: "hidden" });
  await phone.expect(["before"]);
  // Playwright cannot give Firefox a touch screen.
  await (IS_FIREFOX ? phone.press("Actions") : phone.items.tap());
  await phone.press("Reply");
  await phone.write("after");
  await expectHistory(heidi, "me", ["before", "after"]);
  assert.equal(await heidi.safetyNumber("me"), safetyNumber);
});
