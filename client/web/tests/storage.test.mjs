/** What stays on a device: databases of earlier releases, encryption, and signing out. */
import assert from "node:assert/strict";
import { readdir, readFile, writeFile } from "node:fs/promises";
import { after, test } from "node:test";
import { gunzipSync } from "node:zlib";
import { launchBrowser, servePackage } from "./browser.mjs";
import { expectEvent, expectHistory, openDevice } from "./node_device.mjs";
import { openMessenger, openPage } from "./page.mjs";
import { newDirectory, Server } from "./server.mjs";

const [server, browser, origin] = await Promise.all([
  new Server().start(),
  launchBrowser(),
  servePackage(),
]);
after(() => Promise.all([server.kill(), browser.close()]));
const { gateways } = server;

/** In the page: all names and rows of a database as one text, and whether its key is exported. */
async function readDatabase(name) {
  const result = (request) =>
    new Promise((resolve) => request.addEventListener("success", () => resolve(request.result)));
  const database = await result(indexedDB.open(name));
  const store = (name) => database.transaction(name).objectStore(name);
  const rows = [];
  for (const name of ["records", "messages", "files"]) {
    rows.push(await result(store(name).getAllKeys()), await result(store(name).getAll()));
  }
  const key = await result(store("settings").get("key"));
  database.close();
  const decode = (_, value) =>
    value instanceof Uint8Array ? new TextDecoder().decode(value) : value;
  const exported = await crypto.subtle.exportKey("raw", key).catch((error) => error.name);
  return { text: JSON.stringify(rows, decode), exported };
}

/** In the page: writes a database in a form that only later versions of Playwright can read. */
async function restoreDatabase({ name, version, stores }) {
  const decode = (value) => {
    if (value?.ta) return Uint8Array.from(atob(value.ta.b), (byte) => byte.charCodeAt(0));
    if (value?.v === "undefined") return undefined;
    if (!Array.isArray(value)) return value;
    // After a tag, the names and the values of an object alternate.
    const object = {};
    for (let at = 1; at < value.length; at += 2) object[value[at]] = decode(value[at + 1]);
    return object;
  };
  const request = indexedDB.open(name, version);
  request.onupgradeneeded = () => {
    for (const { name, indexes, records, ...options } of stores) {
      const store = request.result.createObjectStore(name, options);
      for (const { name, keyPath, keyPathArray, ...options } of indexes)
        store.createIndex(name, keyPathArray ?? keyPath, options);
      for (const { key, value, valueEncoded } of records)
        store.add(value ?? decode(valueEncoded), key);
    }
  };
  await new Promise((onsuccess, onerror) => Object.assign(request, { onsuccess, onerror }));
  request.result.close();
}

test("databases of release 0.2 open whole, and their sessions continue", async (t) => {
  // That release wrote Alice's LevelDB and Bob's IndexedDB. Each has a message that still waits.
  const file = `${process.env.CHECKOUT}/client/web/tests/devices-0.2.json.gz`;
  const { levelDb, indexedDB, safetyNumber } = JSON.parse(gunzipSync(await readFile(file)));
  const directory = newDirectory();
  for (const [name, bytes] of Object.entries(levelDb)) {
    await writeFile(`${directory}/${name}`, bytes, "base64");
  }
  const page = await openPage(t, await browser.newContext(), origin);
  await page.evaluate(restoreDatabase, indexedDB[0]);
  const states = async (device, user) =>
    (await device.history(user)).messages.map(({ text, state }) => `${text}: ${state}`);

  const bob = await openMessenger(page, { user: "bob", gateways });
  const ofBob = ["first: shown", "Grüße, 世界: delivered", "second: unread", "from bob: waiting"];
  assert.deepEqual(await states(bob, "alice"), ofBob);
  assert.equal((await bob.conversations())[0].unread, 1);
  const alice = await openDevice(t, server, "alice", { directory });
  const ofAlice = ["first: read", "Grüße, 世界: unread", "second: delivered"];
  assert.deepEqual((await states(alice, "bob")).slice(0, 3), ofAlice);
  const earlier = ["first", "Grüße, 世界", "second"];
  await expectHistory(bob, "alice", [...earlier, "from bob", "from alice"]);
  await expectHistory(alice, "bob", [...earlier, "from alice", "from bob"]);
  assert.equal(await alice.safetyNumber("bob"), safetyNumber);
  assert.equal(await bob.safetyNumber("alice"), safetyNumber);
  const { text } = await page.evaluate(readDatabase, "switchboard/bob/1");
  assert.doesNotMatch(text, /first|Grüße|alice|account/);
});

