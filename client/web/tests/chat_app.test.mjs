/** The web chat as an installed app, from the login to the sign-out. */
import assert from "node:assert/strict";
import { Chat, launchProfile, problems, testInChromium as test } from "./browser.mjs";
import { expectHistory, openDevice } from "./node_device.mjs";
import { eventually, newDirectory, run, Server } from "./server.mjs";

test("the chat takes a token, can be installed, loads without a server, and signs out", async (t) => {
  const key = `${newDirectory()}/login-key`;
  const token = async (...args) =>
    (await run(process.env.BINARY, ["token", ...args])).stdout.trim();
  const mint = (user) => token("mint", "--key", key, "--user", user);
  await token("key", key);
  const [server, context] = await Promise.all([
    new Server(["--auth-keys", `${key}.pub`]).start(),
    launchProfile(newDirectory()),
  ]);
  t.after(() => Promise.all([server.kill(), context.close()]));
  const bob = await openDevice(t, server, "bob", { token: () => mint("bob") });
  const chat = await Chat.open(context, `${server.url}?as=alice&to=bob`);
  const { page } = chat;
  await page.getByRole("textbox", { name: "Login token" }).fill(await mint("alice"));
  await chat.checkAccessibility();
  await chat.press("Start");
  await chat.write("online");
  await chat.expect(["online"], "delivered");

  await page.evaluate(() => navigator.serviceWorker.ready);
  const devTools = await context.newCDPSession(page);
  assert.deepEqual(await devTools.send("Page.getInstallabilityErrors"), {
    installabilityErrors: [],
  });
  const { manifest } = await devTools.send("Page.getAppManifest");
  await server.kill();
  await page.goto(manifest.startUrl);
  await page.getByRole("button", { name: /^bob/ }).click();
  await chat.write("offline");
  await chat.expect(["online", "offline"]);

  // The copy of an earlier release is not used while the server answers, and is replaced.
  await page.evaluate(async () => {
    const cache = await caches.open("switchboard page");
    for (const name of ["config.json", "chat.js"]) await cache.put(name, Response.json({}));
  });
  await server.start();
  const readCopy = async () => (await caches.match("chat.js")).text();
  // A server that is very slow counts as absent.
  await eventually(async () => {
    await page.reload();
    await chat.field.waitFor({ timeout: 20_000 });
  });
  await expectHistory(bob, "alice", ["online", "offline"]);
  await eventually(async () => assert.match(await page.evaluate(readCopy), /import/));

  await chat.field.fill("a draft");
  await chat.press("Settings");
  await chat.checkAccessibility();
  await chat.press("Sign out");
  await chat.checkAccessibility();
  await chat.press("Delete and sign out");
  await page.getByRole("textbox", { name: "Your name" }).waitFor();
  const listStored = async () =>
    [
      await indexedDB.databases(),
      await caches.keys(),
      Object.keys(localStorage),
      Object.keys(sessionStorage),
    ].flat();
  assert.deepEqual(await page.evaluate(listStored), ["switchboard page"]);
  assert.deepEqual(problems, []);
});
