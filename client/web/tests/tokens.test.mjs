/** Login tokens: callbacks that fail, and clocks that are wrong. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { createHmac, randomUUID } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { expectEvent, expectHistory, openDevice } from "./node_device.mjs";
import { newDirectory, Server } from "./server.mjs";

const [secret, secretFile] = [randomUUID(), `${newDirectory()}/secret`];
await writeFile(secretFile, secret, { mode: 0o600 });
const server = await new Server(["--auth-secret-file", secretFile]).start();
after(() => server.kill());
const trueTime = Date.now;

/** @param {string} user @returns {string} */
function mint(user, seconds = 3_600) {
  const encode = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");
  const exp = Math.ceil(trueTime() / 1_000) + seconds;
  const claims = { sub: user, iat: trueTime() / 1_000, exp };
  const signed = `${encode({ alg: "HS256" })}.${encode(claims)}`;
  return `${signed}.${createHmac("sha256", secret).update(signed).digest("base64url")}`;
}

// Its timeout passes while the other tests run.
const silent = await openDevice({ after }, server, "erin", { token: () => new Promise(() => {}) });

test("a failing token callback is reported, and messages wait for a valid token", async (t) => {
  const bob = await openDevice(t, server, "bob", { token: () => mint("bob") });
  const failures = [
    () => Promise.reject(new Error("back end is down")),
    () => undefined,
    () => "no token",
  ];
  const token = () => (failures.length > 0 ? failures.shift()() : mint("alice"));
  const alice = await openDevice(t, server, "alice", { token });
  await alice.send("bob", "hello");
  await expectEvent(alice, "connection", /no login token: back end is down/);
  await expectEvent(alice, "connection", /returned undefined, not a string/);
  await expectEvent(alice, "connection", /"stopped":false,"tokenRefused":true/);
  await expectHistory(bob, "alice", ["hello"]);
});

test("renewal goes by the clock of the gateway, and its failures are reported", async (t) => {
  t.mock.method(Date, "now", () => trueTime() - 86_400_000);
  /** Logs in with a short token. `renew` answers while the device is online. */
  const open = async (user, renew) => {
    const token = async () => ((await device.status()).connection.online ? renew() : mint(user, 3));
    const device = await openDevice(t, server, user, { token });
    return device;
  };
  const carol = await open("carol", () => assert.fail("back end is down"));
  const dave = await open("dave", () => mint("another user"));
  assert.ok((await expectEvent(carol, "wrongClock")).aheadMs < -80_000_000);
  await expectEvent(carol, "renewalFailed", /back end is down/);
  await expectEvent(dave, "renewalFailed", /user/);
});

test("after the revocation of another device, the client retries until its token is new", async (t) => {
  const cached = mint("fay");
  const revoke = ["user", "revoke", "fay/2", "--store", server.addresses["store-grpc"]];
  await promisify(execFile)(process.env.BINARY, revoke);
  // The client would stop after four refusals of another kind.
  let requests = 0;
  const token = () => (++requests <= 4 ? cached : mint("fay"));
  const fay = await openDevice(t, server, "fay", { token });
  await expectEvent(fay, "connection", /another device of the user was revoked/);
  await expectEvent(fay, "connection", /"online":true/);
  assert.equal(requests, 5);
});

test("a token callback that never answers is reported", async () => {
  await expectEvent(silent, "connection", /does not answer/);
});
