/** Chromium or Firefox for a test, and the web chat in it. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { extname, resolve } from "node:path";
import { test } from "node:test";
import axe from "axe-core";
import jsQR from "jsqr";
import { chromium, firefox } from "playwright-core";
import { PNG } from "pngjs";
import { eventually, TIMEOUT_MS } from "./server.mjs";

export const PACKAGE = resolve("node_modules/switchboard-client");
export const PHONE = { width: 390, height: 780 };
const CONTENT_TYPES = { ".js": "text/javascript", ".wasm": "application/wasm" };
const EXPECTED_ERRORS = [
  // While a server is stopped or starts, browsers report attempts to connect or to copy the page.
  /WebSocket connection|net::ERR_|status of 503|Cache\.addAll|when fetching the script/,
  /establish a connection to the server at ws:|The connection to ws:\S+ was interrupted/,
  // For a screenshot in Firefox, Playwright adds the style `body {}`. The page's policy blocks it.
  /sha256-YjaKGiklmzC6wjXA513HAMmzus8VE61XCOT/,
];
const CHROMIUM_OPTIONS = {
  executablePath: process.env.CHROMIUM,
  args: [
    "--disable-gpu",
    "--disable-quic",
    "--use-fake-device-for-media-stream",
    // The browser reaches nothing but this machine.
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE ::1",
  ],
};
/** This channel drives an unchanged Firefox, by WebDriver BiDi. */
const FIREFOX_OPTIONS = {
  channel: "moz-firefox",
  executablePath: process.env.FIREFOX,
  firefoxUserPrefs: {
    "media.navigator.streams.fake": true,
    "media.navigator.permission.disabled": true,
    // The browser reaches nothing but this machine.
    "network.proxy.type": 0,
    "network.dns.disabled": true,
  },
};
export const IS_FIREFOX = Boolean(process.env.FIREFOX);
const BROWSER = IS_FIREFOX ? firefox : chromium;
const LAUNCH_OPTIONS = IS_FIREFOX ? FIREFOX_OPTIONS : CHROMIUM_OPTIONS;
/** In Firefox, Playwright lacks the DevTools protocol, profiles and the event of a download. */
export const testInChromium = IS_FIREFOX ? test.skip : test;

/** Errors of all pages of the web chat. @type {string[]} */
export const problems = [];

/** Its contexts are private windows. */
export const launchBrowser = () => BROWSER.launch(LAUNCH_OPTIONS);

/** A context that keeps its data on disk. @param {string} directory */
export const launchProfile = (directory) =>
  BROWSER.launchPersistentContext(directory, LAUNCH_OPTIONS);

/**
 * Serves the installed package, and an empty page for all other paths. `?policy=` sets the Content
 * Security Policy. Returns the origin.
 */
export async function servePackage() {
  const server = createServer(async (request, response) => {
    const { pathname, searchParams } = new URL(request.url, "http://localhost");
    response.setHeader("Content-Type", CONTENT_TYPES[extname(pathname)] ?? "text/html");
    response.setHeader("Content-Security-Policy", searchParams.get("policy") ?? "");
    response.setHeader("Access-Control-Allow-Origin", "*");
    response.end(await readFile(PACKAGE + pathname).catch(() => "<!doctype html>"));
  });
  await once(server.unref().listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/** A page of the web chat, used through its accessible names. */
export class Chat {
  constructor(page) {
    this.page = page;
    page.setDefaultTimeout(TIMEOUT_MS);
    this.field = page.getByRole("textbox", { name: "Message" });
    this.items = page.getByRole("log").getByRole("listitem");
    const note = (error) => {
      if (!EXPECTED_ERRORS.some((pattern) => pattern.test(error))) problems.push(error);
    };
    page.on("pageerror", (error) => note(String(error)));
    page.on("console", (message) => message.type() === "error" && note(message.text()));
  }

  static async open(context, url) {
    const chat = new Chat(await context.newPage());
    // Playwright lets all pages of Chromium have the focus. In Firefox, only one window has it.
    if (IS_FIREFOX) await chat.page.addInitScript(() => (document.hasFocus = () => true));
    await chat.page.goto(url);
    return chat;
  }

  async write(...texts) {
    for (const text of texts) {
      await this.page.getByRole("textbox", { name: "Message" }).fill(text);
      await this.page.getByRole("button", { name: "Send" }).click();
    }
  }

  /**
   * Waits until the conversation has exactly these messages, each of them once and in this order.
   */
  async expect(texts, state) {
    const read = () =>
      this.items.evaluateAll((items) =>
        items.map((item) => ({
          text: [...item.childNodes]
            .filter(({ nodeName }) => ["#text", "A"].includes(nodeName))
            .map(({ textContent }) => textContent)
            .join(""),
          state: item.querySelector(".state")?.textContent,
        })),
      );
    await eventually(async () => {
      const messages = await read();
      assert.deepEqual(
        messages.map(({ text }) => text),
        texts,
      );
      for (const message of messages)
        if (state && message.state) assert.equal(message.state, state);
    });
  }

  /** @param {string} name */
  press(name) {
    return this.page.getByRole("button", { name, exact: true }).click();
  }

  /** Chooses an action in the menu of the message at an index. */
  async choose(index, name) {
    await this.items.nth(index).getByRole("button", { name: "Actions" }).click();
    await this.page.getByRole("dialog").getByRole("button", { name, exact: true }).click();
  }

  /** @param {{name: string, mimeType: string, buffer: Buffer}[]} files */
  async attach(...files) {
    // Playwright cannot close the file dialog of Firefox, which then blocks further ones.
    if (IS_FIREFOX) return this.page.locator("input[type=file]").setInputFiles(files);
    const [chooser] = await Promise.all([
      this.page.waitForEvent("filechooser"),
      this.press("Attach files"),
    ]);
    await chooser.setFiles(files);
  }

  async switchTo(user) {
    await this.page.getByRole("textbox", { name: "Write to" }).fill(user);
    await this.page.keyboard.press("Enter");
  }

  /** Fails at any finding of axe-core, in dark or light colours. */
  async checkAccessibility() {
    if (!(await this.page.evaluate(() => "axe" in window))) await this.page.evaluate(axe.source);
    const findViolations = async (options) =>
      (await axe.run({ preload: false, ...options })).violations.flatMap(({ id, nodes }) =>
        nodes.map(({ html }) => `${id}: ${html}`),
      );
    for (const [colorScheme, runOnly] of [["dark", ["color-contrast"]], ["light"]]) {
      await this.page.emulateMedia({ colorScheme });
      assert.deepEqual(await this.page.evaluate(findViolations, { runOnly }), [], colorScheme);
    }
  }

  /** Decodes a screenshot of the visible QR code. @returns {Promise<string>} */
  async scanQrCode() {
    const picture = await this.page.getByRole("img", { name: "QR code" }).screenshot();
    const { data, width, height } = PNG.sync.read(picture);
    return jsQR(data, width, height, { inversionAttempts: "dontInvert" }).data;
  }
}
