/** The example of the client's README, with a local gateway and a directory, as it says for Node.js. */
import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { resolve } from "node:path";
import { after, test } from "node:test";
import { expectHistory, openDevice } from "./node_device.mjs";
import { eventually, newDirectory, Server } from "./server.mjs";

const server = await new Server().start();
after(() => server.kill());

test("the example sends a message, and prints more messages than one page has", async (t) => {
  const readme = await readFile(`${process.env.CHECKOUT}/client/web/README.md`, "utf8");
  const [, example] = /```ts\n([^`]*)```/.exec(readme);
  const local = `${JSON.stringify(server.gateways)}, directory: ${JSON.stringify(newDirectory())}`;
  const file = resolve(newDirectory(), "example.mjs");
  await writeFile(file, `${example.replace('["wss://chat.example.org"]', local)}export { alice };`);
  t.mock.method(globalThis, "fetch", async () => new Response("any token"));
  const printed = t.mock.method(console, "log", () => {});

  const bob = await openDevice(t, server, "bob");
  const { alice } = await import(file);
  t.after(() => alice.close());
  await expectHistory(bob, "alice", ["hello"]);
  const texts = Array.from({ length: 100 }, (_, number) => `Text ${number}`);
  await Promise.all(texts.map((text) => bob.send("alice", text)));
  await eventually(() => {
    const lines = printed.mock.calls.map((call) => call.arguments[1]);
    assert.deepEqual(lines, ["hello", ...texts]);
  });
});
