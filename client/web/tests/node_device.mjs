/** Devices in Node.js for tests. As a program, it runs one and passes its events to its parent. */
import assert from "node:assert/strict";
import { Messenger } from "switchboard-client";
import { eventually, newDirectory } from "./server.mjs";

const TYPES = [
  "message",
  "connection",
  "notLinked",
  "renewalFailed",
  "storageFailed",
  "storageRecovered",
  "wrongClock",
];

/** @param {(event: object) => void} listener */
const listenToAll = (listener) =>
  Object.fromEntries(TYPES.map((type) => [type, (detail) => listener({ type, ...detail })]));

/**
 * Opens a device that collects its events in `events`, and closes with the test.
 * @param {import("node:test").TestContext} test @param {{gateways: string[]}} server
 * @param {string} user
 */
export async function openDevice(test, { gateways }, user, options = {}) {
  const events = [];
  const on = listenToAll((event) => events.push(event));
  const device = await Messenger.open({
    user,
    gateways,
    directory: newDirectory(),
    on,
    ...options,
  });
  test.after(() => device.close());
  return Object.assign(device, { events });
}

/**
 * Waits for an event whose JSON matches.
 * @param {{events: object[]}} device @param {string} type
 */
export function expectEvent({ events }, type, pattern = /./) {
  return eventually(() => {
    const found = events.find(
      (event) => event.type === type && pattern.test(JSON.stringify(event)),
    );
    return found ?? assert.fail(`no ${type} with ${pattern} in ${JSON.stringify(events)}`);
  });
}

/**
 * Waits until a conversation has exactly these texts, all with `state` if that is given.
 * @param {Messenger} device @param {string} user @param {string[]} texts @param {string} [state]
 */
export function expectHistory(device, user, texts, state) {
  return eventually(async () => {
    const { messages } = await device.history(user, { count: texts.length + 1 });
    assert.deepEqual(
      messages.map(({ text }) => text),
      texts,
    );
    if (state) for (const message of messages) assert.equal(message.state, state);
  });
}

if (process.argv[1] === import.meta.filename) {
  process.on("disconnect", () => process.exit());
  const on = listenToAll((event) => process.send(event));
  await Messenger.open({ ...JSON.parse(process.argv[2]), on });
}
