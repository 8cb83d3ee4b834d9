// The application of visitors.py, with express-session and connect-redis. Redlock, on ioredis,
// lets one request of a session run at a time.
const assert = require("node:assert/strict");
const { RedisStore } = require("connect-redis");
const express = require("express");
const session = require("express-session");
const IoRedis = require("ioredis");
const { createClient } = require("redis");
const { default: Redlock } = require("redlock");

// Longer than a visitor waits, so that a lock that is not freed fails the run.
const LOCK_MS = 120_000;

// As docs/redis.md asks: a node may hold a command for 10 s.
const client = createClient({ url: process.env.REDIS_URL, commandOptions: { timeout: 15_000 } });
const store = new RedisStore({ client });
const redlock = new Redlock([new IoRedis(process.env.REDIS_URL)], {
  retryCount: -1,
  retryDelay: 20,
  retryJitter: 10,
});
const app = express();

async function checkSeveralResources() {
  const seats = [1, 2, 3].map((number) => `${process.env.HASH_TAG}seat:${number}`);
  const pairs = [seats.slice(0, 2), seats.slice(1)];
  const attempts = await Promise.allSettled(
    pairs.map((pair) => redlock.acquire(pair, LOCK_MS, { retryCount: 0 })),
  );
  const winners = attempts.filter(({ status }) => status === "fulfilled");
  assert.equal(winners.length, 1, "exactly one of two overlapping locks must be granted");
  assert.equal(await client.exists(seats), 2);
  const lock = await winners[0].value.extend(10 * LOCK_MS);
  for (const seat of lock.resources) {
    assert.ok((await client.pTTL(seat)) > LOCK_MS);
  }
  await lock.release();
  assert.equal(await client.exists(seats), 0);
}

app.get("/check", async (_, response) => {
  const staff = new RedisStore({ client, prefix: "staff:" });
  const ids = ["a", "b", "c", "d", "e"];
  await Promise.all(ids.map((id) => staff.set(id, { cookie: {}, user: id })));
  assert.deepEqual((await staff.all()).map(({ user }) => user).sort(), ids);
  await staff.clear();
  assert.equal(await staff.length(), 0);

  const lock = await redlock.acquire(["report"], LOCK_MS);
  await assert.rejects(redlock.acquire(["report"], LOCK_MS, { retryCount: 0 }));
  const extended = await lock.extend(10 * LOCK_MS);
  assert.ok((await client.pTTL("report")) > LOCK_MS);
  await extended.release();
  await checkSeveralResources();
  response.send("ok");
});

app.use("/add", async (request, response, next) => {
  const lock = await redlock.acquire([`lock:${request.headers.cookie}`], LOCK_MS);
  response.on("close", () => lock.release());
  next();
});
app.use(session({ store, secret: "for tests", resave: false, saveUninitialized: false }));
app.get("/login/:user", (request, _, next) => {
  const { user } = request.params;
  request.session.regenerate((error) => {
    Object.assign(request.session, { user, count: 0 });
    next(error);
  });
});
app.get("/add", (request, _, next) => {
  request.session.count += 1;
  next();
});
app.get("/logout", (request, _, next) => request.session.destroy(next));
app.use(({ session }, response) => {
  response.send(session?.user ? `${session.user} ${session.count}` : "anonymous");
});
// A failed save or touch comes after the response has begun, so no visitor would see it.
app.use((error, _request, _response, _next) => {
  console.error(error);
  process.exit(1);
});

client.connect().then(() => {
  const server = app.listen(0, "127.0.0.1", () => {
    console.log(`http://127.0.0.1:${server.address().port}`);
  });
});
