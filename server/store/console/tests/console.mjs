/** The nodes that `scripts/console` has started, and their consoles in Chromium. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { connect } from "node:net";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { eventually, run, TIMEOUT_MS } from "./server.mjs";

/** A name that the browser resolves to loopback, as it would after DNS rebinding. */
export const FOREIGN_HOST = "console.example";
/** How long one attempt at an action waits for each of its steps. */
const STEP_TIMEOUT_MS = 25_000;

/** Errors of all pages, including violations of their Content Security Policy. @type {string[]} */
export const problems = [];

/** @param {number} id */
export function node(id) {
  const [pid, address, http, resp] = process.env[`NODE_${id}`].split(" ");
  return { address, resp, url: `http://${http}/`, signal: (name) => process.kill(Number(pid), name) };
}

/** Runs a command until it succeeds, and returns its output. */
export const switchboard = (...words) =>
  eventually(async () => (await run(process.env.BINARY, words)).stdout);

/** @returns {Promise<{id: string, secret: string}>} */
export async function createKey(name, scopes, ...flags) {
  const words = ["key", "create", name, "--scope", scopes, "--output", "json", ...flags];
  return JSON.parse(await switchboard(...words));
}

/** Returns what to append to a console's address, to sign in with all its rights at this store. */
export async function createSignInFragment(id) {
  const scopes = "cluster:read,cluster:operate,values,users:read";
  const { secret } = await createKey("olga", scopes, "--store", node(id).address);
  return `#key=${secret}`;
}

/** Sends commands whose replies have one line each to the Redis port of a node. */
export async function redis(id, ...commands) {
  const [host, port] = node(id).resp.split(":");
  const socket = connect(Number(port), host);
  const word = (data) => [`$${Buffer.byteLength(data)}\r\n`, data, "\r\n"];
  for (const words of [...commands, ["QUIT"]]) {
    const parts = [`*${words.length}\r\n`, ...words.flatMap(word)];
    socket.write(Buffer.concat(parts.map((part) => Buffer.from(part))));
  }
  assert.doesNotMatch(Buffer.concat(await socket.toArray()).toString(), /^-/m);
}

/** Writes sessions that last for hours. */
export async function fillStore(id, count) {
  const BATCH = 5_000;
  const set = (number) => {
    const session = JSON.stringify({ user: number, cart: [] });
    return ["SET", `session:${String(number).padStart(7, "0")}`, session, "EX", String(7_200 + (number * 7_919) % 70_000)];
  };
  for (let first = 0; first < count; first += BATCH) {
    const numbers = Array.from({ length: Math.min(BATCH, count - first) }, (_, at) => first + at);
    await redis(id, ...numbers.map(set));
  }
}

/**
 * Keeps devices writing to each other. The load generator starts again every `seconds`, because
 * its devices may lose their connections on a busy machine. Returns a function that stops them.
 */
export function startTraffic(devices, rate, seconds) {
  const flags = `--devices ${devices} --rate ${rate} --seconds ${seconds} --quiet`.split(" ");
  let generator;
  const start = () => {
    generator = spawn(process.env.BINARY, ["bench", "message", ...flags], { stdio: "ignore" });
    generator.on("exit", start).unref();
  };
  const stop = () => generator.off("exit", start).kill("SIGKILL");
  start();
  process.on("exit", stop);
  return stop;
}

export const launchBrowser = () =>
  chromium.launch({
    executablePath: process.env.CHROMIUM,
    args: [
      "--disable-gpu",
      "--no-proxy-server",
      `--host-resolver-rules=MAP ${FOREIGN_HOST} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1`,
    ],
  });

/** A console, used through its accessible names. */
export class Console {
  static async open(browser, url, options = {}) {
    const page = await browser.newPage(options);
    page.setDefaultTimeout(TIMEOUT_MS);
    page.on("pageerror", (error) => problems.push(String(error)));
    page.on("console", (message) => {
      // Chromium reports each refused request, and each request to a dead node.
      const isExpected = /status of (40[0139]|429|503)|net::ERR_/.test(message.text());
      const isKeyless = message.location().url.includes("/local/v1/");
      if (message.type() === "error" && !isExpected && !isKeyless) problems.push(message.text());
    });
    page.on("request", (request) => {
      if (!request.url().startsWith(url.split("#")[0])) problems.push(`request to ${request.url()}`);
    });
    await page.goto(url);
    return Object.assign(new Console(), { page, dialog: page.getByRole("dialog") });
  }

  /** The element with this role and name. */
  get(role, name) {
    return this.page.getByRole(role, { name, exact: true });
  }

  /** Waits until the text of an element matches. */
  expect(locator, pattern) {
    return eventually(async () => assert.match(await locator.innerText(), pattern));
  }

  /** Waits for a headline or a problem. */
  waitForHeading(name) {
    return this.get("heading", name).waitFor();
  }

  /** The tiles of a node with one of these roles. */
  tiles(id, roles) {
    const name = new RegExp(`^Shard \\d+: (${roles})`);
    return this.get("article", `Node ${id}`).getByRole("img", { name });
  }

  async findMetaLeader() {
    const card = this.page.getByRole("article").filter({ hasText: "meta leader" });
    return Number((await card.getAttribute("aria-label")).split(" ")[1]);
  }

  /**
   * Opens the plan of an action, confirms it with the keyboard, and returns the text of the plan.
   * On a busy machine an election can interfere, so it starts again as an operator would. If the
   * election has only swallowed the answer, `hasEffect` tells.
   */
  carryOut(opener, hasEffect = async () => false) {
    const options = { timeout: STEP_TIMEOUT_MS };
    let plan;
    return eventually(async () => {
      await this.page.keyboard.press("Escape");
      if (plan && (await hasEffect())) return plan;
      await opener.click(options);
      await this.dialog.getByText("Planning…").waitFor({ state: "hidden", ...options });
      assert.ok(await this.get("button", "Confirm").isVisible(), await this.dialog.innerText());
      plan = await this.dialog.innerText();
      await this.get("button", "Confirm").press("Enter");
      await this.dialog.getByText("Working…").waitFor({ state: "hidden", ...options });
      assert.match(await this.dialog.innerText(), /Accepted/);
      await this.page.keyboard.press("Escape");
      return plan;
    });
  }

  async findKeys(prefix) {
    await this.page.getByLabel("Prefix").fill(prefix);
    await this.get("button", "Find keys").click();
  }

  async signIn(key) {
    await this.page.getByLabel("API key").fill(key);
    await this.page.keyboard.press("Enter");
  }

  /** Checks names, roles and contrasts, and that nothing is wider than the screen. */
  async checkAccessibility() {
    await this.page.evaluate(axe.source);
    const options = { preload: false };
    const { violations } = await this.page.evaluate((options) => axe.run(options), options);
    const found = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
    assert.deepEqual(found, []);
    const excess = () =>
      document.documentElement.scrollWidth - document.documentElement.clientWidth;
    assert.equal(await this.page.evaluate(excess), 0);
  }
}
