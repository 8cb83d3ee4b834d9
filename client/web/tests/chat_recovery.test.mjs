/** The web chat offers a recovery key, and starts no account over a backup without a warning. */
import assert from "node:assert/strict";
import { rename, rm, writeFile } from "node:fs/promises";
import { after, afterEach, test } from "node:test";
import { Chat, launchBrowser, problems } from "./browser.mjs";
import { expectHistory, openDevice } from "./node_device.mjs";
import { run, Server } from "./server.mjs";

const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
after(() => Promise.all([server.kill(), browser.close()]));
afterEach(() => assert.deepEqual(problems, []));

async function openChat(t, name, to = "bob") {
  const context = await browser.newContext();
  t.after(() => context.close());
  return Chat.open(context, `${server.url}?as=${name}&to=${to}`);
}

async function restore(chat, key) {
  await chat.press("Use a recovery key");
  await chat.page.getByRole("textbox", { name: "Recovery key" }).fill(key);
  await chat.press("Restore");
}

async function removeDevice(chat, name) {
  await chat.page.close();
  const store = server.addresses["store-grpc"];
  await run(process.env.BINARY, ["user", "remove-device", name, "--store", store]);
}

test("after the removal of the last device, the chat asks for the recovery key", async (t) => {
  await openDevice(t, server, "bob");
  const lost = await openChat(t, "ada/1");
  await lost.write("before");
  await lost.expect(["before"], "delivered");
  await lost.checkAccessibility();
  await lost.press("Get one");
  await lost.page.getByText("Recovery is on.").waitFor();
  const key = await lost.page.getByLabel("Your recovery key").textContent();
  await removeDevice(lost, "ada/1");

  const restored = await openChat(t, "ada/2");
  await restored.page.getByText("Your conversations have a backup.").waitFor();
  await restored.page.getByRole("button", { name: "Link it" }).waitFor({ state: "hidden" });
  await restored.press("Use a recovery key");
  await restored.checkAccessibility();
  await restored.page.getByRole("textbox", { name: "Recovery key" }).fill(key);
  await restored.press("Restore");
  await restored.expect(["before"]);
  await removeDevice(restored, "ada/2");

  const anew = await openChat(t, "ada/3");
  await anew.press("Use a recovery key");
  await anew.page.getByText("I have lost the key").click();
  for (const name of ["Start without my conversations", "Start anew", "Get one"])
    await anew.press(name);
  await anew.page.getByText("Replace your earlier backup?").waitFor();
  await anew.press("Delete it and continue");
  await anew.page.getByText("Recovery is on.").waitFor();
});

test("an offer of a recovery key that was declined does not return", async (t) => {
  const chat = await openChat(t, "carol");
  await chat.press("Not now");
  await chat.page.reload();
  await chat.write("hello");
  await chat.expect(["hello"]);
  assert.equal(await chat.page.getByRole("button", { name: "Get one" }).count(), 0);
});

test("a failed backup stays visible with its cause, until the device has repeated it", async (t) => {
  const chat = await openChat(t, "dora/1", "dora");
  await chat.write("a note");
  const storage = `${server.data}/attachments`;
  await rename(storage, `${storage}-away`);
  await writeFile(storage, "no directory");
  await chat.press("Get one");
  await chat.page.getByText("this key may not bring your conversations back").waitFor();
  const key = await chat.page.getByLabel("Your recovery key").textContent();
  await chat.page.reload();
  const banner = chat.page.getByText(/backup is incomplete: the server's storage for files has/);
  await banner.waitFor();
  await chat.switchTo("bob");
  assert.ok(await banner.isVisible());
  await chat.checkAccessibility();

  await rm(storage);
  await rename(`${storage}-away`, storage);
  await chat.page.getByText("Your backup is incomplete").waitFor({ state: "hidden" });
  await removeDevice(chat, "dora/1");
  const restored = await openChat(t, "dora/2", "dora");
  await restore(restored, key);
  await restored.expect(["a note"]);
});

test("what was read in one browser after its backup shows as read in a restored one", async (t) => {
  const frida = await openDevice(t, server, "frida");
  const first = await openChat(t, "emil/1", "frida");
  await first.write("before");
  await first.expect(["before"], "delivered");
  await first.press("Get one");
  await first.page.getByText("Recovery is on.").waitFor();
  const key = await first.page.getByLabel("Your recovery key").textContent();
  await first.press("Close");
  const [{ id }] = (await frida.history("emil")).messages;
  await frida.markShown("emil", [id]);
  await frida.send("emil", "after");
  await expectHistory(frida, "emil", ["before", "after"]);
  await first.expect(["before", "after"], "read");
  await first.page.getByRole("img", { name: "1 unread" }).waitFor({ state: "hidden" });

  const second = await openChat(t, "emil/2", "");
  await restore(second, key);
  const row = second.page.getByRole("button", { name: /^frida.*after/ });
  await row.waitFor();
  await row.getByRole("img", { name: "unread" }).waitFor({ state: "hidden" });
  await row.click();
  await second.expect(["before", "after"], "read");
});
