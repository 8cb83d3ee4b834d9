/** Unread messages, search, forwarding, reactions, names and settings in the web chat. */
import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";
import { after, afterEach, test } from "node:test";
import { Chat, launchBrowser, problems } from "./browser.mjs";
import { expectHistory, openDevice } from "./node_device.mjs";
import { eventually, Server } from "./server.mjs";

const UNREAD = 90;

const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
after(() => Promise.all([server.kill(), browser.close()]));
afterEach(() => assert.deepEqual(problems, []));
const chat = await Chat.open(await browser.newContext(), `${server.url}?as=me`);
const { page, items } = chat;
await chat.field.waitFor();

const button = (name) => page.getByRole("button", { name });
const dialog = page.getByRole("dialog");
const divider = page.getByRole("log").getByText("Unread messages");
const expectEqual = (read, expected) =>
  eventually(async () => assert.deepEqual(await read(), expected));
const messagesOf = async (device) => (await device.history("me", { count: 2 * UNREAD })).messages;
const readTextsOf = async (device) =>
  (await messagesOf(device)).filter(({ state }) => state === "read").map(({ text }) => text);
/** The texts of the messages that are wholly on the screen. */
const listOnScreen = () =>
  page.getByRole("log").evaluate((log) => {
    const { top, bottom } = log.getBoundingClientRect();
    const isOnScreen = ({ y, height }) => y >= top - 1 && y + height <= bottom + 1;
    const shown = [...log.querySelectorAll("li")].filter((it) =>
      isOnScreen(it.getBoundingClientRect()),
    );
    return shown.map((item) => item.firstChild.data);
  });
const writeLines = (device) =>
  Promise.all(Array.from({ length: UNREAD }, (_, at) => device.send("me", `line ${at}`)));

async function meet(t, user) {
  const device = await openDevice(t, server, user);
  await chat.switchTo(user);
  return device;
}

test("a conversation opens at the first unread message, and reports only what was shown", async (t) => {
  const bob = await meet(t, "bob");
  await bob.send("me", "earlier");
  await expectHistory(bob, "me", ["earlier"], "read");
  await chat.switchTo("nobody");
  await writeLines(bob);
  await button(`${UNREAD} unread`).click();
  await eventually(async () => {
    const shown = await listOnScreen();
    assert.ok(shown.includes("line 0"));
    assert.deepEqual(await readTextsOf(bob), [...new Set(["earlier", ...shown])]);
  });
  assert.equal(await divider.evaluate((it) => it.nextSibling.firstChild.firstChild.data), "line 0");
  await chat.checkAccessibility();

  const first = await readTextsOf(bob);
  await chat.write("an answer");
  await expectEqual(async () => /^\(/.test(await page.title()), false);
  await bob.send("me", "the last");
  await eventually(async () => assert.equal((await readTextsOf(bob)).at(-1), "the last"));
  const skipped = `line ${UNREAD / 2}`;
  assert.ok(first.length < UNREAD / 2 && !(await readTextsOf(bob)).includes(skipped));
  assert.equal(await divider.count(), 0);
});

test("messages that arrive in a hidden tab wait behind the divider", async (t) => {
  const setHidden = (value) =>
    page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);
  const carol = await meet(t, "carol");
  await setHidden(true);
  await writeLines(carol);
  await button(`${UNREAD} unread`).waitFor();
  assert.deepEqual(await readTextsOf(carol), []);
  await setHidden(false);
  await eventually(async () => {
    const shown = await listOnScreen();
    assert.equal(shown[0], "line 0");
    assert.deepEqual(await readTextsOf(carol), shown);
  });
  await divider.waitFor();
  await chat.press(/^Go to the end( \d+)?$/);
  await button("unread").waitFor({ state: "hidden" });
});

test("a disappearing message that the user has passed stays unread", async (t) => {
  const dave = await openDevice(t, server, "dave");
  await dave.setTimer("me", 3_600);
  await writeLines(dave);
  await button(`${UNREAD} unread`).click();
  await chat.press(/^Go to the end( \d+)?$/);
  await dave.send("me", "the last");
  await eventually(async () => assert.equal((await readTextsOf(dave)).at(-1), "the last"));
  await button(/^dave \d\d unread/).waitFor();
});

test("a search finds contacts and the names of files, without accents", async (t) => {
  const zoe = await meet(t, "Zoë");
  await zoe.sendFile("me", new File(["text"], "Zoé in Łódź.txt"), { caption: "my trip" });
  await chat.expect(["my trip"]);
  const rows = page.getByRole("navigation").getByRole("listitem").locator(".preview");
  await page.getByRole("searchbox").fill("ZOE");
  await expectEqual(() => rows.allTextContents(), ["📎 my trip", "📎 Zoé in Łódź.txt: my trip"]);
  await chat.checkAccessibility();
  await page.getByRole("searchbox").fill("lodz");
  await expectEqual(() => rows.count(), 1);
  await page.getByRole("searchbox").clear();
});

