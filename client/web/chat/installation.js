/** The copy of the page for use without a network, and the installation as an app. */
import { find, showingErrors } from "./page.js";

/** The first messages get the network and the processor before the copy does. */
const COPY_DELAY_MS = 2_000;

/** @param {object} config It changes with any file of the page. */
export async function keepPageOffline(config) {
  // Browsers have service workers only with HTTPS and on localhost.
  if (!navigator.serviceWorker) return;
  await new Promise((resolve) => setTimeout(resolve, COPY_DELAY_MS));
  const cache = await caches.open("switchboard page");
  const copied = await (await cache.match("config.json"))?.json();
  if (JSON.stringify(copied) !== JSON.stringify(config)) {
    const linked = Array.from(document.querySelectorAll("link"), ({ href }) => href);
    // This stores all files or none, so the copy never mixes releases.
    await cache.addAll(
      ["./", "chat.js", "config.json", ...linked].map(
        (url) => new Request(url, { cache: "no-store" }),
      ),
    );
  }
  await navigator.serviceWorker.register("offline_worker.js");
}

addEventListener("beforeinstallprompt", (event) => {
  const button = find("install");
  button.hidden = false;
  button.onclick = showingErrors(() => {
    button.hidden = true;
    return /** @type {Event & {prompt(): Promise<unknown>}} */ (event).prompt();
  });
});
