/** The web chat at the width of a phone, where only the list or one conversation is visible. */
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Chat, launchBrowser, PHONE, problems } from "./browser.mjs";
import { expectEvent, expectHistory, openDevice } from "./node_device.mjs";
import { eventually, Server } from "./server.mjs";

const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
after(() => Promise.all([server.kill(), browser.close()]));

async function openPhone(t, query) {
  const context = await browser.newContext({ viewport: PHONE });
  t.after(() => context.close());
  return Chat.open(context, server.url + query);
}

/** Waits until an element has the keyboard's focus. */
const expectFocus = (locator) =>
  eventually(async () => assert.ok(await locator.evaluate((it) => it === document.activeElement)));

test("the keyboard reaches another user's message, and a draft stays behind", async (t) => {
  const [carol, chat] = await Promise.all([openDevice(t, server, "carol"), openPhone(t, "")]);
  const { page } = chat;
  const { keyboard } = page;
  const field = page.getByRole("textbox", { name: "Message" });
  await expectFocus(page.getByRole("textbox", { name: "Your name" }));
  await keyboard.type("alice");
  await keyboard.press("Tab");
  await keyboard.type("bob\n");
  await expectFocus(field);
  await keyboard.type("hello\n");
  await chat.expect(["hello"]);
  await keyboard.type("only for bob");

  await carol.send("alice", "hi");
  const menu = page.getByRole("button", { name: "Show conversations" });
  await menu.getByText("1").waitFor();
  const recipient = await page.getByRole("heading", { name: "bob" }).boundingBox();
  assert.ok(recipient.width > PHONE.width / 3, "the name of the recipient has room");
  await menu.press("Enter");
  await expectFocus(page.getByRole("button", { name: /^carol/ }));
  await keyboard.press("Enter");
  await chat.expect(["hi"]);
  await keyboard.type("yes\n");
  await expectHistory(carol, "alice", ["hi", "yes"]);

  await menu.press("Enter");
  await page.getByRole("searchbox").fill("no such text");
  await page.getByText("No contact, message or file has this text").waitFor();
  await page.getByRole("searchbox").clear();
  await page.getByRole("button", { name: /^bob/ }).press("Enter");
  assert.equal(await field.inputValue(), "only for bob");
  await page.goBack();
  await page.getByRole("searchbox").waitFor();
  await page.reload();
  await page.getByRole("button", { name: /^carol/ }).waitFor();
  assert.ok(await field.isHidden(), "a phone opens on the list");
  await chat.checkAccessibility();
  assert.deepEqual(problems, []);
});

test("the warning about a new key stays until the safety number is confirmed", async (t) => {
  const [lost, dave] = await Promise.all([
    openDevice(t, server, "erin"),
    openPhone(t, "?as=dave&to=erin"),
  ]);
  await lost.send("dave", "old key");
  await dave.expect(["old key"]);
  await lost.close();
  const erin = await openDevice(t, server, "erin", { device: 2 });
  await expectEvent(erin, "notLinked");
  await erin.resetAccount();
  await erin.send("dave", "new key");
  const warning = dave.page.getByText("erin has new keys");
  await warning.waitFor();
  await dave.page.reload();
  await dave.press("Compare them");
  await dave.press("Close");
  await warning.waitFor();
  await dave.press("Compare them");
  await dave.press("The numbers are the same");
  await warning.waitFor({ state: "hidden" });
});

test("a lost connection is shown in the conversation", async (t) => {
  const { page } = await openPhone(t, "?as=frank&to=grace");
  await page.getByRole("textbox", { name: "Message" }).waitFor();
  await server.kill();
  await page.getByText("No connection").waitFor();
  await server.start();
  await page.getByText("No connection").waitFor({ state: "hidden" });
});
