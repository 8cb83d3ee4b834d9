/** Five clients write to each other while the server is killed and one of them is offline. */
import assert from "node:assert/strict";
import { readdir, readFile } from "node:fs/promises";
import { test } from "node:test";
import { launchProfile, servePackage } from "./browser.mjs";
import { NodeDevice, PythonDevice, TabDevice } from "./devices.mjs";
import { RustDevice } from "./rust_device.mjs";
import { eventually, newDirectory, Server } from "./server.mjs";

/** Each text contains this, so that it can be searched for on the server's disk. */
const SECRET = "Grüße 👋 secret";

/** Writes numbered texts, and compares them with what has arrived. */
class Conversations {
  /** @type {{from: string, to: string, text: string}[]} */
  written = [];

  constructor(devices) {
    this.devices = devices;
  }

  /** Each sender writes `count` texts to each other device. All pairs write at the same time. */
  async write(senders, count) {
    const writeTo = async (sender, to) => {
      for (let sent = 0; sent < count; sent += 1) {
        const text = `${SECRET} ${this.written.length}`;
        this.written.push({ from: sender.user, to, text });
        await sender.send(to, text);
      }
    };
    const writeToAll = (sender) => this.except(sender).map(({ user }) => writeTo(sender, user));
    await Promise.all(senders.flatMap(writeToAll));
  }

  /** Waits until the recipients have exactly the texts for them: encrypted, once and in order. */
  expect(recipients) {
    const texts = (messages, user) =>
      messages.filter((it) => it.from === user).map((it) => it.text);
    return eventually(() => {
      for (const recipient of recipients) {
        const written = this.written.filter(({ to }) => to === recipient.user);
        for (const { user } of this.except(recipient)) {
          const pair = `${user} to ${recipient.user}`;
          assert.deepEqual([pair, texts(recipient.received, user)], [pair, texts(written, user)]);
        }
        assert.ok(recipient.received.every(({ encrypted }) => encrypted));
      }
    });
  }

  except(device) {
    return this.devices.filter((other) => other !== device);
  }
}

/**
 * Whether a file below a directory contains a text.
 * @param {string} directory @param {string} text
 */
async function isOnDisk(directory, text) {
  for (const entry of await readdir(directory, { recursive: true, withFileTypes: true })) {
    const path = `${entry.parentPath}/${entry.name}`;
    if (entry.isFile() && (await readFile(path)).includes(text)) return true;
  }
  return false;
}

test("no message between the clients is lost, repeated or out of order", async (t) => {
  const context = await launchProfile(newDirectory());
  const server = await new Server().start();
  const [gateway] = server.gateways;
  const origin = await servePackage();
  const tabs = ["tab-1", "tab-2"].map((user) => new TabDevice(user, gateway, context, origin));
  const python = new PythonDevice("python", gateway);
  const rust = new RustDevice("rust", gateway);
  const all = [...tabs, new NodeDevice("node", gateway), python, rust];
  t.after(async () => {
    await Promise.allSettled(all.map((device) => device.stop()));
    await Promise.all([context.close(), server.kill()]);
  });
  await Promise.all(all.map((device) => device.start()));
  const conversations = new Conversations(all);

  // The Rust device receives first, so that its connection belongs to `recv` and not to a `send`.
  await conversations.write(conversations.except(rust), 1);
  await conversations.expect(all);

  for (const offline of [python, tabs[1]]) {
    const online = conversations.except(offline);
    await offline.stop();

    // The kill follows the first arrival, while other messages are in flight.
    const before = rust.received.length;
    const arrived = eventually(() => assert.ok(rust.received.length > before));
    await Promise.all([conversations.write(online, 3), arrived.then(() => server.kill())]);
    await conversations.write(online, 1);
    await server.start();
    await conversations.expect(online);

    await offline.start();
    await conversations.write(all, 1);
    await conversations.expect(all);
  }

  const number = await python.call("safety_number", "tab-1");
  assert.match(number, /^(\d{5} ?){12}$/);
  assert.equal(await tabs[0].call("safetyNumber", "python"), number);

  await server.kill();
  assert.ok(await isOnDisk(server.data, "tab-1"), "the search finds what the server knows");
  assert.ok(!(await isOnDisk(server.data, SECRET)));
  t.diagnostic(`${conversations.written.length} messages`);
});
