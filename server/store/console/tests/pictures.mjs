/** Takes the screenshots of the console for docs/pictures. */
import { setTimeout as sleep } from "node:timers/promises";
import {
  Console,
  createSignInFragment,
  fillStore,
  launchBrowser,
  node,
  redis,
  startTraffic,
  switchboard,
} from "./console.mjs";

const DESKTOP = { viewport: { width: 1100, height: 1000 } };
const PHONE = { viewport: { width: 360, height: 740 }, hasTouch: true, colorScheme: "dark" };
const KEYS = Number(process.env.KEYS ?? 1_000_000);
/** The charts then show nothing of the filling. */
const CHARTS_FILL_MS = 125_000;

const save = ({ page }, name, fullPage = false) =>
  page.screenshot({ fullPage, path: `${process.env.CHECKOUT}/docs/pictures/console-${name}.png` });

/** Keeps visitors of a web site coming, of whom some have no session. */
function startVisits(id) {
  const visit = () => {
    const number = String(Math.floor(Math.random() * KEYS * 1.05)).padStart(7, "0");
    return [["EXISTS", `session:${number}`], ["SET", `limit:${number}`, "1", "PX", "3000"]];
  };
  const send = () => redis(id, ...Array.from({ length: 10 + Math.random() * 10 }, visit).flat());
  // A visit may fail while a node dies.
  const timer = setInterval(() => send().catch(() => {}), 200);
  return () => clearInterval(timer);
}

await Promise.all([fillStore(1, KEYS), fillStore(5, KEYS)]);
const stopVisits = [startVisits(1), startVisits(5)];
startTraffic(50, 20, 120);
await sleep(CHARTS_FILL_MS);
const link = node(1).url + (await createSignInFragment(1));
const browser = await launchBrowser();
try {
  const single = await Console.open(browser, node(5).url + (await createSignInFragment(5)), DESKTOP);
  await single.findKeys("session:00001");
  await single.get("button", "Next page").waitFor();
  await single.checkAccessibility();
  await single.page.close();
  stopVisits[1]();

  const desktop = await Console.open(browser, link, DESKTOP);
  await switchboard("node", "add", "4", node(4).address, "--zone", "rack-3");
  await desktop.carryOut(desktop.get("button", "Show the plan"));
  await desktop.get("region", "Moves").waitFor();
  await save(desktop, "rebalance");
  await desktop.get("region", "Moves").waitFor({ state: "hidden", timeout: 0 });
  await desktop.checkAccessibility();
  await desktop.page.close();

  const phone = await Console.open(browser, link, PHONE);
  const dark = await Console.open(browser, link, { ...DESKTOP, colorScheme: "dark" });
  await dark.waitForHeading("All is well");
  // An election is over in about a second, so the node dies just before the next refresh.
  await dark.page.waitForResponse(/overview/);
  await sleep(900);
  node(2).signal("SIGKILL");
  await dark.waitForHeading("Node 2 does not answer");
  await save(dark, "failover");
  await phone.waitForHeading("The cluster needs attention");
  await save(phone, "phone");
  await dark.expect(dark.get("region", "Events"), /node 2 at \S+ does not answer/);
  await save(dark, "events", true);
} finally {
  for (const stop of stopVisits) stop();
  await browser.close();
}
