"""The pages of the examples, in a near and a distant browser."""

# mypy: disable-error-code="import-not-found"
import asyncio
import json
import time
import urllib.parse
from collections.abc import Callable
from contextlib import suppress

import websockets

from .browser import open_page, start_chromium
from .site import WAIT_MAX_S, Site, Worker, mint_token, wait_for

EXAMPLES = ["sse_gateway.mjs", "pipe_gateway.mjs", "pipe_gateway.py"]
ROUND_TRIPS_S = [0.01, 0.3]
EVENTS = [f"event {number}" for number in range(600)]
BAD_GATEWAY = b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
PORTAL = b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nConnection: close\r\n\r\nAccept the terms"


class Proxy:
    """Delays the bytes between a browser and a worker. While `refusal` is set, it answers that."""

    def __init__(self, worker: Worker, round_trip_s: float) -> None:
        self.worker = worker
        self.round_trip_s = round_trip_s
        self.refusal = b""
        self.refusals = 0
        self.browsers: set[asyncio.StreamWriter] = set()

    async def listen(self) -> str:
        self.server = await asyncio.start_server(self.serve, "127.0.0.1", 0)
        return f"http://127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.browsers.add(writer)
        with suppress(OSError, asyncio.CancelledError):
            if not self.refusal:
                port = urllib.parse.urlparse(self.worker.url).port
                from_worker, to_worker = await asyncio.open_connection("127.0.0.1", port)
                await asyncio.gather(self.relay(reader, to_worker), self.relay(from_worker, writer))
            elif await reader.read(65_536):
                self.refusals += 1
                writer.write(self.refusal)
        self.browsers.remove(writer)
        writer.close()

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        later = asyncio.get_running_loop().call_later
        with suppress(OSError):
            while chunk := await reader.read(65_536):
                later(self.round_trip_s / 2, write_unless_closed, writer, chunk)
        later(self.round_trip_s / 2, writer.close)

    async def refuse_with(self, refusal: bytes) -> None:
        """Cuts all connections, and returns when the page has asked twice."""
        self.refusal = refusal
        self.refusals = 0
        for writer in self.browsers:
            writer.close()
        await wait_for("the page asks again", lambda: self.refusals >= 2)


def write_unless_closed(writer: asyncio.StreamWriter, chunk: bytes) -> None:
    if not writer.is_closing():
        writer.write(chunk)


async def wait_for_page(devtools: str, what: str, condition: Callable[[list[str]], bool]) -> None:
    """`condition` gets the lines that the page shows."""
    script = "document.getElementById('notice') ? document.body.innerText : 'Loading'"
    call = json.dumps({"id": 1, "method": "Runtime.evaluate", "params": {"expression": script}})
    deadline = time.monotonic() + WAIT_MAX_S
    async with websockets.connect(devtools, proxy=None) as socket:
        while True:
            await socket.send(call)
            result = json.loads(await socket.recv()).get("result", {}).get("result", {})
            lines = [line for line in result.get("value", "Loading").splitlines() if line]
            if condition(lines):
                return
            assert time.monotonic() < deadline, f"timed out waiting until {what}: {lines}"
            await asyncio.sleep(0.2)


class Visit:
    """One user has the page of one example open in each browser."""

    def __init__(self, site: Site, example: str, sender: Worker) -> None:
        self.user = example
        self.sender = sender
        self.old_worker = site.start_worker(example)
        self.new_worker = site.start_worker(example)
        self.proxies = [Proxy(self.old_worker, round_trip_s) for round_trip_s in ROUND_TRIPS_S]
        self.pages: list[str] = []

    async def open(self, browsers: list[str]) -> None:
        for browser, proxy in zip(browsers, self.proxies, strict=True):
            url = f"{await proxy.listen()}/?token={mint_token(self.user)}"
            self.pages.append(open_page(browser, url))
        await self.expect("it is connected", lambda lines: not lines)

    async def expect(self, what: str, condition: Callable[[list[str]], bool]) -> None:
        for page in self.pages:
            await wait_for_page(page, f"at {self.user}, {what}", condition)

    async def send(self, texts: list[str]) -> None:
        for text in texts:
            await self.sender.notify(self.user, text)

    async def refuse_with(self, refusal: bytes) -> None:
        await asyncio.gather(*(proxy.refuse_with(refusal) for proxy in self.proxies))

    def use_new_worker(self) -> None:
        for proxy in self.proxies:
            proxy.worker = self.new_worker
            proxy.refusal = b""

    async def deploy(self) -> None:
        self.old_worker.process.terminate()
        await self.refuse_with(BAD_GATEWAY)
        await self.refuse_with(PORTAL)
        self.use_new_worker()

    async def check_gap_is_shown(self, site: Site) -> None:
        await self.refuse_with(BAD_GATEWAY)
        await asyncio.to_thread(site.operate, f"mailbox purge {self.user} --reason test")
        self.use_new_worker()
        await self.expect("it shows the gap", lambda lines: "may be missing" in lines[-1])

    async def check_expired_login_is_shown(self, browser: str) -> None:
        url = self.new_worker.url.replace("ws:", "http:")
        page = open_page(browser, f"{url}/?token={mint_token(self.user, exp=1)}")
        await wait_for_page(page, "it shows the expiry", lambda lines: "expired" in "".join(lines))


async def check_pages(site: Site) -> None:
    sender = site.start_worker("pipe_gateway.mjs")
    visits = [Visit(site, example, sender) for example in EXAMPLES]
    browsers = [start_chromium(site, name) for name in ("near", "distant")]
    for visit in visits:
        await visit.open(browsers)

    async def deploy_while_sending(visit: Visit) -> None:
        await visit.send(EVENTS[:150])
        await asyncio.gather(visit.send(EVENTS[150:300]), visit.deploy())
        await visit.send(EVENTS[300:450])

    await asyncio.gather(*map(deploy_while_sending, visits))
    await site.kill_leader()
    await asyncio.gather(*(visit.send(EVENTS[450:]) for visit in visits))
    for visit in visits:
        await visit.expect("it shows each event once, in order", lambda lines: lines == EVENTS)
    await asyncio.gather(*(visit.check_gap_is_shown(site) for visit in visits))
    for visit in visits:
        await visit.check_expired_login_is_shown(browsers[0])
    print(
        f"pages: at each example, two browsers have shown all {len(EVENTS)} events once and in "
        "order, through a deploy and a killed leader; they show a gap and an expired login"
    )
