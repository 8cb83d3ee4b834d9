/** Tabs of the web chat write to each other while the server is killed and pages are reloaded. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { Chat, launchBrowser, PHONE, problems } from "./browser.mjs";
import { eventually, newDirectory, run, Server } from "./server.mjs";

test("a conversation in the web chat", async (t) => {
  const step = (name) => t.diagnostic(name);
  const server = await new Server().start();
  t.after(() => server.kill());
  const browser = await launchBrowser();
  t.after(() => browser.close());
  const context = await browser.newContext();

  step("a message waits until the recipient has keys");
  let alice = await Chat.open(context, server.url);
  await alice.page.getByRole("textbox", { name: "Your name" }).fill("alice");
  await alice.page.getByRole("button", { name: "Start" }).click();
  await alice.page.getByRole("textbox", { name: "Write to" }).fill("bob");
  await alice.write("hello");
  await alice.expect(["hello"], "waiting");

  step("two tabs write to each other, and text stays text");
  const bob = await Chat.open(context, `${server.url}?as=bob&to=alice`);
  const markup = "<img src=x onerror=alert(1)>";
  await bob.expect(["hello"]);
  await bob.write(markup);
  const conversation = ["hello", markup];
  await alice.expect(conversation, "read");
  await bob.expect(conversation, "read");

  step("typing is shown, and presence while both allow it");
  const field = alice.page.getByRole("textbox", { name: "Message" });
  const typing = bob.page.getByText("alice is typing");
  await eventually(async () => {
    await field.press("a");
    assert.ok(await typing.isVisible());
  });
  await field.clear();
  await typing.waitFor({ state: "hidden" });
  const presence = ({ page }) => page.getByRole("checkbox", { name: "Share presence" });
  for (const chat of [alice, bob]) await chat.press("Settings");
  for (const chat of [alice, bob]) await presence(chat).check();
  await bob.page.getByText("alice is online").waitFor();
  await presence(alice).uncheck();
  await bob.page.getByText("alice is online").waitFor({ state: "hidden" });
  for (const chat of [alice, bob]) await chat.press("Close");

  step("the QR code of one user has the safety number of the other");
  for (const chat of [alice, bob]) await chat.press("Safety number");
  const scanned = await alice.scanQrCode();
  await alice.checkAccessibility();
  assert.match(scanned, /^(\d{5} ?){12}$/);
  await bob.page.getByRole("dialog").getByText(scanned.replaceAll(" ", "")).waitFor();
  for (const chat of [alice, bob]) await chat.press("Close");

  step("messages that were written offline arrive once and in order, after a kill and a reload");
  await server.kill();
  await alice.write("one", "two", "three");
  conversation.push("one", "two", "three");
  await alice.expect(conversation);
  await alice.page.close();
  await server.start();
  alice = await Chat.open(context, `${server.url}?as=alice&to=bob`);
  await bob.expect(conversation, "read");
  await alice.expect(conversation, "read");
  await bob.page.reload();
  await bob.expect(conversation, "read");

  step("two tabs of one user share the device, and the second one continues without the first");
  const second = await Chat.open(context, `${server.url}?as=alice&to=bob`);
  await second.expect(conversation, "read");
  await second.write("from the second tab");
  conversation.push("from the second tab");
  for (const chat of [alice, second, bob]) await chat.expect(conversation, "read");
  await alice.page.close();
  await second.write("alone");
  conversation.push("alone");
  for (const chat of [second, bob]) await chat.expect(conversation, "read");

  step("another browser becomes a second device, and gets the earlier messages");
  const phone = await Chat.open(
    await browser.newContext({ viewport: PHONE, colorScheme: "dark" }),
    `${server.url}?as=alice&to=bob`,
  );
  await phone.page.getByRole("button", { name: "Link it" }).click();
  const link = new URL(await phone.scanQrCode());
  assert.equal(link.search, "?as=alice", "the server must not get the code");
  const scanner = await Chat.open(context, link.href);
  await scanner.press("Cancel");
  assert.equal(new URL(scanner.page.url()).hash, "");
  await scanner.press("Devices");
  await scanner.page.getByText("(this device)").waitFor();
  await scanner.page.getByText("(not linked)").waitFor();
  assert.equal(await scanner.page.getByRole("dialog").getByRole("listitem").count(), 2);
  await scanner.page.getByRole("textbox", { name: "Code of a new device" }).fill("wrong");
  await scanner.press("Link");
  await scanner.page.getByText("not a link code").waitFor();
  await scanner.checkAccessibility();
  await scanner.press("Close");
  await scanner.page.goto(link.href);
  await scanner.press("Link my device");
  await phone.expect(conversation);
  await phone.write("from the phone");
  conversation.push("from the phone");
  for (const chat of [phone, second, bob]) await chat.expect(conversation, "read");

  step("a device is removed after a question");
  await second.press("Devices");
  await second.press("Remove");
  await second.press("Remove it");
  const listed = second.page.getByRole("dialog").getByRole("listitem");
  await eventually(async () => assert.equal(await listed.count(), 1));
  await second.press("Close");

  step("a message is delivered only when the browser can store it");
  await bob.page.evaluate(() => {
    window.originalPut = IDBObjectStore.prototype.put;
    IDBObjectStore.prototype.put = () => {
      throw new DOMException("no space", "QuotaExceededError");
    };
  });
  await second.write("while the disk is full");
  await bob.page.getByText("cannot store messages: no space").waitFor();
  await second.expect([...conversation, "while the disk is full"]);
  await second.items
    .last()
    .locator(".state", { hasText: /^sent$/ })
    .waitFor();
  await bob.page.evaluate(() => {
    IDBObjectStore.prototype.put = window.originalPut;
  });
  conversation.push("while the disk is full");
  for (const chat of [bob, second]) await chat.expect(conversation, "read");

  step("a device on the command line and the browser read each other's messages");
  const directory = newDirectory();
  const device = async (...args) => {
    const gateway = server.addresses["gateway-tcp"];
    const flags = ["--as", "carol", "--gateway", gateway, "--data", directory];
    return (await run(process.env.BINARY, ["device", ...flags, ...args])).stdout;
  };
  const toCarol = await Chat.open(context, `${server.url}?as=bob&to=carol`);
  await device("send", "bob", "from a terminal");
  await toCarol.expect(["from a terminal"]);
  await toCarol.write("from a browser");
  await toCarol.expect(["from a terminal", "from a browser"], "sent");
  const received = JSON.parse(await device("recv"));
  assert.deepEqual([received.text, received.encrypted], ["from a browser", true]);
  await toCarol.expect(["from a terminal", "from a browser"], "read");

  assert.deepEqual(problems, []);
});
