/** When the web chat counts a message as seen, and what its files keep while they wait. */
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { buffer } from "node:stream/consumers";
import { after, afterEach, test } from "node:test";
import { Chat, launchBrowser, problems } from "./browser.mjs";
import { openDevice } from "./node_device.mjs";
import { eventually, Server } from "./server.mjs";

/** Has a location in its tags and in its subtitles. */
const VIDEO = await readFile(`${process.env.CHECKOUT}/client/core/tests/located.mp4`);
/** The page looks at its screen more often than this. */
const LOOK_MS = 500;

const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
after(() => Promise.all([server.kill(), browser.close()]));
afterEach(() => assert.deepEqual(problems, []));
const chat = await Chat.open(await browser.newContext(), `${server.url}?as=me`);
const { page, items } = chat;
await chat.field.waitFor();

async function meet(t, user, timerSeconds = 3_600) {
  const device = await openDevice(t, server, user);
  await chat.switchTo(user);
  await device.setTimer("me", timerSeconds);
  await items.first().waitFor();
  return device;
}

const expectState = (sender, id, state) =>
  eventually(async () => assert.equal((await sender.message(sender.user, id)).state, state));

/** The message is not read before `look` is called, but afterwards. */
async function expectReadAfter(sender, id, look) {
  await expectState(sender, id, "delivered");
  await page.evaluate((ms) => new Promise((resolve) => setTimeout(resolve, ms)), LOOK_MS);
  assert.match(await page.title(), /^\(1\)/);
  await look();
  await expectState(sender, id, "read");
}

const findFile = (device, user, name) =>
  eventually(async () => {
    const { messages } = await device.history(user);
    return messages.find(({ file }) => file?.name === name) ?? assert.fail(`no ${name}`);
  });

// signalapp/Signal-iOS#1901, signalapp/Signal-Android#7688
test("a window reads nothing without the focus, behind a dialog, or when its user has left", async (t) => {
  const setFocus = (hasFocus) =>
    page.evaluate((hasFocus) => {
      document.hasFocus = () => hasFocus;
      dispatchEvent(new FocusEvent(hasFocus ? "focus" : "blur"));
    }, hasFocus);
  const alice = await meet(t, "alice");
  await setFocus(false);
  await expectReadAfter(alice, await alice.send("me", "the code"), () => setFocus(true));

  await chat.press("Settings");
  await page.getByRole("dialog").waitFor();
  await expectReadAfter(alice, await alice.send("me", "the door"), () => chat.press("Close"));

  // The last input seems to be an hour old.
  await page.evaluate(() => {
    const { now } = Date;
    Date.now = () => now() - 3_600_000;
    dispatchEvent(new Event("pointermove"));
    Date.now = now;
  });
  await expectReadAfter(alice, await alice.send("me", "the key"), () => page.mouse.move(9, 9));
});

test("a message that is longer than the screen is read at its end", async (t) => {
  const bob = await meet(t, "bob");
  const id = await bob.send("me", "line\n".repeat(100));
  await expectReadAfter(bob, id, () => chat.press(/^Go to the end( \d+)?$/));
});

// simplex-chat/simplex-chat#2791, signalapp/Signal-Android#5628
test("the timer of a recording starts when it has been played, and of a file when it has loaded", async (t) => {
  const carol = await meet(t, "carol");
  const id = await carol.sendFile("me", new File([VIDEO], "cat.mp4", { type: "video/mp4" }));
  const player = page.locator("video[src]");
  await player.waitFor();
  await expectReadAfter(carol, id, () => player.evaluate((video) => video.play()));
  assert.ok(await player.evaluate((video) => video.ended));
  await expectState(carol, await carol.sendFile("me", new File(["scan"], "scan.pdf")), "read");
});

// signalapp/Signal-Desktop#2252, signalapp/Signal-Android#7779
test("a message that has run out stays neither in the list nor in a quote", async (t) => {
  const dave = await meet(t, "dave", 1);
  const id = await dave.send("me", "a rumour");
  await dave.setTimer("me", 0);
  await dave.send("me", "as I said", { details: { reply: { user: "dave", id } } });
  await dave.setTimer("me", 1);
  await page.getByText("The original is not on this device").waitFor();
  await chat.press("Settings");
  await page.getByRole("dialog").waitFor();
  await dave.send("me", "another rumour");
  await page.locator(".preview", { hasText: "another rumour" }).waitFor();
  await chat.press("Close");
  await eventually(async () => assert.equal(await page.getByText("rumour").count(), 0));
});

test("a video leaves without its location, and one that cannot gets a warning first", async (t) => {
  const erin = await meet(t, "erin");
  await chat.attach(
    { name: "cat.mp4", mimeType: "video/mp4", buffer: VIDEO },
    { name: "cut.mp4", mimeType: "video/mp4", buffer: VIDEO.subarray(0, 700) },
    { name: "dog.avi", mimeType: "video/x-msvideo", buffer: Buffer.from("RIFF") },
  );
  const warnings = page.getByText("may have a location");
  await eventually(async () => assert.equal(await warnings.count(), 2));
  await chat.checkAccessibility();
  await chat.press("Remove cut.mp4");
  await chat.write("my pets");
  const { file } = await findFile(erin, "me", "cat.mp4");
  const received = await buffer(erin.readFile(file));
  assert.equal(received.length, VIDEO.length);
  assert.ok(VIDEO.includes("12.3456") && !received.includes("12.3456"));
  await findFile(erin, "me", "dog.avi");
});

test("files wait with their timer, also one that is forwarded before it has loaded", async (t) => {
  const grace = await meet(t, "grace");
  const frank = await meet(t, "frank", 0);
  await frank.sendFile("me", new File(["plan"], "plan.txt"), { caption: "the plan" });
  await items.getByText("plan.txt").waitFor();
  await server.kill();
  await chat.choose(1, "Forward");
  await page.getByRole("dialog").getByRole("button", { name: "grace" }).click();
  await page.getByText("Forwarded to").waitFor();
  await page.goto("about:blank");
  await grace.queueFile("me", new File(["scan"], "passport.pdf"));
  await grace.setTimer("me", 0);

  await server.start();
  await grace.reconnect();
  assert.ok((await findFile(grace, "me", "passport.pdf")).expiresAt);
  await page.goto(`${server.url}?as=me`);
  const copy = await findFile(grace, "me", "plan.txt");
  assert.deepEqual([copy.text, copy.details], ["the plan", { forwarded: {} }]);
  assert.ok(copy.expiresAt);
  assert.equal(String(await buffer(grace.readFile(copy.file))), "plan");
});
