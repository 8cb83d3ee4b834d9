/** Measures the web chat, and fails if it misses a goal. Run it on an idle machine. */
import assert from "node:assert/strict";
import { monitorEventLoopDelay } from "node:perf_hooks";
import { setTimeout as sleep } from "node:timers/promises";
import { Messenger } from "switchboard-client";
import { Chat, launchProfile, PHONE } from "./browser.mjs";
import { eventually, newDirectory, Server } from "./server.mjs";

const FIRST_MESSAGE_MAX_MS = 1_000;
const PAUSE_MAX_MS = 50;
const RUNS = 7;
const MESSAGES = 10_000;
const BATCH = 250;
/** Lets the browser finish its own start, or that of a tab. */
const SETTLE_MS = 2_000;

const server = await new Server().start();
const { gateways } = server;
const bob = await Messenger.open({ user: "bob", gateways, directory: newDirectory() });
const context = await launchProfile(newDirectory());

/** In the page: sends a message in the first frame that shows the text box. */
function writeAtOnce() {
  const field = document.getElementById("message");
  if (!field?.checkVisibility()) return requestAnimationFrame(writeAtOnce);
  field.value = "hello";
  field.form.requestSubmit();
}

/**
 * The time from the start of the navigation until Bob has decrypted and stored a message. The user
 * is new, so it includes the creation of the database and of all keys.
 * @param {string} user @returns {Promise<number>}
 */
async function measureFirstMessage(user) {
  const page = await context.newPage();
  await page.addInitScript(writeAtOnce);
  await sleep(SETTLE_MS);
  const received = new Promise((resolve) => bob.on("message", () => resolve(Date.now())));
  await page.goto(`${server.url}?as=${user}&to=bob`);
  const time = (await received) - (await page.evaluate(() => performance.timeOrigin));
  await page.close();
  return Math.round(time);
}

/** Alice and Bob write to each other, as fast as the gateway allows. */
async function writeHistory() {
  const page = await context.newPage();
  await page.goto(server.url);
  const alice = await page.evaluateHandle(async () => {
    const gateways = [new URL("gateway", location.href).href.replace(/^http/, "ws")];
    const { Messenger } = await import("./client/index.js");
    return Messenger.open({ user: "alice", gateways });
  });
  for (let written = 0; written < MESSAGES; written += 2 * BATCH) {
    const texts = Array.from(
      { length: BATCH },
      (_, at) => `${written + at} ${"some words ".repeat(at % 7)}`,
    );
    await alice.evaluate(
      (alice, texts) => Promise.all(texts.map((text) => alice.send("bob", text))),
      texts,
    );
    const ids = await Promise.all(texts.map((text) => bob.send("alice", `re ${text}`)));
    await eventually(async () => {
      const [{ unread }] = await alice.evaluate((alice) => alice.conversations());
      assert.equal(unread, BATCH);
    });
    await alice.evaluate((alice, ids) => alice.markShown("bob", ids), ids);
  }
  await eventually(async () => assert.equal((await bob.conversations())[0].unread, MESSAGES / 2));
  await sleep(SETTLE_MS);
  await page.close();
}

/**
 * In the page: scrolls to the first message and back, one screen in each frame. Returns the
 * times between two movements, so a wait for the database counts as a pause.
 * @param {string} firstText @returns {Promise<number[]>}
 */
async function scrollThrough(firstText) {
  const log = document.getElementById("log");
  const times = [];
  for (let direction = -1, movedAt = performance.now(); ;) {
    await new Promise(requestAnimationFrame);
    const before = log.scrollTop;
    log.scrollTop += direction * log.clientHeight;
    if (log.scrollTop === before) {
      if (direction > 0) return times;
      if (performance.now() - movedAt > 10_000) throw new Error("earlier messages do not appear");
      if (log.querySelector("li").firstChild.data !== firstText) continue;
      direction = 1;
    }
    times.push(Math.round(performance.now() - movedAt));
    movedAt = performance.now();
  }
}

try {
  const firsts = [];
  for (let run = 0; run < RUNS; run++) firsts.push(await measureFirstMessage(`user-${run}`));
  const median = firsts.toSorted((one, other) => one - other)[RUNS >> 1];
  console.log(`first message: median ${median} ms of ${firsts.join(", ")}`);

  await writeHistory();
  const { page, items } = await Chat.open(context, `${server.url}?as=alice/1&to=bob`);
  await page.setViewportSize(PHONE);
  await items.first().waitFor();
  await sleep(SETTLE_MS);
  // This process is idle now. If it pauses too, the cause is the machine and not the page.
  const ownDelay = monitorEventLoopDelay();
  ownDelay.enable();
  const times = await page.evaluate(scrollThrough, "0 ");
  const pauses = times.filter((time) => time > PAUSE_MAX_MS).length;
  console.log(
    `${MESSAGES} messages: ${times.length} frames, longest ${Math.max(...times)} ms, ` +
      `${pauses} over ${PAUSE_MAX_MS} ms`,
  );
  console.log(`longest pause of an idle process meanwhile: ${Math.round(ownDelay.max / 1e6)} ms`);
  if (median >= FIRST_MESSAGE_MAX_MS || pauses > 0) process.exitCode = 1;
} finally {
  await Promise.all([context.close(), bob.close(), server.kill()]);
}
