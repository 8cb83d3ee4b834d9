/** Takes the screenshots of the web chat for docs/pictures. */
import { Chat, launchBrowser } from "./browser.mjs";
import { Server } from "./server.mjs";

const TEXTS = [
  "Are you coming to the lake on Saturday?",
  "Yes, with Mia. We bring the tent.",
  "Great! Then I book two bikes.",
  "Perfect. Meet at nine at the station?",
  "See you there",
];

const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
try {
  const context = await browser.newContext({
    viewport: { width: 360, height: 600 },
    locale: "en-GB",
  });
  const alice = await Chat.open(context, `${server.url}?as=alice&to=bob`);
  const bob = await Chat.open(context, `${server.url}?as=bob&to=alice`);
  const save = (name) =>
    alice.page.screenshot({ path: `${process.env.CHECKOUT}/docs/pictures/web-chat-${name}.png` });
  for (const [at, text] of TEXTS.entries()) {
    await [alice, bob][at % 2].write(text);
    for (const chat of [alice, bob]) await chat.expect(TEXTS.slice(0, at + 1), "read");
  }
  for (const colorScheme of ["dark", "light"]) {
    await alice.page.emulateMedia({ colorScheme });
    await bob.page.getByRole("textbox", { name: "Message" }).press("a");
    await alice.page.getByText("bob is typing").waitFor();
    await save(colorScheme);
  }
  await alice.press("Safety number");
  await alice.scanQrCode();
  await save("safety");
} finally {
  await Promise.all([browser.close(), server.kill()]);
}