test("databases of release 0.3 open whole, and what has waited leaves", async (t) => {
  // That release wrote Kim's LevelDB and Lee's IndexedDB, whose key consists of zeros.
  const file = `${process.env.CHECKOUT}/client/web/tests/devices-0.3.json.gz`;
  const { levelDb, indexedDB } = JSON.parse(gunzipSync(await readFile(file)));
  const directory = newDirectory();
  for (const [name, bytes] of Object.entries(levelDb)) {
    await writeFile(`${directory}/${name}`, bytes, "base64");
  }
  const page = await openPage(t, await browser.newContext(), origin);
  await page.evaluate(restoreDatabase, indexedDB[0]);
  await page.evaluate(async () => {
    const algorithm = { name: "HMAC", hash: "SHA-256" };
    const key = await crypto.subtle.importKey("raw", new Uint8Array(64), algorithm, false, [
      "sign",
    ]);
    const request = window.indexedDB.open("switchboard/lee/1", 2);
    await new Promise((resolve) => request.addEventListener("success", resolve));
    request.result.transaction("settings", "readwrite").objectStore("settings").put(key, "key");
    request.result.close();
  });

  const lee = await openMessenger(page, { user: "lee", gateways });
  const [first] = (await lee.history("kim")).messages;
  assert.deepEqual([first.text, first.reactions], ["at eight", [{ user: "lee", emoji: "👍" }]]);
  const kim = await openDevice(t, server, "kim", { directory });
  await expectHistory(lee, "kim", ["at nine", "from lee"]);
  await page.evaluate(() => messenger.queueFile("kim", new File(["QzXjWvKp"], "a.txt")));
  await expectHistory(kim, "lee", ["at nine", "from lee", "(file: a.txt)"]);
});

test("the database of a page is encrypted with a key that scripts cannot export", async (t) => {
  const page = await openPage(t, await browser.newContext(), origin);
  const carol = await openMessenger(page, { user: "carol", gateways });
  await carol.send("dorothy", "a secret");
  await page.evaluate(() => {
    WebSocket.prototype.send = () => undefined;
    return messenger.queueFile("dorothy", new File(["a secret"], "secret.txt"));
  });
  const { text, exported } = await page.evaluate(readDatabase, "switchboard/carol/1");
  assert.doesNotMatch(text, /secret|carol|dorothy|account/);
  assert.equal(exported, "InvalidAccessError");
  await page.reload();
  await openMessenger(page, { user: "carol", gateways });
  assert.equal((await carol.search("A SECRET"))[0].text, "a secret");
});

test("a wipe closes all tabs, and deletes the database", async (t) => {
  for (const wiping of [0, 1]) {
    const context = await browser.newContext();
    const pages = [await openPage(t, context, origin), await openPage(t, context, origin)];
    const options = { user: `erin-${wiping}`, gateways };
    const tabs = [];
    for (const page of pages) tabs.push(await openMessenger(page, options, ["wiped"]));
    await tabs[0].send("frank", "hello");
    await tabs[wiping].wipe();
    await expectEvent(pages[1 - wiping], "wiped");
    for (const tab of tabs) await assert.rejects(tab.conversations(), /was closed/);
    assert.deepEqual(await pages[0].evaluate(() => indexedDB.databases()), []);
  }
});

test("a wipe in Node.js deletes only the files of the database", async (t) => {
  const directory = newDirectory();
  await writeFile(`${directory}/notes.txt`, "");
  const grace = await openDevice(t, server, "grace", { directory });
  await grace.send("frank", "hello");
  await grace.wipe();
  await assert.rejects(grace.conversations(), { code: "closed" });
  assert.deepEqual(await readdir(directory), ["notes.txt"]);
});

test("a read opens a database again that was closed without an event", async (t) => {
  const page = await openPage(t, await browser.newContext(), origin);
  const ivan = await openMessenger(page, { user: "ivan", gateways });
  await ivan.send("ivan", "a note");
  await expectHistory(ivan, "ivan", ["a note"], "sent");
  await page.evaluate(() => {
    const { transaction } = IDBDatabase.prototype;
    IDBDatabase.prototype.transaction = function (...args) {
      if (args[1] !== "readonly") return transaction.apply(this, args);
      IDBDatabase.prototype.transaction = transaction;
      throw new DOMException("The database connection is closing.", "InvalidStateError");
    };
  });
  assert.equal((await ivan.conversations())[0].newest.text, "a note");
});

test("a second tab can pass the proxies of a reactive framework", async (t) => {
  const context = await browser.newContext();
  const pages = [await openPage(t, context, origin), await openPage(t, context, origin)];
  for (const page of pages) await openMessenger(page, { user: "judy", gateways });
  const ids = [crypto.randomUUID()];
  const report = (ids) => messenger.report("frank", new Proxy(ids, {}));
  assert.deepEqual(await pages[1].evaluate(report, ids), { included: [], unproven: ids });
});
