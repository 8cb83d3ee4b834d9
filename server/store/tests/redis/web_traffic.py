"""Sends the traffic of web servers until SIGTERM, then checks all keys:  web_traffic.py NODE…

Each node gets one connection for each load. A user whose request fails is replaced by a new one.
So only a user's last request can have an unknown outcome, and all other replies must be exact.
"""

import hashlib
import itertools
import signal
import ssl
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from resp import Command, Connection, ErrorReply, command, decode, expect, pairs

USERS_PER_CONNECTION = 32
# Leaves time for a split, which yields to clients, and for a comparison of the replicas.
PAUSE_S = 0.2
LIFETIME_S = 86_400
KEY_FORMS = ["%d:%s", "{%d}:%s", "a:{%d}:%s", "%d:{%s}", "{}{%d}:%s", "}%d{%s", "{{%d}}{%s}"]
HOT_KEY = "requests:{all}"
LIMITER = f"""
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], {LIFETIME_S}) end
return count
"""
HOT_COUNTER = """
redis.call('HINCRBY', KEYS[1], 'total', 1)
return redis.call('HINCRBY', KEYS[1], ARGV[1], 1)
"""

user_ids = itertools.count()


def call_script(script: str, key: str, *arguments: int) -> Command:
    return command("EVALSHA", hashlib.sha1(script.encode()).hexdigest(), 1, key, *arguments)


class User(ABC):
    def __init__(self) -> None:
        self.id = next(user_ids)
        self.acknowledged = 0
        self.is_outcome_unknown = False

    def key(self, name: str) -> str:
        return KEY_FORMS[self.id % len(KEY_FORMS)] % (self.id, name)

    def possible_counts(self) -> range:
        return range(self.acknowledged, self.acknowledged + 1 + self.is_outcome_unknown)

    def check_count(self, count: str | int | None, key: str) -> None:
        possible = list(self.possible_counts())
        assert int(count or 0) in possible, f"{key} has counted {count}, expected one of {possible}"

    @abstractmethod
    def request(self) -> list[tuple[Command, Any]]:
        """Returns the commands of the next request, each with its expected reply."""

    @abstractmethod
    def check_keys(self, connection: Connection) -> list[str]:
        """Compares the stored values with the acknowledged requests, and returns their keys."""


class VisitUser(User):
    """Is counted, reads its session, and renews it. Every tenth request saves it."""

    def session_after(self, requests: int) -> str | None:
        return f"{self.id} {(requests - 1) // 10}".ljust(1024) if requests else None

    def request(self) -> list[tuple[Command, Any]]:
        key = self.key("session")
        before = self.session_after(self.acknowledged)
        after = self.session_after(self.acknowledged + 1)
        count = call_script(LIMITER, self.key("limit")), self.acknowledged + 1
        read = command("GET", key), before
        if before == after:
            return [count, read, (command("EXPIRE", key, LIFETIME_S), 1)]
        return [count, read, (command("SETEX", key, LIFETIME_S, str(after)), "OK")]

    def check_keys(self, connection: Connection) -> list[str]:
        keys = [self.key("limit"), self.key("session")]
        count, session = connection.ask("MGET", *keys)
        self.check_count(count, keys[0])
        possible = map(self.session_after, self.possible_counts())
        assert session in possible, f"{keys[1]} is {session!r:.20} after {count} requests"
        for key in keys:
            assert connection.ask("TTL", key) > 0, f"{key} has lost its lifetime"
        return keys


class LoginUser(User):
    """Writes a new session and adds it to its index, in one transaction."""

    def request(self) -> list[tuple[Command, Any]]:
        session = self.key(f"session:{self.acknowledged}")
        return [
            (command("MULTI"), "OK"),
            (command("HINCRBY", session, "logins", 1), "QUEUED"),
            (command("SADD", self.key("index"), session), "QUEUED"),
            (command("EXEC"), [1, 1]),
        ]

    def check_keys(self, connection: Connection) -> list[str]:
        index = self.key("index")
        sessions = [self.key(f"session:{number}") for number in range(self.acknowledged)]
        members = set(connection.ask("SMEMBERS", index))
        self.check_count(len(members), index)
        expect(set(sessions) - members, set(), f"sessions that are missing in {index}")
        logins = connection.pipeline(*(["HGET", session, "logins"] for session in sessions))
        expect(logins, ["1"] * len(sessions), f"sessions of {index}")
        return [index, *sessions]


