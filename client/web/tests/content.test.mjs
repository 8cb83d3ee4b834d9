/** Kinds of content, attachments and recovery in the package. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { openAsBlob, utimesSync, writeFileSync } from "node:fs";
import { readdir, readFile } from "node:fs/promises";
import { createServer } from "node:net";
import { after, test } from "node:test";
import { expectHistory, openDevice } from "./node_device.mjs";
import { eventually, newDirectory, Server } from "./server.mjs";

const server = await new Server().start();
after(() => server.kill());

test("a message is edited, gets a reaction, and leaves the files when it is deleted", async (t) => {
  const directory = newDirectory();
  const [bob, ada] = [
    await openDevice(t, server, "bob", { directory }),
    await openDevice(t, server, "ada"),
  ];
  const isStored = async (/** @type {string} */ text) => {
    const files = await Promise.all(
      (await readdir(directory)).map((name) => readFile(`${directory}/${name}`)),
    );
    return files.some((bytes) => bytes.includes(text));
  };
  const id = await ada.send("bob", "QzXjWvKp");
  await ada.edit(id, "JqZwYxVk");
  await expectHistory(bob, "ada", ["JqZwYxVk"]);
  await assert.rejects(bob.edit(id, "mine"), { code: "invalid" });
  await bob.react("ada", id, "👍");
  await bob.setMuted("ada", true);
  await eventually(async () => {
    const [{ newest, unread }] = await ada.conversations();
    assert.deepEqual(
      [newest.edited, newest.reactions, unread],
      [true, [{ user: "bob", emoji: "👍" }], 0],
    );
  });
  await eventually(async () => assert.ok(await isStored("QzXjWvKp")));
  await ada.deleteForEveryone(id);
  await eventually(async () => assert.ok((await bob.message("ada", id))?.deleted));
  assert.deepEqual([await isStored("QzXjWvKp"), await isStored("JqZwYxVk")], [false, false]);
  assert.deepEqual(
    (await bob.conversations()).map(({ muted, unread }) => [muted, unread]),
    [[true, 0]],
  );
  await bob.deleteConversation("ada");
  assert.deepEqual(await bob.conversations(), []);
});

test("queued files leave in order after a restart, and one that fails is named", async (t) => {
  const [directory, fay] = [newDirectory(), await openDevice(t, server, "fay")];
  const closed = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1");
  await once(closed.unref(), "listening");
  const gateways = [`ws://127.0.0.1:${closed.address().port}`];
  const offline = await openDevice(t, { gateways }, "gus", { directory });
  const bytes = Buffer.alloc(5_000_000, "two pieces");
  const queue = (name, content) =>
    offline.queueFile("fay", new File([content], name), { caption: `see ${name}` });
  const ids = await Promise.all(
    [
      ["a", bytes],
      ["../b", "x"],
      ["c", ""],
      ["d", "QzXjWvKp"],
    ].map((it) => queue(...it)),
  );
  await offline.cancelFile(ids[3]);
  await offline.queueFile("ida", new File(["QzXjWvKp"], "e"));
  await offline.deleteConversation("ida");
  await offline.close();
  for (const name of await readdir(directory))
    assert.ok(!(await readFile(`${directory}/${name}`)).includes("QzXjWvKp"));

  const gus = await openDevice(t, server, "gus", { directory });
  await expectHistory(fay, "gus", ["see a", "see c"]);
  const saved = await fay.downloadFile((await fay.message("gus", ids[0])).file);
  assert.ok(bytes.equals(Buffer.from(await saved.arrayBuffer())));
  await eventually(async () => {
    const [{ id, caption, failure }, ...others] = await gus.queuedFiles();
    assert.deepEqual([id, caption, others], [ids[1], "see ../b", []]);
    assert.match(failure, /invalid file name/);
  });
});

