/** The web chat offers a recovery key, and starts no account over a backup without a warning. */
import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { Chat, launchBrowser, problems } from "./browser.mjs";
import { openDevice } from "./node_device.mjs";
import { run, Server } from "./server.mjs";

const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
after(() => Promise.all([server.kill(), browser.close()]));
afterEach(() => assert.deepEqual(problems, []));

async function openChat(t, name) {
  const context = await browser.newContext();
  t.after(() => context.close());
  return Chat.open(context, `${server.url}?as=${name}&to=bob`);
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
