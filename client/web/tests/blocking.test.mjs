/** Blocks, the policy and reports, in the web chat and in Node.js. */
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Chat, IS_FIREFOX, launchBrowser, PHONE, problems } from "./browser.mjs";
import { expectHistory, openDevice } from "./node_device.mjs";
import { eventually, Server } from "./server.mjs";

const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
after(() => Promise.all([server.kill(), browser.close()]));

const next = (device, type) => new Promise((resolve) => device.on(type, resolve));
const waitUntilSent = (device) =>
  eventually(async () => assert.equal((await device.accessList()).hasUnsentChanges, false));

/** Another messenger of the page shares its device. */
const waitUntilPageHasSent = ({ page }) =>
  waitUntilSent({
    accessList: () =>
      page.evaluate(async () => {
        const { Messenger } = await import("./client/index.js");
        const gateways = [new URL("gateway", location.href).href.replace(/^http/, "ws")];
        window.shared ??= await Messenger.open({ user: "bob", device: 0, gateways });
        return window.shared.accessList();
      }),
  });

test("the chat reports, blocks and unblocks a user", async (t) => {
  const mallory = await openDevice(t, server, "mallory");
  const context = await browser.newContext({ viewport: PHONE });
  const bob = await Chat.open(context, `${server.url}?as=bob&to=mallory`);
  const texts = ["private", "<b>abuse</b>"];
  for (const text of texts) await mallory.send("bob", text);
  await expectHistory(mallory, "bob", texts, "read");
  const frames = [];
  bob.page.on("websocket", (it) => it.on("framesent", ({ payload }) => frames.push(payload)));
  await bob.page.reload();
  await bob.press("Options");
  await bob.press("Report");
  await bob.page.getByRole("checkbox", { name: "private" }).uncheck();
  await bob.page.getByRole("textbox", { name: "Reason" }).fill("very rude");
  await bob.checkAccessibility();
  await bob.press("Submit report");
  await bob.page.getByText("You have reported mallory.").waitFor();
  const isSent = (text) => Buffer.concat(frames).includes(text);
  // Playwright sees no WebSocket of Firefox.
  if (!IS_FIREFOX) assert.deepEqual([...texts, "very rude"].map(isSent), [false, true, true]);

  await bob.press("Options");
  await bob.press("Block");
  await bob.page.getByText("You have blocked mallory").waitFor();
  await waitUntilPageHasSent(bob);
  await Promise.all([next(mallory, "state"), mallory.send("bob", "during")]);
  await bob.page.reload();
  await bob.press("Unblock");
  await bob.page.getByText("You have blocked mallory").waitFor({ state: "hidden" });
  await waitUntilPageHasSent(bob);
  await mallory.send("bob", "after");
  await bob.expect([...texts, "after"]);
  assert.equal(await bob.page.getByRole("note").count(), 0);
  assert.equal((await mallory.history("bob")).messages.at(-2).state, "sent");
  assert.deepEqual(problems, []);
});

test("the settings list the blocked users, also those without a conversation", async (t) => {
  const chat = await Chat.open(browser, `${server.url}?as=frank`);
  t.after(() => chat.page.close());
  for (const user of ["zoe", "<b>eve</b>"]) {
    await chat.switchTo(user);
    await chat.press("Options");
    await chat.press("Block");
    await chat.page.getByText(`You have blocked ${user}`).waitFor();
  }
  await chat.page.reload();
  await chat.press("Settings");
  const names = chat.page.getByRole("list", { name: "Blocked users" }).locator("bdi");
  const expectNames = (expected) =>
    eventually(async () => assert.deepEqual(await names.allTextContents(), expected));
  await expectNames(["<b>eve</b>", "zoe"]);
  await chat.checkAccessibility();
  await chat.press("Unblock zoe");
  await expectNames(["<b>eve</b>"]);
  await chat.press("Unblock <b>eve</b>");
  await chat.page.getByText("You have blocked nobody.").waitFor();
  await chat.page.getByText("and get nothing from them").waitFor({ state: "hidden" });
  assert.deepEqual(problems, []);
});

test("the chat shows a message that has the id of an own one", async (t) => {
  const trudy = await openDevice(t, server, "trudy");
  const carol = await Chat.open(browser, `${server.url}?as=carol&to=trudy`);
  const [{ id }] = await Promise.all([next(trudy, "message"), carol.write("mine")]);
  // An id consists of the time and of random bytes.
  const bytes = Buffer.from(id.replaceAll("-", ""), "hex");
  t.mock.method(Date, "now", () => bytes.readUIntBE(0, 6), { times: 1 });
  t.mock.method(crypto, "getRandomValues", () => new Uint8Array(bytes), { times: 1 });
  assert.equal(await trudy.send("carol", "same id"), id);
  await carol.expect(["mine", "same id"], "delivered");
  await carol.page.reload();
  await trudy.markShown("carol", [id]);
  await carol.expect(["mine", "same id"], "read");
});

test("only allowed users can write, and wrong arguments are refused", async (t) => {
  const [dave, erin] = await Promise.all(["dave", "erin"].map((it) => openDevice(t, server, it)));
  await dave.setAccessPolicy("allowedOnly");
  await waitUntilSent(dave);
  const [refusal, id] = await Promise.all([next(erin, "notAllowed"), erin.send("dave", "hi")]);
  assert.deepEqual(refusal, { conversation: "dave", id });
  await dave.allow("erin");
  await waitUntilSent(dave);
  const { allowed, policy } = await dave.accessList();
  assert.deepEqual([allowed, policy], [["erin"], "allowedOnly"]);
  await erin.retry(id);
  await expectHistory(dave, "erin", ["hi"]);
  assert.deepEqual(await dave.report("erin"), { included: [id], unproven: [] });
  for (const call of [
    () => dave.block("dave"),
    () => dave.setAccessPolicy("nobody"),
    () => dave.report("erin", ["no id"]),
    () => dave.report("erin", [], "x".repeat(2_049)),
  ])
    await assert.rejects(call, { code: "invalid" });
});