test("a forwarded text and file arrive as such, and outlive their originals", async (t) => {
  const frank = await openDevice(t, server, "frank");
  const erin = await meet(t, "erin");
  const text = await erin.send("me", "pass it on");
  const file = await erin.sendFile("me", new File(["plan"], "plan.txt"), { caption: "the plan" });
  await chat.choose(0, "Forward");
  await chat.checkAccessibility();
  await dialog.getByRole("textbox", { name: "Forward to" }).fill("frank");
  await page.keyboard.press("Enter");
  await expectHistory(frank, "me", ["pass it on"]);
  await chat.choose(1, "Forward");
  await dialog.getByRole("button", { name: "frank" }).click();
  await expectHistory(frank, "me", ["pass it on", "the plan"]);

  await chat.choose(0, "Forward");
  await dialog.getByText("pass it on").waitFor();
  for (const id of [file, text]) await erin.deleteForEveryone(id);
  await dialog.waitFor({ state: "hidden" });
  const copies = await messagesOf(frank);
  for (const { details } of copies) assert.deepEqual(details, { forwarded: {} });
  assert.equal(String(await buffer(frank.readFile(copies[1].file))), "plan");
  await chat.switchTo("frank");
  await expectEqual(() => items.getByText("forwarded").count(), 2);
});

test("any emoji is a reaction: from the list, by keyboard, or typed", async (t) => {
  const grace = await meet(t, "grace");
  const id = await grace.send("me", "guess");
  const expectReaction = (emoji) =>
    expectEqual(async () => (await grace.message("grace", id)).reactions, [{ user: "me", emoji }]);
  await chat.choose(0, "More emoji");
  for (const key of ["ArrowRight", "Enter"]) await page.keyboard.press(key);
  await expectReaction("😁");
  await chat.choose(0, "More emoji");
  const field = dialog.getByRole("textbox");
  await field.fill("no emoji");
  await field.press("Enter");
  await dialog.getByText("Enter one emoji").waitFor();
  await chat.checkAccessibility();
  await field.fill("👩🏽‍🚀");
  await field.press("Enter");
  await expectReaction("👩🏽‍🚀");
});

test("read receipts are turned off, and a device gets a name; both outlast a reload", async (t) => {
  const heidi = await meet(t, "heidi");
  const toggle = page.getByRole("checkbox", { name: "Send read receipts" });
  await chat.press("Settings");
  await toggle.uncheck();
  await chat.press("Close");
  await chat.press("Devices");
  await button("Rename device").click();
  await page.keyboard.insertText("ü".repeat(33));
  await chat.press("Save");
  await dialog.last().getByText("up to 64 bytes").waitFor();
  await chat.checkAccessibility();
  await dialog.last().getByRole("textbox").fill("Kitchen <b>");
  await chat.press("Save");
  await dialog.getByText("Kitchen <b>").waitFor();

  await page.reload();
  await heidi.send("me", "in private");
  await chat.expect(["in private"]);
  await button(/^heidi in private/).waitFor();
  await chat.press("Devices");
  await dialog.getByText("Kitchen <b>").waitFor();
  await chat.press("Close");
  await chat.press("Settings");
  assert.ok(!(await toggle.isChecked()));
  await toggle.check();
  await chat.press("Close");
  await heidi.send("me", "in the open");
  await expectEqual(() => readTextsOf(heidi), ["in the open"]);
});

test("a name that differs from a contact's only in case gets a hint", async (t) => {
  const ivan = await meet(t, "ivan");
  await chat.write("hello");
  await expectHistory(ivan, "me", ["hello"]);
  await chat.expect(["hello"], "delivered");
  await chat.switchTo("Ivan");
  const hint = page.getByText("Ivan is not your contact ivan");
  await hint.waitFor();
  await chat.write("to the wrong one");
  await chat.checkAccessibility();
  await chat.press("Go to your contact");
  await chat.expect(["hello"]);
  assert.ok(await page.getByText("letter case matters").isHidden());
});

test("a starting device shows the safety number of the current keys", async (t) => {
  const judy = await meet(t, "judy");
  await chat.write("hello");
  await expectHistory(judy, "me", ["hello"]);
  const before = await judy.safetyNumber("me");
  await judy.close();
  const phone = await openDevice(t, server, "judy", { device: 2 });
  await phone.resetAccount();
  await eventually(async () => assert.ok(await phone.isLinked()));
  await page.reload();
  await chat.press("Safety number");
  const hers = await chat.scanQrCode();
  assert.notEqual(hers, before);
  assert.equal(hers, await phone.safetyNumber("me"));
  assert.ok(await page.getByText("this number is outdated").isHidden());
  await chat.press("Close");

  await server.kill();
  await page.getByText("No connection").waitFor();
  await chat.press("Safety number");
  await page.getByText("this number is outdated").waitFor();
  await chat.checkAccessibility();
  await server.start();
  await page.getByText("this number is outdated").waitFor({ state: "hidden" });
});
