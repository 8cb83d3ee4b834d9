/** How the web chat shows and takes text. */
import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { Chat, launchBrowser, problems } from "./browser.mjs";
import { expectHistory, openDevice } from "./node_device.mjs";
import { eventually, Server } from "./server.mjs";

const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
after(() => Promise.all([server.kill(), browser.close()]));
afterEach(() => assert.deepEqual(problems, []));
const chat = await Chat.open(browser, `${server.url}?as=me`);
const { page, items, field } = chat;
await field.waitFor();

async function receive(t, user, ...texts) {
  const device = await openDevice(t, server, user);
  await chat.switchTo(user);
  await Promise.all(texts.map((text) => device.send("me", text)));
  await expectHistory(device, "me", texts, "read");
  return device;
}

test("only web addresses are links, and each shows where it leads", async (t) => {
  await receive(
    t,
    "links",
    "(see https://a.test/Rust_(language)), or https://b.test/?q=1.",
    "javascript:alert(1) data:text/html,x https://bank.test@c.test http://...",
    "https://\u0430pple.test/ \u202ehttps://d.test/\u202egpj.exe",
  );
  const links = await items
    .getByRole("link")
    .evaluateAll((all) => all.map(({ href, text, rel, dir }) => [href, text, rel, dir]));
  const expected = [
    "https://a.test/Rust_(language)",
    "https://b.test/?q=1",
    "https://xn--pple-43d.test/",
    "https://d.test/",
  ];
  assert.deepEqual(
    links,
    expected.map((href) => [href, href, "noopener noreferrer", "ltr"]),
  );
});

test("text covers neither its time nor other messages", async (t) => {
  await receive(
    t,
    "marks",
    "https://a.test שלום",
    "שלום עולם ".repeat(20).trim(),
    "w".repeat(500),
    `a${"\u0301\u0316".repeat(200)}`,
  );
  const measured = await items.evaluateAll((all) =>
    all.map((item) => {
      const details = item.querySelector(".details");
      const time = details.getBoundingClientRect();
      const range = new Range();
      range.setStart(item, 0);
      range.setEndBefore(details);
      const coversTime = [...range.getClientRects()].some(
        (it) => it.right > time.left && it.bottom > time.top,
      );
      return [coversTime, item.scrollWidth > item.clientWidth, getComputedStyle(item).overflow];
    }),
  );
  assert.deepEqual(measured, Array(4).fill([false, false, "clip"]));
  const [bubble, link] = await Promise.all(
    [items.first(), items.getByRole("link")].map((it) => it.boundingBox()),
  );
  assert.ok(link.x > bubble.x + 25, "a link at the start does not set the direction");
});

test("a draft survives the Enter of an input method, a second click and a reload", async (t) => {
  await receive(t, "drafts", "hello");
  await field.fill("日本");
  await field.dispatchEvent("keydown", { key: "Enter", keyCode: 229 });
  await page.getByRole("button", { name: /^drafts/ }).dblclick();
  await page.reload();
  await chat.expect(["hello"]);
  assert.equal(await field.inputValue(), "日本");
});

test("a reload keeps the quote of a draft, names its lost files, and stores no message", async (t) => {
  const device = await receive(t, "reloads", "a question");
  await chat.write("tpyo");
  await chat.choose(0, "Reply");
  await field.fill("an answer");
  await chat.attach({ name: "plan.txt", mimeType: "text/plain", buffer: Buffer.from("plan") });
  await chat.choose(1, "Edit");
  const warning = page.getByText(/The reload has not kept your files.*plan\.txt/);
  for (let reloads = 0; reloads < 2; reloads++) {
    await page.reload();
    await warning.waitFor();
    await eventually(async () => assert.equal(await field.inputValue(), "an answer"));
    const stored = await page.evaluate(() => JSON.stringify(sessionStorage));
    assert.doesNotMatch(stored, /tpyo|a question/);
  }
  await page.getByText(/^Reply to/).waitFor();
  await chat.checkAccessibility();
  await chat.press("Send");
  await expectHistory(device, "me", ["a question", "tpyo", "an answer"]);
  const { messages } = await device.history("me");
  assert.deepEqual(messages[2].details, { reply: { user: "reloads", id: messages[0].id } });
  assert.ok(await warning.isHidden());
});

test("a reply leads to its original, and new messages wait below a reader", async (t) => {
  const device = await receive(t, "replies", "first");
  await device.send("me", "long\n".repeat(80));
  // The message is higher than the screen, and counts as read once both of its ends were seen.
  let showsTop = false;
  await eventually(async () => {
    showsTop = !showsTop;
    await items.nth(1).evaluate((item, toTop) => item.scrollIntoView(toTop), showsTop);
    await page.waitForTimeout(500);
    assert.equal((await device.history("me")).messages[1].state, "read");
  });
  await chat.choose(0, "Reply");
  await chat.write("answer");
  await items.nth(2).getByText("first").waitFor();
  await items.nth(2).getByText("delivered").waitFor();
  const { messages } = await device.history("me");
  assert.deepEqual(messages[2].details, { reply: { user: "replies", id: messages[0].id } });
  await chat.press("replies: show the original");
  await device.send("me", "later");
  await page.getByRole("button", { name: "Go to the end 1", exact: true }).waitFor();
  assert.ok((await items.first().boundingBox()).y > 0);
  assert.match(await page.title(), /^\(1\)/);
  await chat.checkAccessibility();
  await chat.press(/^Go to the end( \d+)?$/);
  await eventually(async () =>
    assert.equal((await device.history("me")).messages[3].state, "read"),
  );
});

test("today becomes yesterday in an open page", async (t) => {
  await receive(t, "days", "hello");
  const written = new Date(await items.locator("time").getAttribute("datetime"));
  await page.clock.setFixedTime(written.setDate(written.getDate() + 1));
  await page.locator("body").dispatchEvent("visibilitychange");
  await page.getByRole("log").getByText("Yesterday").waitFor();
  await page.getByRole("button", { name: "days hello Yesterday" }).waitFor();
});
