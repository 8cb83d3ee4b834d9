/** Runs the example and the checks of Kotlin or Swift. Arguments: their two commands. */
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { runGreeting } from "./rust_device.mjs";
import { run, TIMEOUT_MS } from "./server.mjs";

const [example, [program, ...args]] = process.argv.slice(2).map((command) => command.split(" "));

test("the example runs, the checks pass, and the known envelopes are decrypted", async (t) => {
  const gateway = await runGreeting(t, example);
  const file = `${process.env.CHECKOUT}/client/core/tests/known_answers.json`;
  const { stdout } = await run(program, [...args, gateway, file], { timeout: TIMEOUT_MS });
  const contents = JSON.parse(await readFile(file, "utf8")).map(({ content }) => content);
  assert.deepEqual(JSON.parse(stdout), contents);
});
