"""Visits the applications NAME=URL until SIGTERM, and never repeats a request.

Each has /login/USER, /add, /show and /logout, and answers `USER COUNT` or `anonymous`.
"""

import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

USERS_PER_APP = 6


class Visitor:
    def __init__(self, app: str, number: int) -> None:
        self.app, self.address = app.split("=http://")
        self.user, self.logs_out = f"{self.app}-{number}", number == 0
        self.cookie, self.count = "", 0
        self.waits_s: list[float] = []

    def expect(self, path: str, expected: str) -> None:
        began = time.monotonic()
        with closing(HTTPConnection(self.address, timeout=60)) as connection:
            connection.request("GET", path, headers={"Cookie": self.cookie})
            response = connection.getresponse()
            got = response.status, response.read().decode()
        self.waits_s.append(waited := time.monotonic() - began)
        if got != (200, expected):
            sys.exit(f"{self.user} {path}: expected {expected!r}, got {got} after {waited:.1f} s")
        # The cookie outlives a logout, so that the store has to refuse it.
        if path.startswith("/login"):
            self.cookie = response.headers.get_all("Set-Cookie", [])[-1].split(";")[0]

    def visit(self) -> None:
        if not self.cookie:
            self.expect(f"/login/{self.user}", f"{self.user} 0")
        self.count += 1
        self.expect("/add", f"{self.user} {self.count}")
        self.expect("/show", f"{self.user} {self.count}")
        if self.logs_out:
            self.expect("/logout", "anonymous")
            self.expect("/show", "anonymous")
            self.cookie, self.count = "", 0


stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
visitors = [Visitor(app, number) for app in sys.argv[1:] for number in range(USERS_PER_APP)]
with ThreadPoolExecutor(len(visitors)) as threads:
    rounds = 0
    while not stop.is_set():
        list(threads.map(Visitor.visit, visitors))
        rounds += 1
        print(f"round {rounds}", flush=True)
for app in dict.fromkeys(it.app for it in visitors):
    waits_s = [wait for it in visitors if it.app == app for wait in it.waits_s]
    print(f"{app}: {len(waits_s)} requests, all correct; the slowest took {max(waits_s):.1f} s")
