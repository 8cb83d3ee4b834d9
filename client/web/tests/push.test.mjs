/**
 * Web Push, from a message to the notification. A browser subscribes only at the push service of
 * its maker, so this test runs a service on loopback, and passes the wake-up on to the browser.
 */
import assert from "node:assert/strict";
import { createECDH, randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:https";
import { buffer } from "node:stream/consumers";
import { decrypt } from "http_ece";
import { Chat, launchProfile, problems, testInChromium as test } from "./browser.mjs";
import { openDevice } from "./node_device.mjs";
import { eventually, newDirectory, run, Server } from "./server.mjs";

async function startPushService() {
  const cwd = newDirectory();
  await run(process.env.BINARY, ["cert", "init"], { cwd });
  await run(process.env.BINARY, ["cert", "issue", "push", "--host", "127.0.0.1"], { cwd });
  const [cert, key] = await Promise.all(
    ["pem", "key"].map((end) => readFile(`${cwd}/certs/push.${end}`)),
  );
  const privateKey = createECDH("prime256v1");
  const keys = {
    p256dh: privateKey.generateKeys("base64url"),
    auth: randomBytes(16).toString("base64url"),
  };
  const wakeUps = [];
  const service = createServer({ cert, key }, async (request, response) => {
    const data = decrypt(await buffer(request), { privateKey, authSecret: keys.auth });
    wakeUps.push({ data: data.toString(), authorization: request.headers.authorization });
    response.writeHead(201).end();
  });
  await once(service.unref().listen(0, "127.0.0.1"), "listening");
  const host = `127.0.0.1:${service.address().port}`;
  const environment = {
    SWITCHBOARD_PUSH__WEB_PUSH_HOSTS: host,
    SWITCHBOARD_PUSH__CA_FILE: `${cwd}/certs/ca.pem`,
  };
  return { environment, wakeUps, subscription: { endpoint: `https://${host}/bob`, keys } };
}

/** Resolves when the gateway has answered a login that contains `text`. @param {string} text */
function waitForLogin(page, text) {
  return new Promise((resolve) => {
    page.on("websocket", (socket) => {
      socket.once("framesent", ({ payload }) => {
        if (payload.includes(text)) socket.once("framereceived", resolve);
      });
    });
  });
}

test("a closed tab gets a notification, also after a restart of `dev`", async (t) => {
  const { environment, wakeUps, subscription } = await startPushService();
  const server = await new Server([], environment).start();
  t.after(() => server.kill());
  const context = await launchProfile(newDirectory());
  t.after(() => context.close());
  await context.grantPermissions(["notifications"]);
  await context.addInitScript((subscription) => {
    if (!globalThis.PushManager) return;
    PushManager.prototype.subscribe = async ({ applicationServerKey }) => {
      globalThis.subscribedKey = applicationServerKey;
      return subscription;
    };
  }, subscription);

  const alice = await openDevice(t, server, "alice");
  const address = `${server.url}?as=bob&to=alice`;
  const bob = await Chat.open(context, address);
  await bob.write("hello");
  await bob.expect(["hello"], "delivered");
  await bob.press("Settings");
  const toggle = bob.page.getByRole("checkbox", { name: "Notifications" });
  await Promise.all([waitForLogin(bob.page, subscription.endpoint), toggle.check()]);
  const key = await bob.page.evaluate(() => subscribedKey);
  await bob.page.goto(server.url);
  await server.kill();
  await server.start();

  await alice.send("bob", "wake up");
  const { data, authorization } = await eventually(() => wakeUps[0] ?? assert.fail("no wake-up"));
  assert.ok(authorization.endsWith(`k=${key}`), authorization);
  const devTools = await context.newCDPSession(bob.page);
  const found = [];
  devTools.on("ServiceWorker.workerRegistrationUpdated", (event) =>
    found.push(...event.registrations),
  );
  await devTools.send("ServiceWorker.enable");
  const { origin } = new URL(server.url);
  const registrationId = await eventually(
    () => found.find(({ scopeURL }) => scopeURL.includes("/push/")).registrationId,
  );
  const listNotifications = async () => {
    const registrations = await navigator.serviceWorker.getRegistrations();
    const registration = registrations.find(({ scope }) => scope.includes("/push/"));
    return (await registration.getNotifications()).map(({ body }) => body);
  };
  // Chromium may drop a notification that is listed while it is being shown, so the wake-up
  // repeats.
  await eventually(async () => {
    const shown = await bob.page.evaluate(listNotifications);
    await devTools.send("ServiceWorker.deliverPushMessage", { origin, registrationId, data });
    assert.deepEqual(shown, ["New message for bob"]);
  });

  await bob.page.goto(address);
  await bob.expect(["hello", "wake up"]);
  await bob.press("Settings");
  await eventually(async () => assert.ok(await toggle.isChecked()));
  // The dialog covers the conversation, so the open tab notifies.
  await bob.page.evaluate(() => {
    ServiceWorkerRegistration.prototype.showNotification = async (_, { body }) => {
      globalThis.notified = body;
    };
  });
  await alice.send("bob", "unseen");
  await eventually(async () =>
    assert.equal(await bob.page.evaluate(() => globalThis.notified), "New message from alice"),
  );
  await toggle.uncheck();
  const countWorkers = async () =>
    (await navigator.serviceWorker.getRegistrations()).filter(({ scope }) => /push/.test(scope))
      .length;
  await eventually(async () => assert.equal(await bob.page.evaluate(countWorkers), 0));
  assert.deepEqual(problems, []);
});

/** Refuses each request for permission or for a subscription that no click has caused. */
function imitateSafari(subscription) {
  if (!globalThis.PushManager) return;
  Object.defineProperty(Notification, "permission", {
    get: () => localStorage.consent ?? "default",
  });
  Notification.requestPermission = async () => {
    if (window.event?.type !== "change") return "denied";
    localStorage.consent = "granted";
    return "granted";
  };
  PushManager.prototype.getSubscription = async () => {
    if (!localStorage.key64) return null;
    const key = atob(localStorage.key64.replaceAll("-", "+").replaceAll("_", "/"));
    const options = { applicationServerKey: Uint8Array.from(key, (it) => it.charCodeAt(0)).buffer };
    return { options, toJSON: () => ({ ...subscription, endpoint: `${subscription.endpoint}2` }) };
  };
  PushManager.prototype.subscribe = async ({ applicationServerKey }) => {
    if (!document.querySelector("dialog[open]")) throw new DOMException("", "NotAllowedError");
    localStorage.key64 = applicationServerKey;
    return subscription;
  };
}

test("notifications stay on after a reload in a browser that asks only after a click", async (t) => {
  const { environment, subscription } = await startPushService();
  const server = await new Server([], environment).start();
  t.after(() => server.kill());
  const context = await launchProfile(newDirectory());
  t.after(() => context.close());
  await context.addInitScript(imitateSafari, subscription);
  const bob = await Chat.open(context, `${server.url}?as=bob`);
  const toggle = bob.page.getByRole("checkbox", { name: "Notifications" });
  await bob.press("Settings");
  await Promise.all([waitForLogin(bob.page, subscription.endpoint), toggle.check()]);

  // The browser has renewed the subscription meanwhile.
  await Promise.all([waitForLogin(bob.page, `${subscription.endpoint}2`), bob.page.reload()]);
  await bob.press("Settings");
  assert.ok(await toggle.isChecked());
  assert.deepEqual(problems, []);
});
