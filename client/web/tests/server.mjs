/** `switchboard dev` for a test. `scripts/web-chat` sets the environment. */
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

/** The server may have to start, and clients wait up to 30 s to connect again. */
export const TIMEOUT_MS = 60_000;
const LISTENER_FLAGS = { "gateway-ws": "--listen-ws", "store-http": "--http-store" };

export const run = promisify(execFile);

/** `scripts/web-chat` removes it at the end. @returns {string} */
export const newDirectory = () => mkdtempSync(resolve("data-"));

/**
 * Calls `check` until it no longer throws.
 * @template T @param {() => T | Promise<T>} check @returns {Promise<T>}
 */
export async function eventually(check) {
  const deadline = performance.now() + TIMEOUT_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (performance.now() > deadline) throw error;
      await sleep(50);
    }
  }
}

/** @param {import("node:child_process").ChildProcess} child */
export async function kill(child) {
  if (child.exitCode !== null || child.signalCode !== null) return;
  child.kill("SIGKILL");
  await once(child, "exit");
}

export class Server {
  data = newDirectory();
  /** @type {Record<string, string>} */
  addresses = {};

  /** @param {string[]} flags @param {Record<string, string>} environment */
  constructor(flags = [], environment = {}) {
    this.flags = flags;
    this.environment = { ...process.env, ...environment };
    process.on("exit", () => this.process?.kill("SIGKILL"));
  }

  /** Starts with the data of the previous start, and with the same addresses for browsers. */
  async start() {
    // Another process may have one of these ports for a moment.
    await (this.process ? eventually(() => this.#spawn()) : this.#spawn());
    this.addresses = JSON.parse(await readFile(join(this.data, "addresses.json"), "utf8"));
    this.gateways = [`ws://${this.addresses["gateway-ws"]}`];
    return this;
  }

  async #spawn() {
    const flags = ["dev", "--data", this.data, "--free-ports", ...this.flags];
    for (const [name, flag] of Object.entries(LISTENER_FLAGS)) {
      if (this.addresses[name]) flags.push(flag, this.addresses[name]);
    }
    const options = { env: this.environment, stdio: ["ignore", "ignore", "pipe"] };
    this.process = spawn(process.env.BINARY, flags, options);
    let printed = "";
    this.url = await new Promise((resolve, reject) => {
      this.process.on("close", () => reject(new Error(`the server has stopped:\n${printed}`)));
      this.process.stderr.on("data", (text) => {
        printed += text;
        const link = /open (http:\S+\/chat\/)/.exec(printed);
        if (link) resolve(link[1]);
      });
    });
  }

  kill() {
    return kill(this.process);
  }
}
