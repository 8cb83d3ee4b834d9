"""Compares the replies of Switchboard with those of Redis. Run by scripts/redis-replies."""

import re
import sys
import time

from commands import CHANNELS, DATABASES, CommandSource
from lua import RUN_COMMANDS
from resp import Command, Connection, Reply, Word, command, pairs

SEQUENCES, SEED, SHARDS, PASSWORD, REDIS, *NODES = sys.argv[1:]
REMOVAL_TIMEOUT_S = 30
TICKS_PER_S = {b"TTL": 1, b"PTTL": 1000, b"EXPIRETIME": 1, b"PEXPIRETIME": 1000}


def scan(connection: Connection, options: list[Word]) -> list[Reply]:
    cursor, keys = 0, []
    while True:
        [(_, [(_, text), (_, page)])] = connection.call(command("SCAN", cursor, *options))
        keys += page
        if (cursor := int(text)) == 0:
            return sorted(keys)


def script_arguments(words: Command) -> list[bytes]:
    return words[3 + int(words[2]) :]


def commands_in_script(words: Command) -> list[Command]:
    """Splits the arguments of `RUN_COMMANDS`."""
    arguments = iter(script_arguments(words))
    return [[next(arguments) for _ in range(int(count))] for count in arguments]


def name_of(words: Command) -> bytes:
    """A script that only calls its arguments counts as that command."""
    is_call = words[0] == b"EVAL" and b"call(unpack(ARGV))" in words[1]
    return (script_arguments(words) if is_call else words)[0].upper()


def in_order(name: bytes, reply: Reply) -> Reply:
    """Sorts the fields and members in a reply of Redis, as Switchboard does."""
    marker, items = reply
    match name, items:
        case b"HKEYS" | b"SMEMBERS", list():
            return marker, sorted(items)
        case b"HGETALL", list():
            return marker, [item for pair in sorted(pairs(items)) for item in pair]
        case b"HSCAN" | b"SSCAN", [cursor, page]:
            return marker, [cursor, in_order(b"HGETALL" if name == b"HSCAN" else b"SMEMBERS", page)]
    return reply


def comparable(name: bytes, reply: Reply) -> Reply:
    """Leaves out what a server says of itself: its version, ids, flags of commands, and advice."""
    marker, content = reply
    match name, marker:
        case _, b"-":
            content = re.sub(rb"(called from script): '.*?'", rb"\1", content)
            return marker, re.sub(rb"(?s)(ERR unknown (sub)?command '.*?').*", rb"\1", content)
        case b"HELLO", _:
            return marker, [it[0] if index in (3, 7) else it for index, it in enumerate(content)]
        # `compare_dumps` checks the payloads.
        case (b"CLIENT", b":") | (b"DUMP", b"$"):
            return marker, None
        case b"COMMAND", _:
            return marker, [it[1][:2] + it[1][3:6] if it[0] == b"*" else it for it in content]
        case b"TIME", b"*":
            return marker, [(it[0], it[1].isdigit()) for it in content]
        case b"PUBSUB", b"*" if all(it[0] == b"$" for it in content):
            return marker, sorted(content)
        case b"ZSCAN", b"*":
            return marker, [content[0], content[1][0], sorted(pairs(content[1][1]))]
        case b"KEYS" | b"HVALS", b"*":
            return marker, sorted(content)
    return reply


def replies_to(subscriber: Connection, words: Command) -> list[Reply]:
    """A subscriber's command has any number of replies, so a PING marks their end."""
    subscriber.send(words, command("PING", "end"))
    replies = []
    while (reply := subscriber.read())[1] not in (b"end", [(b"$", b"pong"), (b"$", b"end")]):
        replies.append(reply)
    if words in ([b"UNSUBSCRIBE"], [b"PUNSUBSCRIBE"], [b"SUNSUBSCRIBE"]):
        # The channels come in no particular order, while their count goes down.
        channels = iter(sorted(items[1] for _, items in replies))
        return [(marker, [kind, next(channels), count]) for marker, (kind, _, count) in replies]
    return replies


