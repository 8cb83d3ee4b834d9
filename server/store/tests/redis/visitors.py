"""Visits the applications NAME=HOST:PORT in rounds until SIGTERM. A name may have several servers.

An application has /login/USER, /add, /show and /logout, and answers `USER COUNT` or `anonymous`.
Some also have /check, which uses the rest of their library and answers `ok`.
"""

import signal
import sys
import threading
import uuid
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import HTTPResponse
from urllib.parse import urlsplit

from browser import Site, cookies_of
from monitors import Monitors
from resp import expect

USERS_PER_APP = 3
TABS = 3
LOCK_THEIR_SESSIONS = {"express", "django-redis", "php-locking", "laravel", "magento"}
HAVE_A_CHECK = {"express", "django", "django-redis", "symfony", "semaphore", "limiters"}
HAVE_NO_SESSIONS = {"exporter", "oauth2-proxy", "nest", "flask", "symfony", "semaphore", "limiters"}


def expect_pages(site: Site, path: str, cookie: str, *expected: str) -> None:
    """Sends one request for each expected page, all at once."""
    got = [(it.status, text) for it, text in site.get_at_once(len(expected), path, cookie)]
    expect(sorted(got), sorted((200, text) for text in expected), f"{site.name} {path}")


class Visitor:
    def __init__(self, site: Site, number: int) -> None:
        self.site, self.user, self.logs_out = site, f"{site.name}-{number}", number == 0
        self.tabs = TABS if number == 1 and site.name in LOCK_THEIR_SESSIONS else 1
        self.cookie, self.count = "", 0

    def log_in(self) -> None:
        # The login replaces the id of the anonymous session, which must then be worthless.
        anonymous = cookies_of(self.site.get("/show")[0])
        response, text = self.site.get(f"/login/{self.user}", anonymous)
        expect((response.status, text), (200, f"{self.user} 0"), f"login of {self.user}")
        self.cookie, self.count = cookies_of(response), 0
        expect_pages(self.site, "/show", anonymous, "anonymous")

    def visit(self) -> None:
        if not self.cookie:
            self.log_in()
        pages = [f"{self.user} {self.count + 1 + tab}" for tab in range(self.tabs)]
        self.count += self.tabs
        expect_pages(self.site, "/add", self.cookie, *pages)
        expect_pages(self.site, "/show", self.cookie, pages[-1])
        if self.logs_out:
            expect_pages(self.site, "/logout", self.cookie, "anonymous")
            # The cookie outlives the logout, so that the store has to refuse it.
            expect_pages(self.site, "/show", self.cookie, "anonymous")
            self.cookie = ""


class ProxyVisitor:
    """Logs in at oauth2-proxy, stays for two refreshes of the token, and logs out."""

    def __init__(self, site: Site) -> None:
        self.site, self.cookie, self.refreshes = site, "", 0
        self.tokens: set[str] = set()

    def log_in(self) -> None:
        start, _ = self.site.get("/oauth2/start")
        provider = urlsplit(start.headers["Location"])
        consent, _ = Site("provider", [provider.netloc]).get(f"{provider.path}?{provider.query}")
        callback = urlsplit(consent.headers["Location"])
        done, _ = self.site.get(f"{callback.path}?{callback.query}", cookies_of(start))
        expect(done.status, 302, "login at oauth2-proxy")
        self.cookie, self.tokens = cookies_of(done), set()

    def visit(self) -> None:
        if not self.cookie:
            self.log_in()
        responses = [it for it, _ in self.site.get_at_once(TABS, "/oauth2/auth", self.cookie)]
        expect([it.status for it in responses], [202] * TABS, "session of oauth2-proxy")
        tokens = {it.headers["X-Auth-Request-Access-Token"] for it in responses}
        self.refreshes += bool(self.tokens and tokens - self.tokens)
        self.tokens |= tokens
        if len(self.tokens) > 2:
            self.site.get("/oauth2/sign_out", self.cookie)
            expect(self.site.get("/oauth2/auth", self.cookie)[0].status, 401, "after the logout")
            self.cookie = ""


def check_laravel(site: Site) -> None:
    """The check flushes the cache, which holds the counters of the throttle. So it runs first."""
    expect_pages(site, "/check", "", "ok")
    # The usual throttle reads before it counts, so each further server may let one more pass.
    for throttle, passed_max in ("throttle", 7), ("redis-throttle", 5):
        path = f"/{throttle}/{uuid.uuid4().hex}"
        responses = [site.get(path), *site.get_at_once(11, path)]
        statuses = Counter(it.status for it, _ in responses)
        is_right = 5 <= statuses[200] <= passed_max and set(statuses) == {200, 429}
        assert is_right, f"Laravel's {throttle} with a limit of 5 answered {statuses}"


def check_limit(site: Site) -> list[HTTPResponse]:
    """Returns the five of twelve requests that have passed."""
    responses = [response for response, _ in site.get_at_once(12, f"/{uuid.uuid4().hex}")]
    statuses = Counter(response.status for response in responses)
    expect(statuses, {200: 5, 429: 7}, f"statuses of {site.name}")
    return [response for response in responses if response.status == 200]


def check_nest(site: Site) -> None:
    passed = check_limit(site)
    remaining = sorted(int(response.headers["X-RateLimit-Remaining"]) for response in passed)
    expect(remaining, [0, 1, 2, 3, 4], "remaining requests of NestJS's throttler")


def main(redis_address: str, servers: list[str]) -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    addresses = defaultdict(list)
    for name, address in (server.split("=") for server in servers):
        addresses[name].append(address)
    sites = {name: Site(name, addresses[name]) for name in addresses}
    monitors = Monitors(redis_address, sites.get("exporter"))
    proxy = ProxyVisitor(sites["oauth2-proxy"]) if "oauth2-proxy" in sites else None
    visits: list[Callable[[], object]] = [monitors.visit, *([proxy.visit] if proxy else [])]
    for name, site in sites.items():
        if name not in HAVE_NO_SESSIONS:
            visits += [Visitor(site, number).visit for number in range(USERS_PER_APP)]
        if name == "laravel":
            visits.append(partial(check_laravel, site))
        elif name == "nest":
            visits.append(partial(check_nest, site))
        elif name == "flask":
            visits.append(partial(check_limit, site))
        elif name in HAVE_A_CHECK:
            visits.append(partial(expect_pages, site, "/check", "", "ok"))
    with ThreadPoolExecutor(len(visits)) as threads:
        rounds = 0
        while not stop.is_set() or (proxy and not proxy.refreshes):
            list(threads.map(lambda visit: visit(), visits))
            rounds += 1
            print(f"round {rounds}", flush=True)
    monitors.check_at_rest()
    for name, site in sites.items():
        count, slowest_s = len(site.waits_s), max(site.waits_s)
        print(f"{name}: {count} requests, all correct; the slowest took {slowest_s:.1f} s")
    if proxy:
        print(f"oauth2-proxy: {proxy.refreshes} tokens were refreshed")


main(sys.argv[1], sys.argv[2:])
