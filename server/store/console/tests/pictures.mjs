/** Takes the screenshots of the console for docs/pictures. */
import { setTimeout as sleep } from "node:timers/promises";
import { Console, launchBrowser, node, startTraffic, switchboard } from "./console.mjs";

const DESKTOP = { viewport: { width: 1100, height: 800 } };
const PHONE = { viewport: { width: 360, height: 740 }, hasTouch: true, colorScheme: "dark" };
const CHARTS_FILL_MS = 25_000;

const save = ({ page }, name) =>
  page.screenshot({ path: `${process.env.CHECKOUT}/docs/pictures/console-${name}.png` });

startTraffic(50, 20, 120);
await sleep(CHARTS_FILL_MS);
const browser = await launchBrowser();
try {
  const desktop = await Console.open(browser, node(1).url, DESKTOP);
  await switchboard("node", "add", "4", node(4).address, "--zone", "rack-3");
  await desktop.carryOut(desktop.get("button", "Show the plan"));
  await desktop.page
    .getByText(/changing voters|handing over|removing the old/)
    .first()
    .waitFor();
  await save(desktop, "rebalance");
  await desktop.get("region", "Moves").waitFor({ state: "hidden" });
  await desktop.page.close();

  const phone = await Console.open(browser, node(1).url, PHONE);
  const dark = await Console.open(browser, node(1).url, { ...DESKTOP, colorScheme: "dark" });
  await dark.waitForHeading("All is well");
  // An election is over in about a second, so the node dies just before the next refresh.
  await dark.page.waitForResponse(/overview/);
  await sleep(900);
  node(2).signal("SIGKILL");
  await dark.waitForHeading("Node 2 does not answer");
  await save(dark, "failover");
  await phone.waitForHeading("The cluster needs attention");
  await save(phone, "phone");
} finally {
  await browser.close();
}
