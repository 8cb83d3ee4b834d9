// A gateway for Server-Sent Events on `switchboard directory`. Open /?token=TOKEN in a browser.
//
// node sse_gateway.mjs SECRET_FILE PORT [--back-end SECRET_FILE PORT] FLAGS_OF_THE_DIRECTORY…
//
// A browser confirms events only as it reconnects, by `Last-Event-ID`. So each response ends soon
// after its first event. The next request may reach any worker, and resumes the tab in that id.
import { createServer } from "node:http";
import { checkToken, connect, sendPage, serve } from "./pipe_directory.mjs";

/** The default of `--window`. The child writes no further message without an acknowledgement. */
const WINDOW = 64;
const CONFIRMATION_DELAY_MS = 3_000;
/** An idle response ends too. Otherwise a closed laptop would stay online. */
const RESPONSE_MS_MAX = 45_000;
/** The connection outlives its response, so that the user is online until the next request. */
const HOLD_MS = 5_000;
const RETRY_MS = 100;
const RETRY_AFTER_FAILURE_MS = 1_000;
/** After any other code, a new request would fail too, or would end another tab. */
const CODES_TO_RETRY = ["unavailable", "released", "closed"];

/**
 * @param {Record<string, any>} login
 * @param {string} lastEventId `TAB:SEQ`, or empty on the first request
 * @param {import("node:http").ServerResponse} response
 */
function streamEvents(login, lastEventId, response) {
  const [, lastTab, lastSeq] = lastEventId.match(/^(\d{1,5}):(\d{1,19})$/) ?? [];
  const resume = login.shared && lastTab ? Number(lastTab) : undefined;
  response.writeHead(200, {
    "Content-Type": "text/event-stream",
    "Cache-Control": "no-store",
    "X-Accel-Buffering": "no", // Otherwise nginx holds the events back.
  });
  // Without an empty line, which some clients take for an event that clears their last id.
  response.write(`retry: ${RETRY_AFTER_FAILURE_MS}\n`);
  let timer = setTimeout(askForConfirmation, RESPONSE_MS_MAX);
  let tab = 0;
  let shownSeq = 0n;
  let hasGap = false;
  let events = 0;
  const connection = connect({ ...login, resume, ack_up_to: lastSeq }, (line) => {
    if (response.writableEnded) return;
    if (line.type === "connected") sendOpening(line);
    else if (line.type === "message") sendEvent(line);
    else if (CODES_TO_RETRY.includes(line.code)) response.end();
    else if (["ended", "error"].includes(line.type))
      response.end(`event: closed\ndata: ${line.code ?? "invalid"}\n\n`);
  });
  response.on("close", () => {
    clearTimeout(timer);
    // A cluster that cannot resume tabs yet would collect one held tab for each request.
    setTimeout(connection.close, hasGap ? 0 : HOLD_MS);
  });

  /** Tells the browser its tab before any message, so that a quiet page can resume too. */
  function sendOpening(/** @type {Record<string, any>} */ { device, resumed }) {
    tab = device ?? 0;
    hasGap = login.shared && lastEventId !== "" && !resumed;
    if (resumed) shownSeq = BigInt(lastSeq);
    response.write(`id: ${tab}:${shownSeq}\nevent: ${hasGap ? "gap" : "ready"}\ndata: ${tab}\n\n`);
  }

  function sendEvent(/** @type {Record<string, any>} */ { seq, id, from, text }) {
    // If the message of `ack_up_to` has expired, those before it come again.
    if (BigInt(seq) <= shownSeq) return connection.write({ type: "ack", seq });
    response.write(`id: ${tab}:${seq}\ndata: ${JSON.stringify({ id, from, text })}\n\n`);
    events += 1;
    if (events === 1) {
      clearTimeout(timer);
      timer = setTimeout(askForConfirmation, CONFIRMATION_DELAY_MS);
    }
    if (events === WINDOW) askForConfirmation();
  }

  function askForConfirmation() {
    if (!response.writableEnded) response.end(`retry: ${RETRY_MS}\n`);
  }
}

const server = createServer((request, response) => {
  const [path, search] = (request.url ?? "").split("?");
  if (path !== "/events") return sendPage("sse_page.html", request, response);
  const query = new URLSearchParams(search);
  let login;
  try {
    // A query can end up in logs. In your application, take the token from a cookie.
    login = checkToken(query.get("token") ?? "");
  } catch {
    return response.writeHead(401).end();
  }
  // An `EventSource` hides the status of a refusal, so the page asks for it.
  if (request.method === "HEAD") return response.writeHead(204).end();
  // A new `EventSource` has no `Last-Event-ID`, so the page passes it in the query.
  const lastEventId = request.headers["last-event-id"] ?? query.get("last") ?? "";
  streamEvents(login, String(lastEventId), response);
});
await serve(server);
