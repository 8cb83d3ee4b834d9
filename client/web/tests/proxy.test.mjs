/** The web chat and the console behind a proxy that adds a path and has a port of its own. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { connect } from "node:net";
import { after, test } from "node:test";
import { Chat, IS_FIREFOX, launchBrowser, problems } from "./browser.mjs";
import { Server } from "./server.mjs";

const PATH = "/apps/messenger";
const server = await new Server().start();
after(() => server.kill());
const browser = await launchBrowser();
after(() => browser.close());

const [host, port] = server.addresses["store-http"].split(":");
const proxy = createServer((incoming, response) => {
  if (!incoming.url.startsWith(`${PATH}/`)) return response.writeHead(404).end();
  const headers = { ...incoming.headers, "x-forwarded-for": "127.0.0.1" };
  const options = { host, port, method: incoming.method, path: incoming.url.slice(PATH.length) };
  const forwarded = request({ ...options, headers }, (answer) =>
    answer.pipe(response.writeHead(answer.statusCode, answer.headers)),
  );
  incoming.pipe(forwarded.on("error", () => response.destroy()));
});
proxy.on("upgrade", (incoming, socket) => {
  const upstream = connect(port, host);
  const headers = Object.entries(incoming.headers).map(([name, value]) => `${name}: ${value}\r\n`);
  upstream.write(`GET ${incoming.url.slice(PATH.length)} HTTP/1.1\r\n${headers.join("")}\r\n`);
  for (const end of [socket, upstream]) end.on("error", () => end.destroy());
  socket.pipe(upstream).pipe(socket);
});
await once(proxy.unref().listen(0, "127.0.0.1"), "listening");
const base = `http://127.0.0.1:${proxy.address().port}${PATH}`;

test("the web chat uses only its own address, and shows text in its direction", async () => {
  const context = await browser.newContext();
  const alice = await Chat.open(context, `${base}/chat`);
  assert.equal(alice.page.url(), `${base}/chat/`);
  // Playwright sees no WebSocket of Firefox.
  const socket = !IS_FIREFOX && alice.page.waitForEvent("websocket");
  await alice.page.goto(`${base}/chat/?as=alice&to=bob`);
  if (socket) assert.equal((await socket).url(), `${base.replace("http", "ws")}/chat/gateway`);
  const bob = await Chat.open(context, `${base}/chat/?as=bob&to=alice`);
  const texts = ["how are you?", "מה שלומך?"];
  await alice.write(...texts);
  await bob.expect(texts);

  const endsAtTheLeft = (items) =>
    items.map(({ firstChild: text }) => {
      const left = (at) => {
        const range = new Range();
        range.setStart(text, at);
        range.setEnd(text, at + 1);
        return range.getBoundingClientRect().left;
      };
      return left(text.length - 1) < left(0);
    });
  assert.deepEqual(await bob.items.evaluateAll(endsAtTheLeft), [false, true]);
  const field = bob.page.getByRole("textbox", { name: "Message" });
  await field.fill(texts[1]);
  assert.equal(await field.evaluate((element) => getComputedStyle(element).direction), "rtl");
  assert.deepEqual(problems, []);
});

test("the console takes a key, and shows the cluster", async () => {
  const page = await browser.newPage();
  await page.goto(`${base}/`);
  const overview = page.waitForResponse(`${base}/v1/cluster/overview`);
  const key = await readFile(`${server.data}/api-key`, "utf8");
  await page.getByRole("button", { name: "Sign in" }).click();
  await page.getByLabel("API key").fill(key.trim());
  await page.keyboard.press("Enter");
  assert.equal((await overview).status(), 200);
  await page.getByLabel("API key").waitFor({ state: "hidden" });
});
