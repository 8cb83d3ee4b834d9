"""Tabs in Chromium, on three nodes and two workers."""

# mypy: disable-error-code="import-not-found"
import asyncio
import json
import os
import random
import shutil
import subprocess
import threading
import urllib.parse
from dataclasses import dataclass, field
from typing import Any

import websockets

from .site import Site, Worker, mint_token, request, wait_for

USERS = ["ann", "bob", "carol"]
ROUNDS = 12
MESSAGES_PER_ROUND = 10

# On a second socket, the page gets commands, and reports a message before it acknowledges it.
PAGE = """<ul id="log"></ul><script>
const { token, user, workers, observer } = JSON.parse(decodeURIComponent(location.hash.slice(1)));
const reports = new WebSocket(observer);
const report = (fields) => reports.send(JSON.stringify({ user, ...fields }));
reports.onmessage = ({ data }) => (data === "reload" ? location.reload() : window.close());
reports.onopen = () => connect(0);
function connect(attempt) {
  const socket = new WebSocket(workers[attempt % workers.length]);
  socket.onopen = () => socket.send(JSON.stringify({ token }));
  socket.onclose = () => setTimeout(connect, 100, attempt + 1);
  socket.onmessage = ({ data }) => {
    const { ready, seq, text } = JSON.parse(data);
    if (ready) report({ ready });
    if (!seq) return;
    log.appendChild(document.createElement("li")).textContent = text;
    report({ text: log.lastChild.textContent });
    socket.send(JSON.stringify({ ack: seq }));
  };
}
</script>"""


@dataclass
class PageLoad:
    """What a page has shown between its load and its end."""

    socket: Any
    user: str = ""
    is_open: bool = True
    # The numbers of the messages, for each of its connections.
    connections: list[list[int]] = field(default_factory=list)


def start_chromium(site: Site, profile: str) -> str:
    """Returns the address of its DevTools."""
    flags = [
        f"--user-data-dir={site.work / profile}",
        "--headless",
        "--disable-gpu",
        "--no-first-run",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
        "--disable-background-timer-throttling",
        "--no-proxy-server",
        "--remote-debugging-port=0",
    ]
    flags += ["--no-sandbox"] if os.geteuid() == 0 else []
    command = [shutil.which("chromium") or "chromium", *flags]
    process = subprocess.Popen(command, stderr=subprocess.PIPE, text=True, errors="replace")
    site.cleanup.callback(process.wait)
    site.cleanup.callback(process.terminate)
    assert process.stderr
    listening = next(line for line in process.stderr if "DevTools listening" in line)
    # A full pipe would stop the browser at its next warning.
    threading.Thread(target=process.stderr.read, daemon=True).start()
    return str(urllib.parse.urlparse(listening.split()[-1]).netloc)


def open_page(chromium: str, url: str) -> str:
    """Returns the URL of the new tab's DevTools."""
    with request(f"http://{chromium}/json/new?{urllib.parse.quote(url)}", method="PUT") as answer:
        return str(json.load(answer)["webSocketDebuggerUrl"])


class Browser:
    def __init__(self, site: Site) -> None:
        self.page = site.work / "page.html"
        self.page.write_text(PAGE)
        self.loads: list[PageLoad] = []
        self.address = start_chromium(site, "profile")

    async def observe(self, socket: Any) -> None:
        load = PageLoad(socket)
        try:
            async for text in socket:
                report = json.loads(text)
                if not load.user:
                    load.user = report["user"]
                    self.loads.append(load)
                if "ready" in report:
                    load.connections.append([])
                else:
                    load.connections[-1].append(int(report["text"]))
        except websockets.ConnectionClosed:
            pass
        load.is_open = False

    async def open_tab(self, user: str, workers: list[Worker], observer: str) -> PageLoad:
        urls = [worker.url for worker in workers]
        settings = {"token": mint_token(user), "user": user, "workers": urls, "observer": observer}
        url = f"{self.page.as_uri()}#{urllib.parse.quote(json.dumps(settings))}"
        count = len(self.loads)
        open_page(self.address, url)
        await wait_for("the tab is connected", lambda: len(self.loads) > count)
        return self.loads[-1]

    async def reload(self, load: PageLoad) -> PageLoad:
        count = len(self.loads)
        await load.socket.send("reload")
        await wait_for("the tab is connected again", lambda: len(self.loads) > count)
        return self.loads[-1]


async def inject_fault(site: Site, round: int, victim: Worker) -> None:
    if round == 3:
        await asyncio.to_thread(site.operate, "shard split --to 2")
    elif round == 6:
        victim.process.kill()
    elif round == 9:
        await site.kill_leader()


async def send_round(worker: Worker, round: int) -> None:
    for number in range(round * MESSAGES_PER_ROUND, (round + 1) * MESSAGES_PER_ROUND):
        await asyncio.gather(*(worker.notify(user, str(number)) for user in USERS))
        await asyncio.sleep(0.05)


async def check_tabs(site: Site) -> None:
    survivor, victim = map(site.start_worker, ["pipe_gateway.py", "pipe_gateway.mjs"])
    browser = Browser(site)
    server = await websockets.serve(browser.observe, "127.0.0.1", 0)
    observer = f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    choices = random.Random(1)

    async def open_tab(user: str) -> PageLoad:
        return await browser.open_tab(user, choices.sample([survivor, victim], 2), observer)

    async def change_tabs() -> None:
        for user in USERS:
            reloaded, closed = choices.sample(changing[user], 2)
            await closed.socket.send("close")
            await wait_for("the tab is closed", lambda: not closed.is_open)  # noqa: B023
            changing[user] = [await browser.reload(reloaded), await open_tab(user)]

    # The last user has no tab that stays, so only tabs that come and go show those messages.
    staying = [await browser.open_tab(user, [survivor], observer) for user in USERS[:-1]]
    changing = {user: [await open_tab(user), await open_tab(user)] for user in USERS}
    await browser.open_tab(USERS[-1], [victim], observer)
    for round in range(ROUNDS):
        fault = inject_fault(site, round, victim)
        await asyncio.gather(send_round(survivor, round), change_tabs(), fault)

    expected = list(range(ROUNDS * MESSAGES_PER_ROUND))

    def list_connections(user: str) -> list[list[int]]:
        return [shown for load in browser.loads if load.user == user for shown in load.connections]

    def has_shown_all(user: str) -> bool:
        return {number for shown in list_connections(user) for number in shown} == set(expected)

    await wait_for("each message is shown", lambda: all(map(has_shown_all, USERS)))
    await wait_for(
        "the tabs that stay show all", lambda: all(it.connections == [expected] for it in staying)
    )
    connections = [shown for user in USERS for shown in list_connections(user)]
    for shown in filter(None, connections):
        assert shown == list(range(shown[0], shown[-1] + 1)), f"a gap or a wrong order: {shown}"
    print(
        f"browser: {len(browser.loads)} page loads with {len(connections)} connections have shown "
        f"all {len(USERS) * len(expected)} messages in order, and so has each tab that stayed"
    )
