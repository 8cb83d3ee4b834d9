/** Signing in and out at node 5: on loopback, and behind the proxies of `scripts/console`. */
import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import {
  Console,
  createKey,
  FOREIGN_HOST,
  launchBrowser,
  node,
  problems,
  redis,
  switchboard,
} from "./console.mjs";

const STORE = ["--store", node(5).address];
const proxy = (address, path) => `http://${address.replace("127.0.0.1", FOREIGN_HOST)}${path}`;
/** Each way to the console, and whether it shows the cluster's state without a key. */
const WAYS = [
  ["on loopback", node(5).url, true],
  ["behind nginx with a bare proxy_pass", proxy(process.env.NGINX, "/"), true],
  ["behind nginx with only the manual's paths", proxy(process.env.NGINX, "/strict/"), false],
  ["behind HAProxy in TCP mode", proxy(process.env.HAPROXY, "/"), false],
];

await redis(5, ["SET", "secret-key", "secret-value"]);
const browser = await launchBrowser();
after(() => browser.close());
afterEach(() => assert.deepEqual(problems.splice(0), []));

/** Checks the hidden parts of the page and its fields too. */
async function assertNoSecret({ page }) {
  assert.doesNotMatch(await page.content(), /secret-|SHA-256/);
  assert.equal(await page.locator("#prefix").inputValue(), "");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
}

async function showSecret(console) {
  await console.get("button", "Sign out").waitFor();
  await console.findKeys("secret-");
  await console.get("button", "Show: secret-key").click();
  await console.expect(console.dialog, /secret-value/);
}

for (const [way, url, showsState] of WAYS) {
  test(`${way}, stored data is shown only between signing in and out`, async () => {
    const { id, secret } = await createKey("anna", "cluster:read,values", ...STORE);
    const console = await Console.open(browser, url);
    const waitForStart = () =>
      showsState
        ? console.waitForHeading("No node may fail")
        : console.page.getByLabel("API key").waitFor();
    const openForm = () => showsState && console.get("button", "Sign in").click();

    await waitForStart();
    if (showsState) {
      await console.findKeys("");
      await console.expect(console.get("region", "Keys"), /Sign in with the scope values/);
      await console.expect(console.get("region", "Load"), /Sign in with the scope cluster:read/);
      await console.checkAccessibility();
    }
    await assertNoSecret(console);

    await openForm();
    await console.page.getByText("switchboard key create").waitFor();
    await console.signIn(secret);
    await showSecret(console);
    await console.get("button", "Close").click();
    await Promise.all([
      console.page.waitForEvent("load"),
      console.get("button", "Sign out").click(),
    ]);
    await waitForStart();
    await assertNoSecret(console);

    await openForm();
    await console.signIn(secret);
    await showSecret(console);
    await switchboard("key", "revoke", id, ...STORE);
    await console.expect(console.page.getByRole("alert"), /unknown or revoked/);
    await assertNoSecret(console);
    await console.page.close();
  });
}

test("a link signs in, also in an open page, and its key leaves the address", async () => {
  const { secret } = await createKey("anna", "cluster:read,values", ...STORE);
  const { url } = node(5);
  const console = await Console.open(browser, `${url}#key=${secret}`);
  await showSecret(console);
  assert.equal(console.page.url(), url);

  await console.page.goto(`${url}#key=sb_wrong`);
  await console.expect(console.page.getByRole("alert"), /unknown or revoked/);
  await assertNoSecret(console);
  await console.get("button", "Cancel").click();
  await console.waitForHeading("No node may fail");
  await console.get("button", "Sign in").waitFor();
  await console.page.close();
});
