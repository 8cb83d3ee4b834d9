// A WebSocket gateway. Arguments: SECRET_FILE PORT, then the flags of `switchboard directory`.
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import jwt from "jsonwebtoken";
import { WebSocketServer } from "ws";

const [secretFile, port, ...flags] = process.argv.slice(2);
const secret = readFileSync(secretFile, "utf8").trim();
const child = spawn("switchboard", ["directory", ...flags], { stdio: ["pipe", "pipe", "inherit"] });
const sockets = new Map();
let lastConnection = 0;

function serveDevice(/** @type {any} */ socket) {
  const connection = ++lastConnection;
  const loginTimer = setTimeout(() => socket.terminate(), 10_000);
  const write = (/** @type {string} */ type, fields = {}) => {
    const line = `${JSON.stringify({ type, connection, ...fields })}\n`;
    if (!child.stdin.write(line, () => socket.resume())) socket.pause();
  };
  socket.on("error", () => socket.terminate());
  socket.on("close", () => sockets.delete(connection) && write("close"));
  socket.on("message", (/** @type {Buffer} */ frame) => {
    try {
      const { token, ack, id, to, text } = JSON.parse(frame.toString());
      if (sockets.has(connection) && ack) return write("ack", { seq: ack });
      if (sockets.has(connection)) return write("send", { id, to, text });
      const { sub, device, iat } = jwt.verify(token, secret, { algorithms: ["HS256"] });
      clearTimeout(loginTimer);
      sockets.set(connection, socket);
      write("connect", { user: sub, device, issued_at_ms: iat * 1000 });
    } catch (error) {
      tellDevice(socket, { type: "error", reason: String(error) });
    }
  });
}

function tellDevice(/** @type {any} */ socket, /** @type {any} */ line) {
  const { seq, id, from, text, reason } = line;
  const type = line.type === "error" && id ? "refused" : line.type;
  if (socket.bufferedAmount > 2 ** 25) return socket.terminate(); // The device does not read.
  if (type === "connected") socket.send(JSON.stringify({ ready: true }));
  if (type === "message") socket.send(JSON.stringify({ seq, id, from, text }));
  if (type === "sent") socket.send(JSON.stringify({ sent: id }));
  if (type === "refused") socket.send(JSON.stringify({ refused: id, reason }));
  if (type !== "ended" && type !== "error") return;
  socket.send(JSON.stringify({ closed: reason }));
  socket.close();
}

for await (const text of createInterface({ input: child.stdout })) {
  const line = JSON.parse(text);
  if (sockets.has(line.connection)) tellDevice(sockets.get(line.connection), line);
  if (line.type === "ready") {
    const server = new WebSocketServer({ host: "127.0.0.1", port, maxPayload: 2 ** 19 });
    server.on("listening", () => console.log(`listening ws://127.0.0.1:${server.address().port}`));
    server.on("connection", serveDevice);
  }
}
process.exit(1); // The directory has exited. This closes all devices.
