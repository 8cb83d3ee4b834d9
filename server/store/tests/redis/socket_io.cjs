// Has a Socket.IO server with one socket at each of the nodes HOST:PORT…, for each of the two Redis
// adapters. Until SIGTERM, each server has to find the sockets of all.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const IoRedis = require("ioredis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");

const nodes = process.argv.slice(2);
let isStopping = false;
process.on("SIGTERM", () => {
  isStopping = true;
});

async function startServer(create, node) {
  const [publisher, subscriber] = [1, 2].map(() => new IoRedis(`redis://${node}`));
  const http = createServer().listen(0, "127.0.0.1");
  const server = new Server(http, { adapter: create(publisher, subscriber) });
  await once(http, "listening");
  await once(connect(`http://127.0.0.1:${http.address().port}`), "connect");
  // The adapter does not wait for its subscriptions.
  await subscriber.ping();
  return server;
}

async function main() {
  const adapters = [createAdapter, createShardedAdapter];
  const starts = adapters.flatMap((create) => nodes.map((node) => startServer(create, node)));
  const servers = await Promise.all(starts);
  console.log("listening");
  let rounds = 0;
  for (; !isStopping; rounds += 1) {
    for (const server of servers) {
      assert.equal((await server.fetchSockets()).length, nodes.length);
    }
    await sleep(100);
  }
  console.log(`Socket.IO found all sockets ${rounds} times`);
  process.exit();
}

main();
