/**
 * Devices in a tab, in Node.js and in Python, with the methods of `RustDevice`. After `stop`,
 * `start` continues with the same database. `received` has every reported message.
 */
import assert from "node:assert/strict";
import { Messenger } from "switchboard-client";
import { spawnWithJsonOutput } from "./rust_device.mjs";
import { eventually, kill, newDirectory } from "./server.mjs";

/** Subclasses have `open()`, `call(method, ...args)` and `stop()`. */
class LibraryDevice {
  /** @type {{from: string, text: string, encrypted: boolean}[]} */
  received = [];

  /** @param {string} user @param {string} gateway */
  constructor(user, gateway) {
    this.user = user;
    this.gateway = gateway;
  }

  /** Resolves when the keys are published. */
  async start() {
    await this.open();
    await eventually(async () => assert.deepEqual(await this.call("devices", this.user), [1]));
  }

  /** @param {string} to @param {string} text */
  send(to, text) {
    return this.call("send", to, text);
  }
}

export class TabDevice extends LibraryDevice {
  /**
   * @param {string} user @param {string} gateway
   * @param {import("playwright-core").BrowserContext} context @param {string} origin
   */
  constructor(user, gateway, context, origin) {
    super(user, gateway);
    this.context = context;
    this.origin = origin;
  }

  async open() {
    this.page = await this.context.newPage();
    await this.page.exposeFunction("report", (message) => this.received.push(message));
    await this.page.goto(this.origin);
    const openInPage = async (options) => {
      const { Messenger } = await import("/dist/index.js");
      window.messenger = await Messenger.open({ ...options, on: { message: window.report } });
    };
    await this.page.evaluate(openInPage, { user: this.user, gateways: [this.gateway] });
  }

  call(...call) {
    return this.page.evaluate(([method, ...args]) => window.messenger[method](...args), call);
  }

  async stop() {
    await this.page?.close();
  }
}

export class NodeDevice extends LibraryDevice {
  directory = newDirectory();

  async open() {
    const { user, gateway, directory } = this;
    const on = { message: (message) => this.received.push(message) };
    this.messenger = await Messenger.open({ user, gateways: [gateway], directory, on });
  }

  call(method, ...args) {
    return this.messenger[method](...args);
  }

  async stop() {
    await this.messenger?.close();
  }
}

export class PythonDevice extends LibraryDevice {
  database = `${newDirectory()}/messages.db`;
  /** Calls without a result, oldest first. */
  #pending = [];

  open() {
    const args = ["python_device.py", this.user, this.gateway, this.database];
    this.process = spawnWithJsonOutput(process.env.PYTHON, args, ({ message, result }) => {
      if (message) this.received.push(message);
      else this.#pending.shift().resolve(result);
    });
    this.process.on("exit", () => {
      for (const { reject } of this.#pending.splice(0)) reject(new Error("Python has exited"));
    });
  }

  call(...call) {
    this.process.stdin.write(`${JSON.stringify(call)}\n`);
    return new Promise((resolve, reject) => this.#pending.push({ resolve, reject }));
  }

  async stop() {
    if (this.process) await kill(this.process);
  }
}
