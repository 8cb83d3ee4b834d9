/** Takes the screenshots of the web chat for docs/pictures. They need the fonts Inter and Noto Color Emoji. */
import { Messenger } from "switchboard-client";
import { Chat, launchBrowser, PHONE } from "./browser.mjs";
import { newDirectory, Server } from "./server.mjs";

const OTHERS = {
  "Noor Haddad": "شكراً، أراك غداً",
  Dad: "The train arrives at half past six",
  "Kenji Mori": "Thanks, that has fixed it!",
  "Mia Lind": "Do we need a second tent?",
};
const SCREENS = { desktop: { width: 1180, height: 780 }, phone: PHONE };

const [server, browser] = await Promise.all([new Server().start(), launchBrowser()]);
try {
  const context = await browser.newContext({ viewport: SCREENS.desktop, locale: "en-GB" });
  const alice = await Chat.open(context, `${server.url}?as=Alice&to=Bob Okafor`);
  const bob = await Chat.open(context, `${server.url}?as=Bob Okafor&to=Alice`);
  const { page } = alice;
  const { gateways } = server;
  for (const [user, text] of Object.entries(OTHERS)) {
    const device = await Messenger.open({ user, gateways, directory: newDirectory() });
    await device.send("Alice", text);
    await page.getByText(text).waitFor();
    await device.close();
  }
  await page.getByRole("button", { name: /^Noor/ }).click();
  await alice.expect([OTHERS["Noor Haddad"]]);
  await alice.switchTo("Bob Okafor");

  const say = async (chat, text) => {
    await chat.write(text);
    await chat.items.filter({ hasText: text }).getByText("read", { exact: true }).waitFor();
  };
  await say(alice, "Are you coming to the lake on Saturday?");
  await say(bob, "Yes! This is where we camp");
  await say(bob, "The route: https://example.org/lake");
  await alice.choose(1, "Reply");
  await say(alice, "Beautiful. Nine at the station?");
  await say(bob, "See you there");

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
  await alice.press("Show conversations");
  await page.getByRole("searchbox").waitFor();
  await save("phone-list");
} finally {
  await Promise.all([browser.close(), server.kill()]);
}
