/** One cluster, from its start to its end. Each test continues where the previous one has ended. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { after, afterEach, test } from "node:test";
import {
  Console,
  createKey,
  createSignInFragment,
  FOREIGN_HOST,
  launchBrowser,
  node,
  problems,
  startTraffic,
  switchboard,
} from "./console.mjs";
import { eventually } from "./server.mjs";

const MARKUP_USER = "<img src=x onerror=alert(1)>/?#";
const PHONE = { viewport: { width: 360, height: 740 }, hasTouch: true, colorScheme: "dark" };

const browser = await launchBrowser();
const SIGN_IN = await createSignInFragment(1);
const local = await Console.open(browser, node(1).url + SIGN_IN);
after(() => browser.close());
afterEach(() => assert.deepEqual(problems.splice(0), []));

test("nodes, zones, leaders, gateways and rates are shown", async (context) => {
  context.after(startTraffic(4, 10, 20));
  await local.waitForHeading("1 node may fail");
  await local.waitForHeading("All is well");
  for (const id of [1, 2, 3]) {
    await local.get("group", `Zone rack-${id}`).getByText(node(id).address).waitFor();
    await eventually(async () => assert.equal(await local.tiles(id, "leader|follower").count(), 4));
  }
  const leaders = local.page.getByRole("img", { name: /: leader/ });
  await eventually(async () => assert.equal(await leaders.count(), 4));
  await local.expect(local.get("region", "Gateways and chats"), /gateway-1.*\s4\s+chat-1/s);
  await local.expect(local.get("figure", "Messages stored"), /[1-9]\d* per second/);
  await local.expect(local.get("figure", "Commit time"), /\d m?s p99/);
  await local.page.locator("summary").press("Enter");
  await local.expect(local.get("group", "Shards"), /(node 3: \d.*){4}/s);
  await local.checkAccessibility();
});

test("on a phone, users are found, and their ids stay text", async () => {
  const { secret: key } = await createKey("shop", "messages:send");
  const send = (recipient, at) =>
    eventually(async () => {
      const body = JSON.stringify({ ...recipient, text: "hi", id: String(at) });
      const options = { method: "POST", headers: { Authorization: `Bearer ${key}` }, body };
      assert.equal((await fetch(`${node(2).url}v1/messages`, options)).status, 200);
    });
  // Few other mailboxes exist, so both are in the list.
  const recipients = [{ to: MARKUP_USER }, { to_base64: "/wAvYQ==" }];
  await Promise.all(recipients.flatMap((recipient) => Array(5).fill(recipient)).map(send));

  await switchboard("user", "block", "careful", MARKUP_USER);
  await switchboard("user", "access", "careful", "--policy=allowed_only", "--budget-factor=3");

  const phone = await Console.open(browser, node(2).url + SIGN_IN, PHONE);
  const found = phone.get("region", "Find a user");
  // A look-up fails during an election, so it is repeated.
  const lookUp = (ask, pattern) =>
    eventually(async () => {
      await ask();
      await found.getByText("Searching…").waitFor({ state: "hidden" });
      assert.match(await found.innerText(), pattern);
    });
  await lookUp(() => phone.get("button", "\\xff\\x00/a").tap(), /\\xff\\x00\/a\s+shard.*offline\s+5/s);
  await phone.get("button", MARKUP_USER).waitFor();
  for (const [user, pattern] of [
    [MARKUP_USER, /<img src=x onerror=alert\(1\)>\/\?#\s+shard \d.*offline\s+5/s],
    ["nobody ", /nobody␣\s+shard .*, as of .*\d\d:\d\d.*no session and no waiting messages/s],
    ["x".repeat(65), /64/],
    ["careful", /Only allowed users.*<img src=x \S+\s+blocked\s+Budgets × 3/s],
  ]) {
    const type = async () => {
      await phone.get("heading", "Find a user").click();
      await phone.page.keyboard.press("/");
      await phone.page.keyboard.insertText(user);
      await phone.page.keyboard.press("Enter");
    };
    await lookUp(type, pattern);
  }
  await phone.checkAccessibility();

  await Promise.all([phone.page.waitForEvent("load"), phone.get("button", "Sign out").tap()]);
  await phone.expect(phone.get("region", "Deepest mailboxes"), /scope users:read/);
  assert.doesNotMatch(await phone.page.content(), /careful|onerror/);
  await phone.page.close();
});

test("under another name the console needs a key, whose scopes limit it", async () => {
  const remote = await Console.open(browser, node(3).url.replace("127.0.0.1", FOREIGN_HOST));
  await remote.page.getByText("This connection is not encrypted").waitFor();
  await remote.signIn("sb_wrong");
  await remote.expect(remote.page.getByRole("alert"), /unknown or revoked/);
  const signIn = ({ secret }) =>
    eventually(async () => {
      if (await remote.page.getByLabel("API key").isVisible()) await remote.signIn(secret);
      await remote.get("button", "Sign out").waitFor({ timeout: 5_000 });
    });

  await signIn(await createKey("viewer", "cluster:read"));
  await remote.expect(remote.get("region", "Deepest mailboxes"), /scope users:read/);
  await eventually(async () => {
    await remote.page.keyboard.press("Escape");
    await remote.page
      .getByRole("button", { name: /^Step down: node/ })
      .first()
      .click();
    await remote.dialog.getByText("scope cluster:operate").waitFor({ timeout: 5_000 });
  });
  assert.equal(await remote.get("button", "Confirm").count(), 0);
  await remote.page.keyboard.press("Escape");
  await remote.get("button", "Sign out").click();
  await remote.page.getByLabel("API key").waitFor();

  await signIn(await createKey("anna", "cluster:read,cluster:operate"));
  await remote.page.reload();
  const plan = await remote.carryOut(remote.get("button", "Step down: node 2"));
  assert.match(plan, /Step node 2 down as leader.*node 2 → node [13]/s);
  const audit = local.get("region", "Events");
  await local.expect(audit, /Step node 2 down.*console · anna · at node 3/s);
  const id = /(\w{16})\W+anna/.exec(await switchboard("key", "list"))[1];
  const logged = /Step node 2 down.*event="console".*caller="anna"/;
  await eventually(async () => assert.match(await readFile("store-3.err", "utf8"), logged));

  await switchboard("key", "revoke", id);
  await remote.expect(remote.page.getByRole("alert"), /unknown or revoked/);
  await remote.page.close();
});

test("a page of another origin can neither read the cluster nor frame the console", async () => {
  const html = `<!doctype html><iframe src="${node(1).url}"></iframe>`;
  const server = createServer((_, out) => out.setHeader("Content-Type", "text/html").end(html));
  await once(server.unref().listen(0, "127.0.0.1"), "listening");
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${server.address().port}/`);
  const url = `${node(1).url}local/v1/cluster/plans`;
  const post = (options) =>
    page.evaluate(
      ([url, options]) => fetch(url, { method: "POST", ...options }).then(() => "sent", String),
      [url, options],
    );
  assert.match(await post({ headers: { "Switchboard-Console": "1" } }), /Failed to fetch/);
  const [simple] = await Promise.all([page.waitForResponse(url), post({ mode: "no-cors" })]);
  assert.equal(simple.status(), 401);
  assert.notEqual(page.frames()[1].url(), node(1).url);
  await page.close();
});

test("a rebalance does what its plan has shown", async () => {
  await switchboard("node", "add", "4", node(4).address, "--zone", "rack-4");
  await local.waitForHeading("Node 4 has no replicas");
  const bar = await local.get("figure", "Keys and memory").innerText();
  const room = /of (\S+\s\S+) of memory/.exec(bar)[1].replace("\u00a0", " ");
  const offer = local.get("button", "Show the plan");
  const plan = await local.carryOut(offer, async () => (await local.tiles(4, ".").count()) > 0);
  const planned = [...plan.matchAll(/(\d)\s+node \d → node 4/g)].map((match) => match[1]);
  assert.equal(planned.length, 3, plan);
  assert.ok(plan.includes(`The room in memory rises from ${room} to`), `${bar}\n${plan}`);
  const replicas = local.tiles(4, "leader|follower");
  await eventually(async () => assert.deepEqual(await replicas.allInnerTexts(), planned.sort()));
  await local.get("region", "Moves").waitFor({ state: "hidden" });
  await local.expect(local.get("region", "Events"), /Rebalance the cluster.*olga/s);

  const drain = local.get("button", "Drain: node 4");
  await eventually(async () => {
    await local.page.keyboard.press("Escape");
    await drain.press("Enter");
    await local.get("button", "Confirm").waitFor({ timeout: 5_000 });
  });
  await local.expect(local.dialog, /(node 4 → node \d.*){3}/s);
  await local.checkAccessibility();
  await local.get("button", "Cancel").press("Enter");
  assert.ok(await drain.evaluate((button) => button === document.activeElement));
});

test("the console stays useful while nodes die", async () => {
  const leader = await local.findMetaLeader();
  const [second, third, last] = [1, 2, 3, 4].filter((id) => id !== leader);
  await local.page.close();
  const survivor = await Console.open(browser, node(last).url + SIGN_IN);
  await survivor.expect(survivor.get("region", "Events"), /Rebalance the cluster/);

  node(leader).signal("SIGKILL");
  await survivor.waitForHeading(`Node ${leader} does not answer`);
  await survivor.page.getByText("4 of 4 shards led").waitFor();
  const silent = await survivor.tiles(leader, "no answer").allInnerTexts();
  assert.equal(silent.length, 3);

  // A move to the dead node stalls, and is aborted.
  const shard = ["0", "1", "2", "3"].find((shard) => !silent.includes(shard));
  const tile = survivor
    .get("article", `Node ${last}`)
    .getByRole("img", { name: `Shard ${shard}:` });
  const bar = survivor.get("progressbar", `Move of shard ${shard}`);
  const plan = await survivor.carryOut(tile, () => bar.isVisible());
  assert.match(plan, new RegExp(`shard ${shard} from node ${last} to node ${leader}.*stall`, "s"));
  await survivor.waitForHeading(
    `Moving shard ${shard} has stalled: node ${leader} does not answer`,
  );
  await survivor.tiles(leader, "arriving").waitFor();
  const abort = survivor.get("button", `Abort: shard ${shard}`);
  await survivor.carryOut(abort, () => abort.isHidden());
  await abort.waitFor({ state: "hidden" });

  // A node that hangs closes no connection.
  node(second).signal("SIGSTOP");
  node(third).signal("SIGKILL");
  await survivor.waitForHeading("No majority for shards 0, 1, 2 and 3");
  await survivor.waitForHeading("The meta group has no leader");
  await survivor.expect(survivor.get("region", "Gateways and chats"), /Connections are unknown/);
  await survivor.expect(survivor.get("region", "Events"), /Rebalance the cluster/);
  await survivor.findKeys("");
  await survivor.expect(survivor.get("region", "Keys"), /No leader of the value's shard has answered/);
  await survivor.checkAccessibility();
  await survivor.get("button", "Rebalance").click();
  await survivor.expect(survivor.dialog, /The meta group has no leader/);
  await survivor.page.keyboard.press("Escape");

  node(last).signal("SIGKILL");
  await survivor.waitForHeading(`No contact with node ${last}`);
  assert.equal(await survivor.page.getByRole("article").count(), 4);
});
