/** The examples of docs/clients.md. Those of packages run from the installed files. */
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { launchBrowser, PACKAGE, servePackage } from "./browser.mjs";
import { runGreeting } from "./rust_device.mjs";
import { newDirectory, run, Server, TIMEOUT_MS } from "./server.mjs";

const { CHECKOUT, EXAMPLES, PYTHON } = process.env;

test("the documentation links six examples, each of at most 30 lines", async () => {
  const page = await readFile(`${CHECKOUT}/docs/clients.md`, "utf8");
  const linked = [...page.matchAll(/\]\(\.\.\/(\S+\/examples\/\S+?)\)/g)].map((link) => link[1]);
  assert.equal(linked.length, 6);
  for (const file of linked) {
    const example = await readFile(`${CHECKOUT}/${file}`, "utf8");
    assert.ok(example.trimEnd().split("\n").length <= 30, `${file} has more than 30 lines`);
  }
});

test("the example for Rust runs", (t) => runGreeting(t, [`${EXAMPLES}/greet`]));

test("the example for Python runs", (t) =>
  runGreeting(t, [PYTHON, "-m", "switchboard_client.examples.greet"]));

test("the examples for Node.js and for a page run", async (t) => {
  const server = await new Server().start();
  t.after(() => server.kill());
  const [gateway] = server.gateways;
  const options = { cwd: newDirectory(), timeout: TIMEOUT_MS };
  const { stdout } = await run("node", [`${PACKAGE}/examples/node.mjs`, gateway], options);
  assert.match(stdout, /Bob has read it/);

  const browser = await launchBrowser();
  t.after(() => browser.close());
  const page = await browser.newPage();
  await page.goto(`${await servePackage()}/examples/page.html?gateway=${gateway}`);
  await page.getByText("Bob has read it").waitFor({ timeout: TIMEOUT_MS });
});
