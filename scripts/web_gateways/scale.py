"""Many tabs and large backlogs, written straight to `switchboard directory`."""

import json
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from .site import BINARY, Site, wait_for

Line = dict[str, Any]

USERS = [f"user-{number}" for number in range(10_000)]
BACKLOG_MESSAGES = 27
BACKLOG_TEXT = "x" * 4_000
CHILD_GROWTH_MIB_MAX = 200
# Each list takes two calls of its own. On a busy machine, 10,000 at once exceed their deadline.
DEVICE_LISTS_IN_FLIGHT = 250


class Child:
    """A thread counts its lines by their type, and passes them to `on_line`."""

    def __init__(self, site: Site, name: str) -> None:
        command = [str(BINARY), "directory", "--name", name, *site.store]
        pipe, quiet = subprocess.PIPE, {"SWITCHBOARD_LOG__FILTER": "error"}
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, env=quiet)
        site.kill_at_end(self.process)
        self.counts: Counter[str] = Counter()
        self.on_line: Callable[[Line], object] = lambda _: None
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        for text in self.process.stdout or []:
            if text.endswith(b"\n"):
                line = json.loads(text)
                self.on_line(line)
                self.counts[line["type"]] += 1

    async def call(self, lines: Iterable[Line], answer: str) -> None:
        assert self.process.stdin
        count = self.counts[answer]
        for line in lines:
            self.process.stdin.write(json.dumps(line).encode() + b"\n")
            count += 1
        self.process.stdin.flush()
        await wait_for(f"each line has its `{answer}`", lambda: self.counts[answer] >= count)

    async def notify_all(self, id: int, text: str) -> None:
        line = {"type": "send", "request": 1, "from": "switchboard:system", "id": id, "text": text}
        await self.call(({**line, "to": user} for user in USERS), "sent")

    async def connect_all(self, first_number: int, is_shared: bool) -> None:
        login = {"type": "connect", "shared": is_shared, "issued_at_ms": time.time() * 1000}
        numbered = enumerate(USERS, first_number)
        lines = ({**login, "connection": number, "user": user} for number, user in numbered)
        await self.call(lines, "connected")

    def read_mib(self, field: str) -> int:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split(f"{field}:")[1].split()[0]) >> 10


def count_stored(site: Site) -> tuple[int, int]:
    shards = site.operate("shard list")
    return sum(it["sessions"] for it in shards), sum(it["messages"] for it in shards)


async def count_devices(back_end: Child) -> int:
    devices: list[Line] = []
    back_end.on_line = lambda line: devices.extend(line["devices"])
    for first in range(0, len(USERS), DEVICE_LISTS_IN_FLIGHT):
        users = USERS[first : first + DEVICE_LISTS_IN_FLIGHT]
        lines = ({"type": "devices", "request": 1, "user": user} for user in users)
        await back_end.call(lines, "devices")
    return len(devices)


async def check_churn(site: Site) -> None:
    back_end, closing, dying = (Child(site, name) for name in ("back-end", "closing", "dying"))
    await back_end.notify_all(1, "waits")
    before = (await count_devices(back_end), *count_stored(site))
    for first_number in range(0, 5 * len(USERS), len(USERS)):
        await dying.connect_all(first_number, is_shared=True)
        await closing.connect_all(first_number, is_shared=True)
        numbers = range(first_number, first_number + len(USERS))
        await closing.call(({"type": "close", "connection": it} for it in numbers), "ended")
    during = (await count_devices(back_end), *count_stored(site))
    dying.process.kill()
    killed_at = time.monotonic()
    await wait_for(
        "the sessions and messages are as before", lambda: count_stored(site) == before[1:]
    )
    seconds = time.monotonic() - killed_at
    after = (await count_devices(back_end), *count_stored(site))
    print(
        f"churn: devices, sessions and messages: {before}, {during} at the kill, "
        f"and {after} {seconds:.0f} s later"
    )
    assert after == before


async def check_backlogs(site: Site) -> None:
    back_end = Child(site, "back-end")
    for id in range(BACKLOG_MESSAGES):
        await back_end.notify_all(id, BACKLOG_TEXT)
    child = Child(site, "edge")
    await wait_for("the child is ready", lambda: child.counts["ready"])
    idle_mib = child.read_mib("VmRSS")
    began = time.monotonic()
    await child.connect_all(0, is_shared=False)
    messages = len(USERS) * BACKLOG_MESSAGES
    await wait_for("all messages have come", lambda: child.counts["message"] == messages)
    growth_mib = child.read_mib("VmHWM") - idle_mib
    print(
        f"backlogs: {len(USERS)} devices have got {messages * len(BACKLOG_TEXT) >> 20} MiB in "
        f"{time.monotonic() - began:.1f} s; "
        f"the child's peak is {growth_mib} MiB above its idle {idle_mib}"
    )
    assert growth_mib <= CHILD_GROWTH_MIB_MAX
