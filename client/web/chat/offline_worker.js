/** Serves the stored copy of the page if the server does not answer. */

const worker = /** @type {ServiceWorkerGlobalScope} */ (/** @type {unknown} */ (self));
const PAGE_TIMEOUT_MS = 4_000;
/** Tabs that got the page from the copy get all its files from there. @type {Set<string>} */
const offlineTabs = new Set();

/** @param {FetchEvent} event */
async function respond({ request, clientId, resultingClientId }) {
  const findCopy = () =>
    caches.match(request.url.split(/[?#]/)[0], { cacheName: "switchboard page" });
  const isPage = request.mode === "navigate";
  if (!isPage && offlineTabs.has(clientId)) return (await findCopy()) ?? fetch(request);

  const fetching = fetch(request).catch(() => undefined);
  /** @type {Promise<undefined>} */
  const timeout = new Promise((resolve) => isPage && setTimeout(resolve, PAGE_TIMEOUT_MS));
  const response = await Promise.race([fetching, timeout]);
  if (response && response.status < 500) return response;
  const copy = await findCopy();
  if (copy && isPage) offlineTabs.add(resultingClientId);
  return copy ?? (await fetching) ?? Response.error();
}

worker.addEventListener("install", () => worker.skipWaiting());
worker.addEventListener("fetch", (event) => {
  // The requests that renew the copy must not be answered from it.
  if (event.request.method === "GET" && event.request.cache !== "no-store")
    event.respondWith(respond(event));
});
