// A WebSocket gateway on `switchboard directory`. docs/pipe.md describes its frames.
// Open /?token=TOKEN in a browser.
//
// node pipe_gateway.mjs SECRET_FILE PORT [--back-end SECRET_FILE PORT] FLAGS_OF_THE_DIRECTORY…
import { createServer } from "node:http";
import { WebSocketServer } from "ws";
import { checkToken, connect, FRAME_BYTES_MAX, sendPage, serve } from "./pipe_directory.mjs";

const LOGIN_TIMEOUT_MS = 10_000;
const PING_INTERVAL_MS = 20_000;
const UNREAD_BYTES_MAX = 2 ** 25;

function serveDevice(/** @type {any} */ socket) {
  /** @type {ReturnType<typeof connect> | undefined} */
  let connection;
  const loginTimer = setTimeout(() => socket.terminate(), LOGIN_TIMEOUT_MS);
  socket.on("error", () => socket.terminate());
  socket.on("close", () => connection?.close());
  socket.on("message", (/** @type {Buffer} */ frame) => {
    try {
      const { token, resume, ack, id, to, text } = JSON.parse(frame.toString());
      if (!connection) {
        connection = connect({ ...checkToken(token), resume }, (line) => tellDevice(socket, line));
        return clearTimeout(loginTimer);
      }
      const line = ack === undefined ? { type: "send", id, to, text } : { type: "ack", seq: ack };
      if (!connection.write(line, () => socket.resume())) socket.pause();
    } catch (error) {
      tellDevice(socket, { type: "error", reason: String(error) });
    }
  });
}

function tellDevice(/** @type {any} */ socket, /** @type {any} */ line) {
  const { device: tab, resumed, seq, id, from, text, reason, code = "invalid" } = line;
  const type = line.type === "error" && "id" in line ? "refused" : line.type;
  if (socket.bufferedAmount > UNREAD_BYTES_MAX) return socket.terminate();
  if (type === "connected") socket.send(JSON.stringify({ ready: true, tab, resumed }));
  if (type === "message") socket.send(JSON.stringify({ seq, id, from, text }));
  if (type === "sent") socket.send(JSON.stringify({ sent: id }));
  if (type === "refused") socket.send(JSON.stringify({ refused: id, reason }));
  if (type === "ended" || type === "error") {
    socket.send(JSON.stringify({ closed: reason, code }));
    socket.close();
  }
}

/** Without pings, a closed laptop would stay online. */
function closeWhenSilent(/** @type {any} */ socket) {
  let hasAnswered = true;
  const timer = setInterval(() => {
    if (!hasAnswered) return socket.terminate();
    hasAnswered = false;
    socket.ping();
  }, PING_INTERVAL_MS);
  socket.on("pong", () => {
    hasAnswered = true;
  });
  socket.on("close", () => clearInterval(timer));
}

const server = createServer((...exchange) => sendPage("websocket_page.html", ...exchange));
const sockets = new WebSocketServer({ server, maxPayload: FRAME_BYTES_MAX });
sockets.on("connection", serveDevice);
sockets.on("connection", closeWhenSilent);
await serve(server, "ws");
