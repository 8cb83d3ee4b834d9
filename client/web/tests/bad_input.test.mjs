/** What a page gets when the browser fails it: an event with a reason, and no lost message. */
import assert from "node:assert/strict";
import { networkInterfaces } from "node:os";
import { after, test } from "node:test";
import { Chat, launchBrowser, servePackage, testInChromium } from "./browser.mjs";
import { expectEvent, expectHistory, openDevice } from "./node_device.mjs";
import { Server } from "./server.mjs";

const [server, browser, origin] = await Promise.all([
  new Server().start(),
  launchBrowser(),
  servePackage(),
]);
after(() => Promise.all([server.kill(), browser.close()]));

/** An empty page in a private window. `events` collects the events of its messenger. */
async function openPage(t) {
  const page = Object.assign(await browser.newPage(), { events: [] });
  t.after(() => page.close());
  await page.exposeFunction("report", (event) => page.events.push(event));
  await page.goto(origin);
  return page;
}

/** Sets `messenger` in the page. Returns the code of the error, if any. @param {string} user */
function openMessenger(page, user) {
  return page.evaluate(
    async (options) => {
      const { Messenger } = await import("/dist/index.js");
      const on = {};
      for (const type of [
        "connection",
        "message",
        "notLinked",
        "storageFailed",
        "storageTemporary",
      ]) {
        on[type] = (detail) => report({ type, ...detail });
      }
      try {
        globalThis.messenger = await Messenger.open({ ...options, on });
      } catch (error) {
        return error.code;
      }
    },
    { user, gateways: server.gateways },
  );
}

test("a window that denies storage", async (t) => {
  const page = await openPage(t);
  await page.evaluate(() => Object.defineProperty(globalThis, "indexedDB", { value: undefined }));
  assert.equal(await openMessenger(page, "alice"), "storage");
  await expectEvent(page, "storageFailed", /IndexedDB is not available/);

  // A sandbox denies locks and IndexedDB, like a browser that blocks the data of all sites.
  await page.goto(`${origin}/?policy=sandbox allow-scripts`);
  assert.equal(await openMessenger(page, "alice"), "storage");
  await expectEvent(page, "storageFailed", /denied|not allowed/);
});

testInChromium("a private window, whose data is then deleted", async (t) => {
  const [page, carol] = await Promise.all([openPage(t), openDevice(t, server, "carol")]);
  await openMessenger(page, "bob");
  await expectEvent(page, "storageTemporary", /private window/);
  await page.evaluate(() => messenger.send("carol", "hello"));
  await expectHistory(carol, "bob", ["hello"]);
  const devTools = await page.context().newCDPSession(page);
  await devTools.send("Storage.clearDataForOrigin", { origin, storageTypes: "indexeddb" });
  await expectEvent(page, "storageFailed", /deleted/);
  await expectEvent(page, "notLinked");
});

test("a blocked WebSocket", async (t) => {
  const [page, erin] = await Promise.all([openPage(t), openDevice(t, server, "erin")]);
  await page.goto(`${origin}/?policy=connect-src 'self'`);
  await openMessenger(page, "dave");
  await page.evaluate(() => messenger.send("erin", "hello"));
  await expectEvent(page, "connection", /cannot be reached|was blocked/);
  await page.goto(origin);
  await openMessenger(page, "dave");
  await expectHistory(erin, "dave", ["hello"]);
});

test("a browser that goes offline and returns", async (t) => {
  const [page, judy] = await Promise.all([openPage(t), openDevice(t, server, "judy")]);
  await openMessenger(page, "ivan");
  await expectEvent(page, "connection", /"online":true/);
  await page.context().setOffline(true);
  await expectEvent(page, "connection", /the browser is offline/);
  await page.evaluate(() => messenger.send("judy", "hello"));
  await page.context().setOffline(false);
  await expectHistory(judy, "ivan", ["hello"]);
});

test("a page that sleeps for a week", async (t) => {
  const [page, grace] = await Promise.all([openPage(t), openDevice(t, server, "grace")]);
  await page.evaluate(() => {
    globalThis.WebSocket = class extends WebSocket {
      constructor(...args) {
        globalThis.socket = super(...args);
      }
    };
  });
  await openMessenger(page, "frank");
  await page.evaluate(() => messenger.send("grace", "before"));
  await expectHistory(grace, "frank", ["before"]);
  // After a sleep, the clock has moved on, and the socket looks open but carries nothing.
  await page.evaluate(() => {
    socket.send = socket.onmessage = () => undefined;
    const { now } = Date;
    Date.now = () => now() + 7 * 86_400_000;
  });
  await grace.send("frank", "meanwhile");
  await page.evaluate(() => messenger.send("grace", "after"));
  await expectEvent(page, "connection", /has slept for 100\d\d minutes/);
  await expectEvent(page, "message", /meanwhile/);
  await expectHistory(grace, "frank", ["before", "meanwhile", "after"]);
});

const hasIpv6 = Object.values(networkInterfaces())
  .flat()
  .some(({ address }) => address === "::1");

test("the web chat reaches a gateway on [::1]", { skip: !hasIpv6 }, async (t) => {
  const server = await new Server(["--listen-ws", "[::1]:0"]).start();
  t.after(() => server.kill());
  const { page } = await Chat.open(browser, `${server.url}?as=alice`);
  await page.getByText("online", { exact: true }).waitFor();
});

test("two calls to a frozen tab steal its lock once", async (t) => {
  const page = await openPage(t);
  const countSteals = async (options) => {
    const { SharedDevice } = await import("/dist/browser/shared_device.js");
    await (await import("/dist/switchboard_web.js")).default();
    const request = navigator.locks.request.bind(navigator.locks);
    request("switchboard/heidi/1", () => new Promise(() => undefined)).catch(() => undefined);
    let steals = 0;
    navigator.locks.request = (name, { steal }, run) => {
      if (steal) steals++;
      return request(name, { steal }, run);
    };
    const device = new SharedDevice(options, { emit: () => undefined });
    // Both calls time out at once.
    const { setTimeout } = globalThis;
    globalThis.setTimeout = (expire) => expire();
    const calls = [device.call("status", []), device.call("status", [])];
    globalThis.setTimeout = setTimeout;
    await Promise.all(calls);
    return steals;
  };
  assert.equal(await page.evaluate(countSteals, { user: "heidi", gateways: server.gateways }), 1);
});
