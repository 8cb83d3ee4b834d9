// Measures servers of limited_app.cjs:  limited_visitors.cjs SECONDS URL…
const assert = require("node:assert/strict");
const autocannon = require("autocannon");

const VISITORS_PER_SERVER = 64;
const WARM_UP_S = 5;
const TIMEOUT_S = 60;

const urls = process.argv.slice(3);

async function logIn(url) {
  const response = await fetch(`${url}/login`);
  assert.equal(await response.text(), "welcome");
  return response.headers.get("set-cookie").split(";")[0];
}

async function visit(cookies, duration) {
  const unusedCookies = [...cookies];
  const result = await autocannon({
    url: urls,
    connections: cookies.length,
    duration,
    timeout: TIMEOUT_S,
    expectBody: "welcome",
    setupClient: (client) => client.setHeaders({ cookie: unusedCookies.pop() }),
  });
  for (const failure of ["timeouts", "errors", "non2xx", "mismatches"]) {
    assert.equal(result[failure], 0, `${result[failure]} ${failure}`);
  }
  return result;
}

async function main() {
  const logins = urls.flatMap((url) => Array(VISITORS_PER_SERVER).fill(url)).map(logIn);
  const cookies = await Promise.all(logins);
  await visit(cookies, WARM_UP_S);
  // These logins wait behind the requests that the warm-up has left unanswered.
  await Promise.all(urls.map(logIn));
  const { requests, duration, latency } = await visit(cookies, Number(process.argv[2]));
  assert.ok(requests.total > 0, "no request was answered: raise DURATION_S");
  const rate = Math.round(requests.total / duration);
  console.log(`${rate} requests a second, p50 ${latency.p50} ms, p99 ${latency.p99} ms`);
}

main();
