// What the gateways in Node.js share: the child process, the check of a login, and the route of the
// back end. Arguments: SECRET_FILE PORT [--back-end SECRET_FILE PORT] FLAGS_OF_THE_DIRECTORY…
import { spawn } from "node:child_process";
import { createHash, randomBytes, timingSafeEqual } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { hostname } from "node:os";
import { createInterface } from "node:readline";
import { json } from "node:stream/consumers";
import jwt from "jsonwebtoken";

/** @typedef {Record<string, any>} Line */
/** @typedef {import("node:http").IncomingMessage} Request */

const HOST = "127.0.0.1";
export const FRAME_BYTES_MAX = 2 ** 19;
const SYSTEM_USER = "switchboard:system";

const [secretFile, port, ...flags] = process.argv.slice(2);
const backEnd = flags.includes("--back-end") && flags.splice(flags.indexOf("--back-end"), 3);
// With the name of its predecessor, a new process would end that one's connections.
if (!flags.some((flag) => /^--name(=|$)/.test(flag))) {
  flags.push("--name", `${hostname().slice(0, 40)}-${randomBytes(4).toString("hex")}`);
}
const loginSecret = readSecret(secretFile);

const child = spawn("switchboard", ["directory", ...flags], { stdio: ["pipe", "pipe", "inherit"] });
child.on("close", () => process.exit(1)); // This closes all devices.
/** @type {Map<number, (line: Line) => void>} */
const listeners = new Map();
let lastNumber = 0;

const lines = createInterface({ input: child.stdout });
lines.on("line", (text) => {
  const line = JSON.parse(text);
  listeners.get(line.connection ?? line.request)?.(line);
});
await once(lines, "line"); // The first line is `ready`.

function readSecret(/** @type {string} */ path) {
  const secret = readFileSync(path, "utf8").trim();
  if (!secret) throw new Error(`${path} is empty`);
  return secret;
}

/** Returns false if the child is busy. `done` is called once it has taken the line. */
function write(/** @type {Line} */ line, done = () => {}) {
  return child.stdin.write(`${JSON.stringify(line)}\n`, done);
}

/** Returns the fields of a `connect`. The store checks how old the login is. */
export function checkToken(/** @type {string} */ token) {
  const claims = jwt.verify(token, loginSecret, { algorithms: ["HS256"] });
  const { sub, device, iat, exp, aud } = claims;
  if (exp === undefined || aud)
    throw new Error("the token lacks `exp`, or is for another audience");
  if (!(typeof sub === "string" || Number.isSafeInteger(sub)) || typeof iat !== "number") {
    throw new Error("the token has an invalid `sub` or `iat`");
  }
  // All tabs of a browser have the same token. An app's token names its device.
  const shared = device === undefined || device === null;
  return { user: sub, device, shared, issued_at_ms: iat * 1000 };
}

/** `listener` gets the lines of the new connection, until it is closed. */
export function connect(/** @type {Line} */ login, /** @type {(line: Line) => void} */ listener) {
  const connection = ++lastNumber;
  listeners.set(connection, listener);
  write({ type: "connect", connection, ...login });
  return {
    write: (/** @type {Line} */ line, done = () => {}) => write({ ...line, connection }, done),
    close() {
      if (listeners.delete(connection)) write({ type: "close", connection });
    },
  };
}

/** @returns {Promise<Line>} */
function call(/** @type {Line} */ line) {
  const request = ++lastNumber;
  write({ ...line, request });
  const answer = new Promise((resolve) => listeners.set(request, resolve));
  return answer.finally(() => listeners.delete(request));
}

/** @returns {Promise<[number, Line]>} the status and the body of the answer */
async function sendForBackEnd(/** @type {Request} */ request, /** @type {string} */ secret) {
  const hash = (text = "") => createHash("sha256").update(text).digest();
  if (!timingSafeEqual(hash(request.headers.authorization), hash(`Bearer ${secret}`))) {
    return [401, { reason: "wrong secret" }];
  }
  if (request.method !== "POST" || request.url !== "/send")
    return [404, { reason: "use POST /send" }];
  const isSmall = Number(request.headers["content-length"]) <= FRAME_BYTES_MAX;
  const body = /** @type {Line} */ (isSmall && (await json(request).catch(() => null)));
  if (!body) return [400, { reason: "the body must be a JSON object of up to 512 KiB" }];
  const { id, to, text } = body;
  const answer = await call({ type: "send", from: SYSTEM_USER, id, to, text });
  if (answer.type === "sent") return [200, answer];
  return [answer.type === "failed" ? 503 : 400, answer];
}

/**
 * Answers `/` with a file of this folder.
 * @param {string} file
 * @param {Request} request
 * @param {import("node:http").ServerResponse} response
 */
export async function sendPage(file, request, response) {
  const isRoot = request.url?.split("?")[0] === "/";
  const page = isRoot && (await readFile(new URL(file, import.meta.url)).catch(() => null));
  if (page) response.writeHead(200, { "Content-Type": "text/html" }).end(page);
  else response.writeHead(404).end();
}

async function listen(/** @type {import("node:http").Server} */ server, port = "0") {
  await once(server.listen(Number(port), HOST), "listening");
  return `${HOST}:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`;
}

/** Opens the port of the devices, and that of the back end. */
export async function serve(/** @type {import("node:http").Server} */ devices, scheme = "http") {
  console.log(`listening ${scheme}://${await listen(devices, port)}`);
  if (!backEnd) return;
  const [, backEndSecretFile, backEndPort] = backEnd;
  const secret = readSecret(backEndSecretFile);
  const route = createServer(async (request, response) => {
    const [status, answer] = await sendForBackEnd(request, secret);
    response.writeHead(status, { "Content-Type": "application/json" }).end(JSON.stringify(answer));
  });
  console.log(`back end http://${await listen(route, backEndPort)}/send`);
}