test("an upload resumes after a restart, and a restored device reads the file", async (t) => {
  const directory = newDirectory();
  const [dan, first] = [
    await openDevice(t, server, "dan"),
    await openDevice(t, server, "eve", { directory }),
  ];
  const bytes = Buffer.alloc(1_500_000, "<svg onload=alert(1)>");
  const blob = new Blob([bytes], { type: "image/svg+xml" });
  const options = { name: "a.svg", caption: "Look", thumbnail: Uint8Array.of(1, 2) };
  await assert.rejects(first.sendFile("dan", blob, { name: "../a" }), { code: "invalid" });
  await assert.rejects(
    first.sendFile("dan", blob, { ...options, onProgress: () => assert.fail() }),
  );
  await first.close();

  const eve = await openDevice(t, server, "eve", { directory });
  const [{ id }] = await eve.uploads();
  assert.deepEqual([await eve.sendFile("dan", blob, options), await eve.uploads()], [id, []]);
  await expectHistory(dan, "eve", ["Look"]);
  const [key, safetyNumber] = [await dan.backUp(), await dan.safetyNumber("eve")];
  await dan.wipe();

  const restored = await openDevice(t, server, "dan", { device: 0 });
  await assert.rejects(restored.restore(await eve.backUp()), { code: "recovery" });
  await restored.restore(key);
  assert.equal(await restored.safetyNumber("eve"), safetyNumber);
  const file = (await restored.message("eve", id))?.file ?? assert.fail();
  const saved = await restored.downloadFile(file);
  assert.deepEqual([saved.type, file.thumbnail], ["application/octet-stream", options.thumbnail]);
  assert.ok(bytes.equals(Buffer.from(await saved.arrayBuffer())));
  const { value: end } = await restored.readFile(file, { offset: bytes.length - 5 }).next();
  assert.ok(bytes.subarray(-5).equals(end));
  await assert.rejects(restored.downloadFile({ ...file, bytes: 120 * 1024 }), { code: "damaged" });
  await eve.deleteForEveryone(id);
  await eventually(() => assert.rejects(restored.downloadFile(file), { code: "notFound" }));
});

test("a picture loses its location unless it is sent as a file, and its digest is checked", async (t) => {
  const [fay, gus] = [await openDevice(t, server, "fay"), await openDevice(t, server, "gus")];
  const [start, end] = ["\xff\xd8", "\xff\xda\0\x02pixels\xff\xd9"];
  const photo = `${start}\xff\xe1\0\x15Exif\0\x0052.52N 13.40E${end}`;
  for (const [asFile, expected] of [
    [false, start + end],
    [true, photo],
  ]) {
    const chosen = new File([Buffer.from(photo, "latin1")], "cat.jpg");
    const { file } = await fay.message("fay", await fay.sendFile("gus", chosen, { asFile }));
    const saved = await (await gus.downloadFile(file)).arrayBuffer();
    assert.equal(Buffer.from(saved).toString("latin1"), expected);
    const reference = file.reference.replace(/\..*/, `.${"0".repeat(64)}`);
    await assert.rejects(gus.downloadFile({ ...file, reference }), { code: "damaged" });
  }
  const cut = new File([Buffer.from(photo.slice(0, 20), "latin1")], "cut.jpg");
  await assert.rejects(fay.sendFile("gus", cut), { code: "invalid", message: /as a file/ });
});

test("a file that changes while it is sent is not sent", async (t) => {
  const hal = await openDevice(t, server, "hal");
  const [path, bytes] = [`${newDirectory()}/notes`, 20 * 120 * 1024];
  const write = (byte, seconds) => {
    writeFileSync(path, Buffer.alloc(bytes, byte));
    utimesSync(path, seconds, seconds);
  };
  // With the same date, only the hash shows the change.
  for (const seconds of [1, 2]) {
    write(0, 1);
    const options = { onProgress: (done) => done === 120 * 1024 && write(1, seconds) };
    const sent = hal.sendFile("hal", await openAsBlob(path), options);
    await assert.rejects(sent, { code: "invalid", message: /has changed/ });
    assert.deepEqual(await hal.uploads(), []);
  }
});
