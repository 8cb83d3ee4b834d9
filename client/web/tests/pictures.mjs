/** Takes the screenshots of the web chat for docs/pictures. They need the fonts Inter and Noto Color Emoji. */
import { Messenger } from "switchboard-client";
import { Chat, launchBrowser, PHONE } from "./browser.mjs";
import { newDirectory, Server } from "./server.mjs";

const OTHERS = {
  Erin: "شكراً، أراك غداً",
  Dad: "The train arrives at half past six",
  Dave: "Thanks, that has fixed it!",
  Carol: "Do we need a second tent?",
};
const SCREENS = { desktop: { width: 1180, height: 780 }, phone: PHONE };

const LAKE = `<body style="margin: 0"><svg viewBox="0 0 90 50">
  <linearGradient id="sky" x2="0" y2="1"><stop stop-color="#79b4e0"/><stop offset="1" stop-color="#fde3c0"/></linearGradient>
  <g id="land"><path fill="url(#sky)" d="M0 0h90v32H0z"/><circle cx="66" cy="15" r="5" fill="#fff6dc"/>
  <path fill="#7189a8" d="M0 22 14 11l9 7L35 7l20 18 9-5 8 4 10-9 8 6v11H0z"/>
  <path fill="#2f5d55" d="M0 24q20 0 42 8 30-1 48-7v7H0z"/></g>
  <use href="#land" transform="matrix(1 0 0 -1 0 64)"/><path fill="#2b7a9b99" d="M0 32h90v18H0z"/>
  <path fill="#23483d" d="M0 43q25-2 45 7H0z"/><path fill="#f08a3c" d="m10 46 6-8 7 8z"/></svg>`;

const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
try {
  const context = await browser.newContext({ viewport: SCREENS.desktop, locale: "en-GB" });
  const alice = await Chat.open(context, `${server.url}?as=Alice&to=Bob`);
  const bob = await Chat.open(context, `${server.url}?as=Bob&to=Alice`);
  for (const chat of [alice, bob]) await chat.press("Not now");
  const { page } = alice;
  const { gateways } = server;
  for (const [user, text] of Object.entries(OTHERS)) {
    const device = await Messenger.open({ user, gateways, directory: newDirectory() });
    await device.send("Alice", text);
    await page.getByText(text).waitFor();
    await device.close();
  }
  await page.getByRole("button", { name: /^Erin/ }).click();
  await alice.expect([OTHERS.Erin]);
  await alice.switchTo("Bob");

  const say = async (chat, text) => {
    await chat.write(text);
    await chat.items.filter({ hasText: text }).getByText("read", { exact: true }).waitFor();
  };
  await say(alice, "Are you coming to the lake on Saturday?");
  const drawing = await browser.newPage({ viewport: { width: 900, height: 500 } });
  await drawing.setContent(LAKE);
  await bob.attach({ name: "lake.png", mimeType: "image/png", buffer: await drawing.screenshot() });
  await say(bob, "Yes! This is where we camp");
  await alice.choose(1, "Reply");
  await say(alice, "Beautiful. Nine at the station?");
  await alice.attach({
    name: "Tickets.pdf",
    mimeType: "application/pdf",
    buffer: Buffer.alloc(184_000),
  });
  await say(alice, "For both of us");
  await bob.choose(2, "👍");
  await page.getByRole("button", { name: "👍 from" }).waitFor();
  await alice.switchTo("Erin");
  await bob.write("The route: https://example.org/lake");
  await page.getByRole("button", { name: /^Bob 1 unread/ }).click();
  await bob.items.last().getByText("read", { exact: true }).waitFor();

  const save = async (name) => {
    await page.mouse.move(0, 0);
    await page.evaluate(() => document.activeElement.blur());
    await page.screenshot({ path: `${process.env.CHECKOUT}/docs/pictures/web-chat-${name}.png` });
  };
  for (const [screen, size] of Object.entries(SCREENS)) {
    await page.setViewportSize(size);
    await alice.checkAccessibility();
    for (const colorScheme of ["dark", "light"]) {
      await page.emulateMedia({ colorScheme });
      await bob.field.press("a");
      await page.getByText("is typing").waitFor();
      await save(`${screen}-${colorScheme}`);
    }
  }
  await alice.press(/^Show conversations( \d+)?$/);
  await page.getByRole("searchbox").waitFor();
  await save("phone-list");
} finally {
  await Promise.all([browser.close(), server.kill()]);
}
