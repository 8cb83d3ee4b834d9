// Alice writes to Bob. Start `switchboard dev`, then: node node.mjs [GATEWAY]
import { Messenger } from "switchboard-client";

const gateways = [process.argv[2] ?? "ws://127.0.0.1:7412"];
const alice = await Messenger.open({ user: "node-alice", gateways, directory: "alice" });
const bob = await Messenger.open({ user: "node-bob", gateways, directory: "bob" });

bob.on("message", async ({ id, from, text }) => {
  console.log(`${from}: ${text}`);
  await bob.markShown(from, [id]);
});

// The message is on Alice's disk now. It is sent as soon as a gateway can be reached.
const sent = await alice.send(bob.user, "hello");

alice.on("state", async ({ id, state }) => {
  if (id !== sent || state !== "read") return;
  console.log("Bob has read it");
  await Promise.all([alice.close(), bob.close()]);
});