def sample_payloads() -> list[bytes]:
    redis = Connection(REDIS)
    redis.pipeline(["AUTH", PASSWORD], ["SET", 1, 7], ["HSET", 2, "a", 1], ["SADD", 3, "a", "b"])
    redis.ask("ZADD", 4, 1.5, "a", "-inf", "b")
    dumps = redis.call(*(command("DUMP", key) for key in (1, 2, 3, 4)))
    redis.ask("FLUSHALL")
    return [payload for _, payload in dumps]


class Sequence:
    """Begins with empty databases, so that its seed alone repeats it."""

    def __init__(self, seed: int) -> None:
        self.seed, self.source = seed, CommandSource(seed)
        self.source.begin(PASSWORD, sample_payloads(), int(SHARDS))
        self.node = self.source.choice(NODES)
        self.ours, self.redis = Connection(self.node), Connection(REDIS)
        self.hello = command("HELLO", 2 + seed % 2, "AUTH", "default", PASSWORD)
        self.began = time.monotonic()
        self.history: list[Command] = []
        self.queued: list[Command] = []

    def check(self, words: Command, ours: object, expected: object) -> None:
        self.history.append(words)
        if ours != expected:
            for earlier in self.history[-20:]:
                print(*(repr(word[:40])[1:] for word in earlier))
            print(f"Switchboard: {ours!r:.600}\nRedis:       {expected!r:.600}", flush=True)
            repeat = f"SHARDS={SHARDS} scripts/redis-replies 1 {self.seed}"
            sys.exit(f"the replies differ: repeat with `{repeat}` and the same flags")

    def is_same_time(self, name: bytes, ours: Reply, expected: Reply) -> bool:
        """The servers have read their clocks at most the length of this sequence apart."""
        per_s = TICKS_PER_S.get(name)
        if not per_s or not all(it[0] == b":" and int(it[1]) > 0 for it in (ours, expected)):
            return False
        return abs(int(ours[1]) - int(expected[1])) <= (time.monotonic() - self.began + 1) * per_s

    def compare_reply(self, words: Command, ours: Reply, expected: Reply) -> None:
        name = name_of(words)
        has_commands = name == b"EXEC" or words[1:2] == [RUN_COMMANDS]
        if has_commands and isinstance(ours[1], list) and isinstance(expected[1], list):
            commands = self.queued if name == b"EXEC" else commands_in_script(words)
            self.check(words, (ours[0], len(ours[1])), (expected[0], len(expected[1])))
            for replies in zip(commands, ours[1], expected[1], strict=True):
                self.compare_reply(*replies)
        elif expected == (b"+", b"QUEUED"):
            self.queued.append(words)
            self.check(words, ours, expected)
        else:
            if name == b"MULTI" and expected[0] == b"+":
                self.queued = []
            ours = expected if self.is_same_time(name, ours, expected) else ours
            self.check(words, comparable(name, ours), comparable(name, in_order(name, expected)))

    def compare(self, *commands: Command) -> None:
        ours, expected = self.ours.call(*commands), self.redis.call(*commands)
        for replies in zip(commands, ours, expected, strict=True):
            self.compare_reply(*replies)

    def compare_keys(self) -> None:
        options = self.source.scan_options()
        # Only Redis may return a key twice.
        expected = sorted(set(scan(self.redis, options)))
        self.check(command("SCAN", *options), scan(self.ours, options), expected)
        # Redis counts an expired key until it is read, and Switchboard until it is removed.
        self.compare(command("EXISTS", *self.source.keys, "extra"))
        deadline = time.monotonic() + REMOVAL_TIMEOUT_S
        while self.ours.ask("DBSIZE") > self.redis.ask("DBSIZE") and time.monotonic() < deadline:
            time.sleep(0.02)
        self.compare(command("DBSIZE"))

    def compare_values(self, *keys: Word) -> None:
        reads = "GET", "HGETALL", "SMEMBERS", "PTTL"
        self.compare(*(command(name, key) for key in keys for name in reads))
        self.compare(*(command("ZRANGE", key, 0, -1, "WITHSCORES") for key in keys))

    def compare_dumps(self) -> None:
        """Each server restores what the other has dumped."""
        self.compare(self.source.large_value())
        for source, target in (self.redis, self.ours), (self.ours, self.redis):
            [(_, payload)] = source.call(command("DUMP", "dumped"))
            words = command("RESTORE", "dumped", 0, payload, "REPLACE")
            self.check(words, target.call(words), [(b"+", b"OK")])
            self.compare_values("dumped")
        self.compare(command("DEL", "dumped"))

    def connect(self, node: str) -> list[Connection]:
        connections = [Connection(node), Connection(REDIS)]
        for connection in connections:
            connection.call(self.hello)
        return connections

    def compare_watches(self) -> None:
        """A second client, at any of the nodes, acts between WATCH and MULTI."""
        ours, redis = self.connect(self.source.choice(NODES))
        self.compare(command("SELECT", 0))
        for _ in range(5):
            watch, between, transaction = self.source.watch_phases()
            self.compare(watch)
            for words in between:
                self.compare_reply(words, *ours.call(words), *redis.call(words))
            self.compare(*transaction)

    def compare_messages(self, ours: Connection, redis: Connection) -> None:
        """Switchboard may deliver a message after the reply to the command that caused it."""
        expected = replies_to(redis, command("PING"))[:-1]
        self.check(command("messages"), sorted(ours.read() for _ in expected), sorted(expected))

    def compare_subscriptions(self) -> None:
        ours, redis = self.connect(self.source.choice(NODES))
        for _ in range(8):
            words = self.source.subscriber_command()
            self.check(words, replies_to(ours, words), replies_to(redis, words))
            publish = self.source.choice(["PUBLISH", "SPUBLISH"])
            self.compare(command(publish, self.source.choice(CHANNELS), self.source.value()))
            self.compare(*self.source.subscription_queries())
            self.compare_messages(ours, redis)
        for words in command("RESET"), command("GET", "a"):
            self.compare_reply(words, *ours.call(words), *redis.call(words))

    def compare_events(self) -> None:
        """Of the events of Redis, Switchboard has `del` and `expired`."""
        ours, redis = self.connect(self.node)
        words = command("PSUBSCRIBE", "__keyevent@*__:del")
        self.check(words, replies_to(ours, words), replies_to(redis, words))
        self.compare(command("FLUSHALL"), command("CONFIG", "SET", "notify-keyspace-events", "Egx"))
        self.compare(command("CONFIG", "GET", "notify-keyspace-events"))
        for _ in range(8):
            self.compare(*self.source.deletion())
        # An event too many would take the place of this one.
        self.compare(command("SET", "last", 1), command("DEL", "last"))
        self.compare_messages(ours, redis)
        self.compare(command("CONFIG", "SET", "notify-keyspace-events", ""))

    def run(self) -> int:
        source = self.source
        self.compare(command("GET", "a"), command("GET"), command("AUTH", "x"), command("PING"))
        self.compare(self.hello, command("FLUSHALL"), command("SCRIPT", "FLUSH"))
        # Redis 7.0 lacks this command.
        words = command("CLIENT", "SETINFO", "LIB-NAME", "replies")
        self.check(words, self.ours.call(words), [(b"+", b"OK")])
        for _ in range(10):
            blocks = [source.next_block() for _ in range(source.choice([1, 4, 40]))]
            self.compare(*(words for block in blocks for words in block))
            if source.random() < 0.3:
                self.compare(command("PEXPIRE", source.choice(source.keys), 1))
                time.sleep(0.02)
            else:
                self.compare_keys()
        self.compare_watches()
        self.compare_dumps()
        self.compare_subscriptions()
        for database in DATABASES:
            self.compare(command("SELECT", database), command("MGET", *self.source.keys, "extra"))
            self.compare_values(*source.keys)
        self.compare_events()
        self.compare(command("MULTI"), command("RESET"), command("GET", "a"), command("QUIT"))
        self.check(command("after QUIT"), self.ours.input.read(), self.redis.input.read())
        return len(self.history)


count = sum(Sequence(int(SEED) + number).run() for number in range(int(SEQUENCES)))
print(f"{count} replies in {SEQUENCES} sequences are the same")
