"""Compares the replies of Switchboard with those of Redis. Run by scripts/redis-replies."""

import re
import socket
import sys
import time
from typing import Any

from commands import DATABASES, KEYS, Command, CommandSource, Word, command

# The marker of the type, and the bytes or the items.
Reply = tuple[bytes, Any]

SEQUENCES, SEED, PASSWORD, REDIS, *NODES = sys.argv[1:]
ALL_KEYS = [*KEYS, b"extra"]


class Connection:
    def __init__(self, family: int, address: str | tuple[str, int]) -> None:
        self.socket = socket.socket(family)
        self.socket.settimeout(60)
        self.socket.connect(address)
        self.input = self.socket.makefile("rb")

    def call(self, *commands: Command) -> list[Reply]:
        parts = []
        for words in commands:
            parts += [b"*%d\r\n" % len(words), *(b"$%d\r\n%b\r\n" % (len(it), it) for it in words)]
        self.socket.sendall(b"".join(parts))
        return [self.read() for _ in commands]

    def read(self) -> Reply:
        line = self.input.readline()
        assert line.endswith(b"\r\n"), f"incomplete reply {line!r}"
        marker, text = line[:1], line[1:-2]
        if marker in b"*~%":
            return marker, [self.read() for _ in range(int(text) * (2 if marker == b"%" else 1))]
        if marker in b"$=" and text != b"-1":
            return marker, self.input.read(int(text) + 2)
        return marker, text

    def scan(self, options: list[Word]) -> list[Reply]:
        cursor, keys = 0, []
        while True:
            [(_, [(_, text), (_, page)])] = self.call(command("SCAN", cursor, *options))
            keys += page
            if (cursor := int(text)) == 0:
                return sorted(keys)


def comparable(words: Command, reply: Reply) -> Reply:
    """Leaves out what a server says of itself: its version, ids, flags of commands, and advice."""
    marker, content = reply
    match words[0].upper(), marker:
        case _, b"-":
            return marker, re.sub(rb"(?s)(ERR unknown (sub)?command '.*?').*", rb"\1", content)
        case b"HELLO", _:
            return marker, [it[0] if index in (3, 7) else it for index, it in enumerate(content)]
        case b"CLIENT", b":":
            return marker, None
        case b"COMMAND", _:
            return marker, [it[1][:2] + it[1][3:6] if it[0] == b"*" else it for it in content]
    return reply


class Sequence:
    """Begins with empty databases, so that its seed alone repeats it."""

    def __init__(self, seed: int) -> None:
        self.seed, self.source = seed, CommandSource(seed)
        self.source.begin(PASSWORD)
        host, port = self.source.choice(NODES).split(":")
        self.ours = Connection(socket.AF_INET, (host, int(port)))
        self.redis = Connection(socket.AF_UNIX, REDIS)
        self.began = time.monotonic()
        self.history: list[Command] = []

    def check(self, words: Command, ours: object, expected: object) -> None:
        self.history.append(words)
        if ours != expected:
            for earlier in self.history[-20:]:
                print(*(repr(word[:40])[1:] for word in earlier))
            print(f"Switchboard: {ours!r:.600}\nRedis:       {expected!r:.600}", flush=True)
            sys.exit(f"the replies differ: repeat with `scripts/redis-replies 1 {self.seed}`")

    def is_same_time(self, words: Command, ours: Reply, expected: Reply) -> bool:
        """Each server has counted down for no longer than this sequence has run."""
        per_s = {b"TTL": 1, b"PTTL": 1000}.get(words[0].upper())
        if not per_s or not all(it[0] == b":" and int(it[1]) > 0 for it in (ours, expected)):
            return False
        return abs(int(ours[1]) - int(expected[1])) <= (time.monotonic() - self.began + 1) * per_s

    def compare(self, *commands: Command) -> None:
        replies = zip(commands, self.ours.call(*commands), self.redis.call(*commands), strict=True)
        for words, ours, expected in replies:
            ours = expected if self.is_same_time(words, ours, expected) else ours
            self.check(words, comparable(words, ours), comparable(words, expected))

    def compare_keys(self) -> None:
        options = self.source.scan_options()
        # Only Redis may return a key twice.
        expected = sorted(set(self.redis.scan(options)))
        self.check(command("SCAN", *options), self.ours.scan(options), expected)
        # Both servers count an expired key until they notice it.
        self.compare(command("EXISTS", *ALL_KEYS), command("DBSIZE"))

    def run(self) -> int:
        source = self.source
        self.compare(command("GET", "a"), command("GET"), command("AUTH", "x"), command("PING"))
        self.compare(command("HELLO", 2 + self.seed % 2, "AUTH", "default", PASSWORD))
        # Redis 7.0 lacks this command.
        words = command("CLIENT", "SETINFO", "LIB-NAME", "replies")
        self.check(words, self.ours.call(words), [(b"+", b"OK")])
        for _ in range(10):
            self.compare(*(source.next_command() for _ in range(source.choice([1, 4, 40]))))
            if source.random() < 0.3:
                self.compare(command("PEXPIRE", source.choice(source.keys), 1))
                time.sleep(0.02)
            else:
                self.compare_keys()
        for database in DATABASES:
            times = [command("PTTL", key) for key in source.keys]
            self.compare(command("SELECT", database), command("MGET", *ALL_KEYS), *times)
            self.compare(command("DEL", *ALL_KEYS))
        self.compare(command("QUIT"))
        self.check(command("after QUIT"), self.ours.input.read(), self.redis.input.read())
        return len(self.history)


count = sum(Sequence(int(SEED) + number).run() for number in range(int(SEQUENCES)))
print(f"{count} replies in {SEQUENCES} sequences are the same")
