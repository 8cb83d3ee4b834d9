/** A store of one node that has only values. KEYS is their number. */
import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import {
  Console,
  createKey,
  createSignInFragment,
  FOREIGN_HOST,
  fillStore,
  launchBrowser,
  node,
  problems,
  redis,
} from "./console.mjs";

const KEYS = Number(process.env.KEYS ?? 737);
const MARKUP = "<img src=x onerror=alert(1)>\u202e";
const SHOWN_MARKUP = "<img src=x onerror=alert(1)>\\u{202e}";
const PHONE = { viewport: { width: 360, height: 740 }, hasTouch: true, colorScheme: "dark" };

await fillStore(5, KEYS);
const browser = await launchBrowser();
const LINK = node(5).url + (await createSignInFragment(5));
const local = await Console.open(browser, LINK);
after(() => browser.close());
afterEach(() => assert.deepEqual(problems.splice(0), []));

test("a store without a messenger is healthy, and shows its keys and nothing of a messenger", async () => {
  await local.waitForHeading("No node may fail");
  await local.waitForHeading("All is well");
  await local.expect(
    local.get("figure", "Keys and memory"),
    new RegExp(`^${KEYS.toLocaleString("en")} keys`),
  );
  await local.expect(local.get("figure", "Writes"), /peak [1-9]/);
  assert.doesNotMatch(
    await local.page.locator("main").innerText(),
    /gateway|mailbox|message|device/i,
  );
  await local.checkAccessibility();
});

test("keys are found page by page", async () => {
  await local.findKeys("session:");
  await local.expect(
    local.get("region", "Keys"),
    /50 keys on this page.*session:0000049\s+string\s+\d+\u00a0B\s+\d+ (h|min)/s,
  );
  await local.get("button", "Next page").click();
  await local.get("button", "Show: session:0000050").waitFor();
  await local.checkAccessibility();
});

test("on a phone, keys and values stay text, and a look and a deletion are audited", async () => {
  await redis(5, ["HSET", MARKUP, MARKUP, MARKUP]);
  const phone = await Console.open(browser, LINK, PHONE);
  await phone.findKeys("<img");
  await phone.get("button", `Show: ${SHOWN_MARKUP}`).waitFor();
  await phone.checkAccessibility();
  await phone.get("button", `Show: ${SHOWN_MARKUP}`).tap();
  await phone.dialog.getByRole("cell", { name: SHOWN_MARKUP }).nth(1).waitFor();
  await phone.checkAccessibility();
  await phone.get("button", "Close").tap();
  await phone.get("button", `Delete: ${SHOWN_MARKUP}`).tap();
  await phone.get("button", "Delete the key").tap();
  await phone.expect(phone.dialog, /The key is deleted/);
  await phone.get("button", "Close").tap();
  await phone.expect(phone.get("region", "Keys"), /\b0 keys/);
  await local.expect(
    local.get("region", "Events"),
    /Delete the key with SHA-256 (\w+).*Show the value of the key with SHA-256 \1/s,
  );
  await phone.page.close();
});

test("a search says what it has looked for, and when", async () => {
  await redis(5, ["SELECT", "3"], ["SET", "cart:1 ", "x"]);
  const keys = local.get("region", "Keys");
  await local.findKeys("session: ");
  await local.expect(
    keys,
    /0 keys with the prefix “session:␣” in the default namespace \(Redis database 0\), as of .*\d\d:\d\d.*databases 1 to 15/s,
  );
  await local.page.getByLabel("Namespace").fill("3");
  await local.findKeys("cart");
  await local.expect(keys, /1 key with .* in namespace “3” \(Redis database 3\).*cart:1␣/s);
  await local.checkAccessibility();
  await local.page.getByLabel("Namespace").fill("");
});

test("a binary value shows its printable bytes, and a second deletion says so", async () => {
  await redis(5, ["SET", "pickle", Buffer.from("\x80\x04user\\anna\n", "latin1")]);
  await local.findKeys("pickle");
  await local.get("button", "Show: pickle").click();
  await local.dialog.getByText(String.raw`\x80\x04user\\anna\x0a`, { exact: true }).waitFor();
  await local.get("button", "Close").click();
  await local.get("button", "Delete: pickle").click();
  await redis(5, ["DEL", "pickle"]);
  await local.get("button", "Delete the key").click();
  await local.expect(local.dialog, /Nothing was deleted/);
  await local.get("button", "Close").click();
});

test("the button of a running split says that it aborts the split", async () => {
  const splitting = await Console.open(browser, LINK);
  // A real split of so few keys may end between two looks of the console.
  await splitting.page.route("**/cluster/overview", async (route) => {
    const overview = await (await route.fetch()).json();
    const problem = { severity: "notice", problem: "Shards are being split", remedy: "wait" };
    overview.attention = [{ ...problem, manual: "", action: { type: "abort_split" } }];
    await route.fulfill({ json: overview });
  });
  await splitting.get("button", "Abort the split").click();
  await splitting.dialog.getByRole("heading", { name: "Abort the split" }).waitFor();
  await splitting.page.unrouteAll({ behavior: "ignoreErrors" });
  await splitting.page.close();
});

test("a hot key and a slow script are shown, and stay text", async () => {
  const script = "for i = 1, 2e7 do end";
  const transaction = [["MULTI"], ["EXISTS", MARKUP], ["EXISTS", MARKUP], ["EXEC"]];
  await redis(5, ...Array(10_000).fill(transaction).flat(), ["EVAL", script, "1", "report"]);
  const phone = await Console.open(browser, LINK, PHONE);
  for (const console of [local, phone]) {
    const load = console.get("region", "Load");
    await load.getByText(SHOWN_MARKUP).first().waitFor();
    await console.expect(load, /Busiest keys.*?<img.*?\s(9\d|100)%.*Busiest clients/s);
    await console.expect(load, /Slowest calls.*eval.*report/s);
    await console.expect(
      load,
      /Busiest shards\s+Shard\s+Requests\s+Share\s+\d+\s+[1-9][\d,]{5,}\s+100%/,
    );
    await console.checkAccessibility();
  }
  await phone.page.close();
});

test("a key without the scope values sees no keys", async () => {
  const { secret } = await createKey("viewer", "cluster:read", "--store", node(5).address);
  const remote = await Console.open(browser, node(5).url.replace("127.0.0.1", FOREIGN_HOST));
  await remote.signIn(secret);
  await remote.findKeys("");
  await remote.expect(remote.get("region", "Keys"), /Sign in with the scope values/);
  await remote.expect(remote.get("region", "Load"), /Busiest keys\s+Sign in with the scope values/);
  assert.doesNotMatch(await remote.get("region", "Load").innerText(), /img|report/);
});