class HotUser(User):
    """Is counted in the key that all users of this load share."""

    def request(self) -> list[tuple[Command, Any]]:
        return [(call_script(HOT_COUNTER, HOT_KEY, self.id), self.acknowledged + 1)]

    def check_keys(self, connection: Connection) -> list[str]:
        self.check_count(connection.ask("HGET", HOT_KEY, self.id), f"{HOT_KEY} {self.id}")
        return [HOT_KEY]


LOADS = {VisitUser, LoginUser, HotUser}


class WebServer:
    def __init__(self, node: str, load: type[User]) -> None:
        self.node = node
        self.load = load
        self.users = [load() for _ in range(USERS_PER_CONNECTION)]
        self.former_users: list[User] = []
        self.errors: Counter[str] = Counter()
        self.has_progressed = threading.Event()

    def connect(self) -> Connection:
        connection = Connection(self.node)
        connection.pipeline(["SCRIPT", "LOAD", LIMITER], ["SCRIPT", "LOAD", HOT_COUNTER])
        return connection

    def send_requests(self, connection: Connection) -> None:
        for position, user in enumerate(self.users):
            if user.is_outcome_unknown:
                self.former_users.append(user)
                self.users[position] = self.load()
            self.users[position].is_outcome_unknown = True
        requests = [user.request() for user in self.users]
        connection.send(*(words for request in requests for words, _ in request))
        for user, request in zip(self.users, requests, strict=True):
            replies = [connection.read() for _ in request]
            try:
                for reply, (words, expected) in zip(replies, request, strict=True):
                    expect(decode(reply), expected, f"user {user.id}, {words!r:.200}")
            except ErrorReply as error:
                self.errors[str(error)] += 1
            else:
                user.acknowledged += 1
                user.is_outcome_unknown = False
                self.has_progressed.set()

    def run(self, stop: threading.Event) -> None:
        while not stop.is_set():
            try:
                connection = self.connect()
                while not stop.wait(PAUSE_S):
                    self.send_requests(connection)
            except (ConnectionError, ssl.SSLEOFError):
                time.sleep(0.1)
            except ErrorReply as error:
                self.errors[str(error)] += 1
                time.sleep(0.1)


def check_store(servers: list[WebServer]) -> None:
    keys: set[str] = set()
    requests: Counter[str] = Counter()
    for server in servers:
        connection = server.connect()
        server.errors.clear()
        server.send_requests(connection)
        expect(server.errors, {}, f"error replies of {server.node} at rest")
        for user in server.users + server.former_users:
            requests["acknowledged"] += user.acknowledged
            requests["with an unknown outcome"] += user.is_outcome_unknown
            if user.acknowledged:
                keys.update(user.check_keys(connection))
    connection = Connection(servers[0].node)
    counts = dict(pairs(connection.ask("HGETALL", HOT_KEY)))
    total = int(counts.pop("total"))
    expect(total, sum(map(int, counts.values())), f"total of {HOT_KEY}")
    listed = Counter(connection.ask("KEYS", "*"))
    expect([key for key in keys if listed[key] != 1], [], "keys that are not listed exactly once")
    print("requests:", ", ".join(f"{count} {outcome}" for outcome, count in requests.items()))
    print(f"all {len(keys)} keys are found and correct")


def main(nodes: list[str]) -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    servers = [WebServer(node, load) for node in nodes for load in LOADS]
    with ThreadPoolExecutor(len(servers)) as threads:
        runs = [threads.submit(server.run, stop) for server in servers]
        rounds = 0
        while not any(run.done() for run in runs):
            time.sleep(0.3)
            if all(server.has_progressed.is_set() for server in servers):
                rounds += 1
                print(f"round {rounds}", flush=True)
                for server in servers:
                    server.has_progressed.clear()
        stop.set()
    errors = sum((server.errors for server in servers), Counter[str]())
    print(f"{errors.total()} error replies")
    for text, count in errors.most_common():
        print(f"{count:8} {text}")
    for run in runs:
        run.result()
    check_store(servers)


main(sys.argv[1:])
