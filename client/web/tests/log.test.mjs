/** The log of a conversation in the web chat. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { Chat, launchBrowser, PHONE, problems } from "./browser.mjs";
import { expectHistory, openDevice } from "./node_device.mjs";
import { eventually, Server } from "./server.mjs";

const MESSAGES = 750;

test("distant messages leave the page, and return when the user scrolls to them", async (t) => {
  const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
  t.after(() => Promise.all([server.kill(), browser.close()]));
  const { page } = await Chat.open(browser, server.url);
  const texts = Array.from({ length: MESSAGES }, (_, number) => String(number));
  const write = async (texts) => {
    const gateways = [new URL("gateway", location.href).href.replace(/^http/, "ws")];
    const { Messenger } = await import("./client/index.js");
    const alice = await Messenger.open({ user: "alice", gateways });
    await Promise.all(texts.map((text) => alice.send("bob", text)));
  };
  await page.evaluate(write, texts);
  await page.goto(`${server.url}?as=alice/1&to=bob`);
  /** Scrolls, and returns the texts on the page. @param {number} top */
  const scrollTo = (top) =>
    page.getByRole("log").evaluate((log, top) => {
      log.scrollTop = top;
      return Array.from(log.querySelectorAll("li"), (item) => item.firstChild.data);
    }, top);
  await eventually(async () => {
    const shown = await scrollTo(0);
    assert.deepEqual(shown.slice(0, 50), texts.slice(0, 50));
    assert.ok(shown.length < MESSAGES);
  });
  await eventually(async () =>
    assert.deepEqual((await scrollTo(1e6)).slice(-50), texts.slice(-50)),
  );

  await page.getByRole("searchbox").fill("123");
  await page.getByRole("button", { name: "bob 123" }).click();
  const found = page.getByRole("log").locator("[aria-current]");
  await eventually(async () => {
    assert.equal(await found.evaluate((item) => item.firstChild.data), "123");
    const { y } = await found.boundingBox();
    assert.ok(y > 0 && y < page.viewportSize().height, "a search leads to the message");
  });
  const days = await page.getByRole("log").locator(".day").allTextContents();
  assert.deepEqual(days, [...new Set(days)], "a day has one separator over all pages");
  assert.deepEqual(problems, []);
});

test("a message stays unread while the list of conversations hides the log", async (t) => {
  const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
  t.after(() => Promise.all([server.kill(), browser.close()]));
  const alice = await openDevice(t, server, "alice");
  const phone = await browser.newContext({ viewport: PHONE });
  const bob = await Chat.open(phone, `${server.url}?as=bob&to=alice`);
  await alice.send("bob", "one");
  await expectHistory(alice, "bob", ["one"], "read");
  await bob.press(/^Show conversations( \d+)?$/);
  await bob.page.getByRole("searchbox").waitFor();
  await alice.send("bob", "two");
  await bob.page.getByRole("button", { name: /1 unread.*two/ }).waitFor();
  await alice.send("bob", "three");
  await bob.page.getByLabel("2 unread").waitFor();
  await bob.page.getByRole("button", { name: /^alice/ }).click();
  await expectHistory(alice, "bob", ["one", "two", "three"], "read");
});
