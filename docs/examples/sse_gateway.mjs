// A gateway for Server-Sent Events on `switchboard directory`. Open /?token=TOKEN in a browser.
//
// node sse_gateway.mjs SECRET_FILE PORT [--back-end SECRET_FILE PORT] FLAGS_OF_THE_DIRECTORY…
//
// A browser confirms events only as it reconnects, by `Last-Event-ID`. So each response ends soon
// after its first event. The next request may reach any worker.
import { createServer } from "node:http";
import { checkToken, connect, serve } from "./pipe_directory.mjs";

/** The default of `--window`. The child writes no further message without an acknowledgement. */
const WINDOW = 64;
const CONFIRMATION_DELAY_MS = 3_000;
/** An idle response ends too. Otherwise a closed laptop would stay online. */
const RESPONSE_MS_MAX = 45_000;
const RETRY_MS = 100;
const RETRY_AFTER_FAILURE_MS = 2_000;

const PAGE = `<!doctype html><meta charset="utf-8"><title>Events</title><ul id="log"></ul><script>
const events = new EventSource("/events" + location.search);
events.onmessage = (event) => {
  log.appendChild(document.createElement("li")).textContent = JSON.parse(event.data).text;
};
events.addEventListener("closed", () => events.close());
</script>`;

/**
 * @param {Record<string, any>} login
 * @param {import("node:http").ServerResponse} response
 */
function streamEvents(login, response) {
  response.writeHead(200, {
    "Content-Type": "text/event-stream",
    "Cache-Control": "no-store",
    "X-Accel-Buffering": "no", // Otherwise nginx holds the events back.
  });
  // Without an empty line, which some clients take for an event that clears their last id.
  response.write(`retry: ${RETRY_MS}\n`);
  let timer = setTimeout(end, RESPONSE_MS_MAX);
  let events = 0;
  const connection = connect(login, (line) => {
    if (line.type === "message") sendEvent(line);
    else if (["unavailable", "released"].includes(line.code))
      end(`retry: ${RETRY_AFTER_FAILURE_MS}\n`);
    else if (["ended", "error"].includes(line.type))
      end(`event: closed\ndata: ${line.code ?? "invalid"}\n\n`);
  });
  response.on("close", end);

  function sendEvent(/** @type {Record<string, any>} */ { seq, id, from, text }) {
    response.write(`id: ${seq}\ndata: ${JSON.stringify({ id, from, text })}\n\n`);
    events += 1;
    if (events === 1) {
      clearTimeout(timer);
      timer = setTimeout(end, CONFIRMATION_DELAY_MS);
    }
    if (events === WINDOW) end();
  }

  function end(lastLines = "") {
    clearTimeout(timer);
    connection.close();
    if (!response.writableEnded) response.end(lastLines);
  }
}

const server = createServer((request, response) => {
  const [path, query] = (request.url ?? "").split("?");
  if (path === "/") return response.writeHead(200, { "Content-Type": "text/html" }).end(PAGE);
  if (path !== "/events") return response.writeHead(404).end();
  let login;
  try {
    // A query can end up in logs. In your application, take the token from a cookie.
    login = checkToken(new URLSearchParams(query).get("token") ?? "");
  } catch {
    return response.writeHead(401).end(); // The browser does not try again.
  }
  const lastSeq = String(request.headers["last-event-id"]).match(/^\d{1,19}$/)?.[0];
  streamEvents({ ...login, ack_up_to: lastSeq }, response);
});
await serve(server);
