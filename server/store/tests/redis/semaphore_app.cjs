// Answers `ok` if redis-semaphore and redis-sessions do what they should.
const assert = require("node:assert/strict");
const { createServer } = require("node:http");
const IoRedis = require("ioredis");
const { Mutex, Semaphore } = require("redis-semaphore");
const { default: RedisSessions } = require("redis-sessions");

const LOCK = { lockTimeout: 120_000, acquireAttemptsLimit: 1, refreshInterval: 0 };
const redis = new IoRedis(process.env.REDIS_URL);
const sessions = new RedisSessions({ options: { url: process.env.REDIS_URL }, wipe: 0 });

async function expectHolders(locks, expected) {
  const acquired = await Promise.all(locks.map((lock) => lock.tryAcquire()));
  assert.equal(acquired.filter(Boolean).length, expected);
  await Promise.all(locks.map((lock) => lock.release()));
}

async function checkSessions() {
  const user = { app: "shop", id: "alice" };
  const create = () => sessions.create({ ...user, ip: "192.0.2.1", d: { items: 1 } });
  const [{ token }] = await Promise.all([create(), create()]);
  await sessions.set({ app: user.app, token, d: { items: 2 } });
  assert.deepEqual((await sessions.get({ app: user.app, token })).d, { items: 2 });
  const recent = { app: user.app, deltaTime: 600 };
  assert.deepEqual(await sessions.activity(recent), { activity: 1 });
  assert.equal((await sessions.soapp(recent)).sessions.length, 2);
  assert.deepEqual(await sessions.killsoid(user), { kill: 2 });
  assert.equal(await sessions.get({ app: user.app, token }), null);
}

async function check() {
  const several = (create) => Array.from({ length: 6 }, create);
  await expectHolders(
    several(() => new Semaphore(redis, "printers", 3, LOCK)),
    3,
  );
  await expectHolders(
    several(() => new Mutex(redis, "invoice", LOCK)),
    1,
  );
  await checkSessions();
  return "ok";
}

const server = createServer(async (_, response) => {
  response.end(await check().catch((error) => error.stack));
});
server.listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));
