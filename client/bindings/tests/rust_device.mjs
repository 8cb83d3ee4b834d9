/** `switchboard device --data` for tests, and Bob's part in the examples. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { createInterface } from "node:readline";
import { eventually, kill, newDirectory, run, Server, TIMEOUT_MS } from "./server.mjs";

/**
 * Starts a process that prints one JSON object a line.
 * @param {string} program @param {string[]} args @param {(value: object) => void} onValue
 */
export function spawnWithJsonOutput(program, args, onValue) {
  const child = spawn(program, args, { stdio: ["pipe", "pipe", "inherit"] });
  createInterface(child.stdout).on("line", (line) => onValue(JSON.parse(line)));
  process.on("exit", () => child.kill("SIGKILL"));
  return child;
}

export class RustDevice {
  /** @type {{from: string, text: string, encrypted: boolean}[]} */
  received = [];

  /** @param {string} user @param {string} gateway */
  constructor(user, gateway) {
    this.user = user;
    this.args = ["device", "--as", user, "--gateway", gateway, "--data", newDirectory()];
  }

  /** Resolves when the keys are published. The device reports each message as read. */
  async start() {
    await this.#run("recv");
    const args = [...this.args, "recv", "--follow"];
    this.process = spawnWithJsonOutput(process.env.BINARY, args, (it) => this.received.push(it));
  }

  /** @param {string} to @param {string} text */
  async send(to, text) {
    // Without a server the command fails, and the receiving process sends the message later.
    await this.#run("send", "--timeout", "1", to, text).catch((error) =>
      assert.match(error.stderr, /the text is stored/),
    );
  }

  async stop() {
    if (this.process) await kill(this.process);
  }

  #run(...args) {
    return run(process.env.BINARY, [...this.args, ...args], { timeout: TIMEOUT_MS });
  }
}

/**
 * Runs an example in which Alice writes to Bob. Returns the gateway, which ends with the test.
 * @param {import("node:test").TestContext} test @param {string[]} command
 */
export async function runGreeting(test, [program, ...args]) {
  const server = await new Server().start();
  const gateway = server.addresses["gateway-tcp"];
  const bob = new RustDevice("bob", gateway);
  test.after(() => bob.stop().then(() => server.kill()));
  await bob.start();
  const keyFile = `${newDirectory()}/key`;
  await writeFile(keyFile, randomBytes(32));
  const { stdout } = await run(program, [...args, gateway, keyFile], { timeout: TIMEOUT_MS });
  assert.equal(stdout, "Bob has read it\n");
  const received = () => bob.received.map(({ text, encrypted }) => ({ text, encrypted }));
  await eventually(() => assert.deepEqual(received(), [{ text: "hello", encrypted: true }]));
  return gateway;
}
