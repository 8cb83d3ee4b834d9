"""Random commands whose effects do not depend on the time at which they run."""

import hashlib
import random
import time
from collections.abc import Sequence

from lua import RUN_COMMANDS, SCRIPTS
from resp import Command, Word, command

KEY_BYTES_MAX = 8192
KEYS = [b"", b"a", b"b", b"ab", b"A", b"sess:a", b"sess:b", b"a*", b"[a]", b"a\\", b"a b", b"-"]
KEYS += [b"\0", b"\xff\r\n\x80", "é".encode(), b"k" * KEY_BYTES_MAX]
NUMBERS = [0, 1, -1, 7, 2**31, 2**53 + 1, 2**63 - 1, 2**63 - 2, -(2**63), 1 - 2**63]
NOT_NUMBERS = ["", "x", "1.5", "+1", "01", "-0", " 1", "1 ", "1e3", 2**63, -(2**63) - 1]
PATTERN_PARTS = ["*", "*", "?", "a", "b", "sess:", "[ab]", "[^a]", "[b-A]", "[a-]", "[]", "[a", "]"]
PATTERN_PARTS += ["\\*", "\\[", "\\", "[\\]]", "\0", "é"]
UNIT_OF_COMMAND = {"EXPIRE": "EX", "PEXPIRE": "PX", "EXPIREAT": "EXAT", "PEXPIREAT": "PXAT"}
# With fewer than ten, Redis too returns a whole hash or set in one page.
FIELDS: list[Word] = ["", "a", "b", "ab", 7, -1, "07", b"\xff\0" * 40]
# Sums of these are exact in the precision of both servers.
FLOATS: list[Word] = [0, 3, -3, "0.5", "-0.25", "1e3", "2.50", ".5", "+1", "-0"]
NOT_FLOATS: list[Word] = ["", "x", " 1", "1 ", "nan", "inf", "-inf"]
# Redis 7.0 writes 17 digits of a score. These and their sums need no more than they have.
# It keeps the sign of -0, but only in a large set.
SCORES: list[Word] = [it for it in FLOATS if it != "-0"]
SCORES += [1, 2, "1798000000123", "inf", "+inf", "-inf"]
NOT_SCORES: list[Word] = ["x", "1 ", "nan", "((1"]
WITH_ONE_KEY = [
    "GET",
    "GETDEL",
    "TYPE",
    "STRLEN",
    "TTL",
    "PTTL",
    "PERSIST",
    "INCR",
    "DECR",
    "EXPIRETIME",
    "PEXPIRETIME",
    "DUMP",
    "HGETALL",
    "HLEN",
    "HKEYS",
    "HVALS",
    "SMEMBERS",
    "SCARD",
    "ZCARD",
]
WITH_KEYS = ["MGET", "DEL", "UNLINK", "EXISTS", "TOUCH"]
WITH_ONE_FIELD = ["HGET", "HEXISTS", "HSTRLEN", "SISMEMBER", "ZSCORE", "ZRANK", "ZREVRANK"]
WITH_FIELDS = ["HMGET", "HDEL", "SADD", "SREM", "SMISMEMBER", "ZREM", "ZMSCORE"]
ON_SCORES = ["ZADD", "ZINCRBY", "ZCOUNT", "ZRANGE", "ZREVRANGE", "ZRANGEBYSCORE", "ZPOPMIN"]
ON_SCORES += ["ZREVRANGEBYSCORE", "ZREMRANGEBYSCORE", "ZREMRANGEBYRANK", "ZPOPMAX", "ZSCAN"]
ON_KEYS = [*WITH_ONE_KEY, *WITH_KEYS, *WITH_ONE_FIELD, *WITH_FIELDS, *UNIT_OF_COMMAND, *ON_SCORES]
ON_KEYS += [
    "SET",
    "GETEX",
    "SETEX",
    "PSETEX",
    "SETNX",
    "INCRBY",
    "DECRBY",
    "MSET",
    "MSETNX",
    "GETSET",
    "APPEND",
    "GETRANGE",
    "SUBSTR",
    "SETRANGE",
    "HSET",
    "HSETNX",
    "HMSET",
    "HINCRBY",
    "HSCAN",
    "SSCAN",
    "RENAME",
    "RENAMENX",
    "RESTORE",
    "SUNIONSTORE",
]
NAMES = [*ON_KEYS, "SCAN", "DBSIZE", "HELLO", "AUTH", "PING", "ECHO", "SELECT", "CLIENT", "INFO"]
NAMES += ["COMMAND", "KEYS", "TIME", "CONFIG", "SCRIPT", "EXEC", "DISCARD", "UNWATCH", "PUBLISH"]
NAMES += ["SPUBLISH", "ROLE"]
IN_BLOCKS = [
    "QUIT",
    "RESET",
    "MULTI",
    "WATCH",
    "EVAL",
    "EVALSHA",
    "FLUSHDB",
    "FLUSHALL",
    "INCRBYFLOAT",
    "HINCRBYFLOAT",
    "SUBSCRIBE",
    "PSUBSCRIBE",
    "UNSUBSCRIBE",
    "PUNSUBSCRIBE",
    "PUBSUB",
    "WAIT",
]
# With a word more or less, the first two are valid. The others could have two errors at once, of
# which each server may name either.
ALWAYS_WELL_FORMED = ["INFO", "CONFIG", "HSCAN", "SSCAN", "RESTORE"]
# Redis words the error of this one differently.
ALWAYS_WELL_FORMED += ["EXEC"]
# Since Redis 7.2, the first two take a word more.
ALWAYS_WELL_FORMED += ["ZRANK", "ZREVRANK", "ZSCAN"]
FREQUENT = [*["SET"] * 10, *["HSET", "SADD", "DEL", "PTTL"] * 4, "GET", "GETEX", "HGETALL"]
FREQUENT += ["RENAME", "RENAMENX", "MSET", "MSETNX", "MGET", *["ZADD"] * 4]
CHANNELS = ["news", "new", "", "n*", b"\xff\r\n"]
CHANNEL_PATTERNS = ["n*", "new?", "[a-n]ews", "n\\*"]
REMOVALS = ["DEL a", "UNLINK a a", "GETDEL a", "EXPIRE a -1", "PEXPIREAT a 1", "GETEX a PXAT 1"]
REMOVALS += ["HDEL a field", "SREM a member", "ZPOPMIN a", "RENAME a b", "SET a 2", "FLUSHDB"]
REMOVALS += ["MULTI; DEL a; EXEC", "MULTI; SET a 2; DEL a; EXEC", "EVAL redis.call('DEL','a') 1 a"]
DATABASES = [0, 1, 15]
DAY_S = 86_400


class CommandSource(random.Random):
    def begin(self, password: str, payloads: list[bytes], shards: int) -> None:
        self.password, self.payloads, self.now_s = password, payloads, int(time.time())
        self.keys = self.sample(KEYS, self.choice([2, 5, len(KEYS)]))
        has_tag = shards > 1 and self.random() < 0.5
        if has_tag:
            tag = b"{%d}" % self.randrange(100)
            self.keys = [self.with_tag(key, tag) for key in self.keys]
        self.can_combine_keys = shards == 1 or has_tag
        # No duration is used twice, because GT and LT would then compare two clock readings.
        self.days = self.sample(range(1, 50_000), 5_000)

    def with_tag(self, key: bytes, tag: bytes) -> bytes:
        key = key[: KEY_BYTES_MAX - len(tag)]
        position = self.randint(0, len(key))
        return key[:position] + tag + key[position:]

    def atomic_keys(self, keys: list[bytes]) -> list[bytes]:
        """Chooses keys that one atomic step may use. A key may be chosen twice."""
        return self.choices(keys, k=self.randint(1, 4) if self.can_combine_keys else 1)

    def one_of(self, *words: Word) -> Word:
        return self.choice(words)

    def some_of(self, *options: list[Word]) -> list[Word]:
        chosen = self.choices(options, k=self.choice([0, 1, 1, 1, 2, 2, 3]))
        return [word for name, *rest in chosen for word in (self.any_case(name), *rest)]

    def any_case(self, name: Word) -> Word:
        return self.one_of(name, str(name).lower(), str(name).title())

    def number(self) -> Word:
        return self.one_of(*NUMBERS * 3, *NOT_NUMBERS)

    def value(self) -> Word:
        size = 512 * 1024 if self.random() < 0.005 else self.choice([0, 3, 3, 200, 4096, 4097])
        return self.one_of(self.number(), self.randbytes(size))

    def expiry(self, unit: str) -> Word:
        if self.random() < 0.15:
            return self.one_of(0, -1, -(2**63), 2**63 - 1, self.choice(NOT_NUMBERS))
        seconds = self.days.pop() * DAY_S
        if unit.endswith("AT"):
            seconds = self.now_s + self.choice([-1, 1, 20_000, 40_000]) * DAY_S + DAY_S // 2
        return seconds * 1000 if unit.startswith("P") else seconds

    def expiry_option(self) -> list[Word]:
        unit = self.choice(list(UNIT_OF_COMMAND.values()))
        return [unit, self.expiry(unit)]

    def pattern(self) -> str:
        pattern = "".join(self.choices(PATTERN_PARTS, k=self.randrange(4)))
        # In Redis, `*` matches the empty key and `**` does not.
        return "*" if set(pattern) == {"*"} else pattern

    def scan_options(self) -> list[Word]:
        match: list[Word] = ["MATCH", self.pattern()]
        count, kind = (
            self.one_of(1, 3, 5000),
            self.one_of("string", "STRING", "hash", "set", "zset"),
        )
        return self.some_of(match, match, match, ["COUNT", count], ["TYPE", kind])

    def several(self, words: Sequence[Word]) -> list[Word]:
        return self.choices(words, k=self.randint(1, 4))

    def with_values(self, names: Sequence[Word]) -> list[Word]:
        return [word for name in self.several(names) for word in (name, self.value())]

    def offset(self) -> Word:
        return self.one_of(0, 0, 1, 2, -1, -2, 199, -300, 5000, "x")

    def score(self) -> Word:
        return self.one_of(*SCORES * 4, *NOT_SCORES, "", "1e400", "1e-400")

    def bounds(self, by_score: bool) -> list[Word]:
        if not by_score:
            return self.choices([0, 0, 1, 2, -1, -1, -2, -9, 9, *NUMBERS[-4:], "x"], k=2)
        scores = self.choices([*SCORES * 2, "-0", *["-inf", "+inf"] * 8, *NOT_SCORES], k=2)
        return [f"{self.one_of('', '', '(')}{score}" for score in scores]

    def score_arguments(self, name: str) -> list[Word]:
        limit: list[Word] = ["LIMIT", self.one_of(0, 0, 1, 2, -1), self.one_of(0, 1, 2, 9, -1, "x")]
        match name:
            case "ZADD":
                flags = self.some_of(["NX"], ["XX"], ["GT"], ["LT"], ["CH"], ["INCR"])
                members = [word for it in self.several(FIELDS) for word in (self.score(), it)]
                return [*self.choice([flags, []]), *members]
            case "ZINCRBY":
                return [self.score(), self.choice(FIELDS)]
            case "ZPOPMIN" | "ZPOPMAX":
                return self.choice([[], [], [0], [1], [2], [9], [-1], ["x"]])
            case "ZSCAN":
                return [0, *self.some_of(["MATCH", self.pattern()], ["COUNT", 100])]
            case "ZRANGE" if self.random() < 0.5:
                return [
                    *self.bounds(True),
                    "BYSCORE",
                    *self.some_of(["REV"], ["WITHSCORES"], limit),
                ]
            case "ZCOUNT" | "ZREMRANGEBYSCORE" | "ZREMRANGEBYRANK":
                return self.bounds(name != "ZREMRANGEBYRANK")
        options = self.some_of(["WITHSCORES"], ["WITHSCORES"], ["REV"], limit)
        return [*self.bounds(name.endswith("SCORE")), *options]

    def key_arguments(self, name: str, keys: list[bytes]) -> list[Word]:
        key, field = self.choice(keys), self.choice(FIELDS)
        match name:
            case "SET":
                expiries = self.expiry_option(), self.expiry_option(), ["KEEPTTL"]
                return [key, self.value(), *self.some_of(["NX"], ["XX"], ["GET"], *expiries)]
            case "GETEX":
                return [key, *self.some_of(self.expiry_option(), self.expiry_option(), ["PERSIST"])]
            case "SETEX" | "PSETEX":
                return [key, self.expiry("EX" if name == "SETEX" else "PX"), self.value()]
            case "MSETNX" if self.can_combine_keys:
                return self.with_values(keys)
            case "SETNX" | "MSETNX" | "GETSET":
                return [key, self.value()]
            case "INCRBY" | "DECRBY":
                return [key, self.number()]
            case "MSET":
                return self.with_values(keys)
            case "APPEND":
                return [key, self.one_of("", 1, "x" * 4000)]
            case "GETRANGE" | "SUBSTR":
                return [key, self.offset(), self.offset()]
            case "SETRANGE":
                return [key, self.offset(), self.one_of("", 1, "abc")]
            case "HSET" | "HMSET":
                return [key, *self.with_values(FIELDS)]
            case "HSETNX":
                return [key, field, self.value()]
            case "HINCRBY":
                return [key, field, self.number()]
            case "HSCAN" | "SSCAN":
                options = self.some_of(["MATCH", self.pattern()], ["COUNT", 100])
                return [key, self.one_of(0, 0, 0, "x"), *options]
            case "RENAME" | "RENAMENX":
                return [key, self.choice(keys)]
            case "RESTORE":
                return [key, *self.restore_arguments()]
            case "SUNIONSTORE":
                return [key, *(self.several(keys) if self.can_combine_keys else [key])]
        if name in ON_SCORES:
            return [key, *self.score_arguments(name)]
        if unit := UNIT_OF_COMMAND.get(name):
            return [key, self.expiry(unit), *self.some_of(["NX"], ["XX"], ["GT"], ["LT"])]
        if name in WITH_FIELDS:
            return [key, *self.several(FIELDS)]
        if name in WITH_KEYS:
            return self.several(keys)
        return [key, field] if name in WITH_ONE_FIELD else [key]

    def restore_arguments(self) -> list[Word]:
        payload = self.choice(self.payloads)
        options = self.some_of(["REPLACE"], ["REPLACE"], ["IDLETIME", 5])
        end_s = self.now_s + self.choice([-1, 20_000]) * DAY_S + DAY_S // 2
        forms: list[list[Word]] = [
            [0, payload, *options],
            [self.days.pop() * DAY_S * 1000, payload, *options],
            [end_s * 1000, payload, "ABSTTL", *options],
            [0, self.one_of(payload[1:], payload[:-1] + b"?", ""), "REPLACE"],
            [self.one_of(-1, "x"), payload, "REPLACE"],
        ]
        return self.choice(forms)

    def other_arguments(self, name: str) -> list[Word]:
        password = self.one_of(self.password, "wrong")
        client_name = self.one_of("web", "", "a b", "é")
        match name:
            case "KEYS":
                return [self.pattern()]
            case "CONFIG":
                return ["GET", self.one_of("databases", "databas?s", "nothing")]
            case "SCRIPT":
                return self.choice([["EXISTS", "0" * 40, "x"], ["FLUSH", "x"], ["nothing"]])
            case "PUBLISH" | "SPUBLISH":
                return ["unheard", self.value()]
            case "PING" | "ECHO":
                return [self.value()]
            case "SELECT":
                return [self.one_of(*DATABASES, 16, -1, "x", "01")]
            case "AUTH":
                return [*self.choice([[], ["default"]]), password]
            case "HELLO":
                options = self.some_of(["AUTH", "default", password], ["SETNAME", client_name])
                return [self.one_of(2, 3, 2, 3, 1, 4, "x"), *options]
            case "CLIENT":
                return self.choice([["ID"], ["GETNAME"], ["SETNAME", client_name], ["nothing"]])
            case "INFO":
                return [self.one_of("cluster", "CLUSTER", "nothing")]
            case "COMMAND":
                # Redis lists a sharded channel as a key. Here, every node serves it.
                # The ranks have the arity of Redis 7.2.
                differing = "SPUBLISH", "ZRANK", "ZREVRANK"
                names = [name for name in (*NAMES, *IN_BLOCKS) if name not in differing]
                return ["INFO", *self.sample([*names, "nothing"], 3)]
            # The valid forms of these two take several commands: see `compare_keys`.
            case "SCAN":
                wrong = self.choice([["COUNT", 0], ["COUNT", "x"], ["nothing", 1]])
                return [self.one_of(0, 0, "x", 2**64), *wrong, *self.scan_options()]
            case "DBSIZE":
                return ["a", "a"]
        return []

    def next_command(self, names: Sequence[str] = (*NAMES, "NOTHING")) -> Command:
        name = self.choice([*names, *FREQUENT])
        is_on_keys = name in ON_KEYS
        arguments = (
            self.key_arguments(name, self.keys) if is_on_keys else self.other_arguments(name)
        )
        if name not in ALWAYS_WELL_FORMED and self.random() < 0.1:
            arguments = self.choice([arguments[:-1], [*arguments, "extra"]])
        return command(self.any_case(name), *arguments)

    def command_on(self, keys: list[bytes]) -> Command:
        name = self.choice([*ON_KEYS, *FREQUENT])
        return command(name, *self.key_arguments(name, keys))

    def step_on(self, keys: list[bytes]) -> Command:
        makers = [self.command_on, self.call_in_script, self.calls_in_script]
        return self.choices(makers, [6, 1, 1])[0](keys)

    def transaction(self) -> list[Command]:
        names = [*ON_KEYS, "PING", "SELECT", "MULTI", "PUBLISH", "UNWATCH", "NOTHING"]
        queued = [self.next_command(names) for _ in range(self.randrange(6))]
        queued += [self.call_in_script(self.atomic_keys(self.keys))] * self.randrange(2)
        return [command("MULTI"), *queued, command(self.one_of(*["EXEC"] * 5, "DISCARD"))]

    def watch_phases(self) -> tuple[Command, list[Command], list[Command]]:
        """Returns a WATCH, commands that may change its keys, and the transaction."""
        keys = self.atomic_keys(self.keys)
        watch = command("WATCH", *self.atomic_keys(keys))
        between = [self.step_on(keys) for _ in range(self.randrange(3))]
        # Redis 7.0 writes a value whose date has passed, and so aborts although no key has changed.
        between = [step for step in between if not {b"EXAT", b"PXAT"} & {*map(bytes.upper, step)}]
        between += [command("UNWATCH")] * (self.random() < 0.1)
        queued = [self.step_on(keys) for _ in range(self.randrange(4))]
        queued += [watch] * (self.random() < 0.1)
        return watch, between, [command("MULTI"), *queued, command("EXEC")]

    def watched_transaction(self) -> list[Command]:
        watch, between, transaction = self.watch_phases()
        return [watch, *between, *transaction]

    def calls_in_script(self, keys: list[bytes]) -> Command:
        arguments: list[Word] = []
        for _ in range(self.randint(2, 6)):
            words = self.command_on(keys)
            arguments += [len(words), *words]
        return command("EVAL", RUN_COMMANDS, len(keys), *keys, *arguments)

    def call_in_script(self, keys: list[bytes]) -> Command:
        version, call = self.one_of(2, 3), self.one_of("call", "pcall")
        script = f"redis.setresp({version}) local reply = redis.{call}(unpack(ARGV))"
        script += " return reply == 2 ^ 63 and '2^63' or reply"
        return command("EVAL", script, len(keys), *keys, *self.command_on(keys))

    def script(self) -> list[Command]:
        text = self.choice(SCRIPTS)
        digest = hashlib.sha1(text.encode()).hexdigest()
        arguments: list[Word] = [1, "script", "first", 2]
        by_digest = command("EVALSHA", self.one_of(digest, digest.upper()), *arguments)
        load = self.choice([command("SCRIPT", "LOAD", text), command("EVAL", text, *arguments)])
        # Within a pipeline, Switchboard knows a script until it has tried to compile it.
        if text.endswith("+"):
            return [load]
        wrong_count = command("EVAL", text, self.one_of(-1, 9, "x"), "script")
        flush = self.choice([[], [], [wrong_count, command("SCRIPT", "FLUSH"), by_digest]])
        return [
            load,
            command("SCRIPT", "EXISTS", digest),
            by_digest,
            *flush,
            command("DEL", "script"),
        ]

    def float_sums(self) -> list[Command]:
        key, start = self.choice(self.keys), self.choice([*FLOATS, "x", " 1"])
        first = self.choice([["SET", key, start], ["HSET", key, "a", start], ["DEL", key]])
        forms: list[list[Word]] = [["INCRBYFLOAT", key], ["HINCRBYFLOAT", key, "a"]]
        steps = self.choices([*FLOATS * 2, *NOT_FLOATS], k=4)
        sums = [command(*self.choice(forms), step) for step in steps]
        return [command("DEL", key), command(*first), *sums]

    def sorted_set(self) -> list[Command]:
        """Many commands on one set, with the ranges of names while all its scores are equal."""
        key = self.choice(self.keys)
        names = ["-", "+", "[a", "(a", "[", "(ab", "[b", "a"]
        options = self.some_of(["REV"], ["LIMIT", 1, 2], ["WITHSCORES"])
        members = [word for member in FIELDS for word in (1, member)]
        start = [command("DEL", key), command("ZADD", key, *members)]
        start += [command("ZRANGE", key, *self.choices(names, k=2), "BYLEX", *options)]
        chosen = self.choices([*ON_SCORES, *["ZADD"] * 6, "ZRANK", "ZREVRANK", "ZREM"], k=20)
        return [*start, *(command(name, *self.key_arguments(name, [key])) for name in chosen)]

    def next_block(self) -> list[Command]:
        """One command, or some that belong together."""
        blocks = [
            (60, lambda: [self.next_command()]),
            (6, lambda: [self.call_in_script(self.atomic_keys(self.keys))]),
            (4, lambda: [self.calls_in_script(self.atomic_keys(self.keys))]),
            (5, self.transaction),
            (5, self.watched_transaction),
            (5, self.script),
            (2, self.float_sums),
            (3, self.sorted_set),
            (1, lambda: [command(self.one_of("FLUSHDB", "FLUSHALL"), *self.flush_options())]),
        ]
        weights, makers = zip(*blocks, strict=True)
        return self.choices(makers, weights)[0]()

    def flush_options(self) -> list[Word]:
        return self.some_of(["SYNC"], ["ASYNC"], ["nothing"])

    def subscriber_command(self) -> Command:
        name = self.choice(["", "P", "S"]) + self.choice(["SUBSCRIBE", "SUBSCRIBE", "UNSUBSCRIBE"])
        channels = self.several(CHANNEL_PATTERNS if name.startswith("P") else CHANNELS)
        others = [command(name), command("GET", "a"), command("PING"), command("PING", "x")]
        return self.choice([*[command(name, *channels)] * 6, *others])

    def subscription_queries(self) -> list[Command]:
        prefix = self.choice(["", "SHARD"])
        return [
            command("PUBSUB", f"{prefix}NUMSUB", *self.several(CHANNELS)),
            command("PUBSUB", f"{prefix}CHANNELS", *self.choice([[], ["n*"], ["?"]])),
            command("PUBSUB", "NUMPAT"),
            command("WAIT", *self.choice([["x", 0], [0, "x"], [0, -1]])),
        ]

    def deletion(self) -> list[Command]:
        """Creates the key `a`, and then removes it in one of the ways that there are."""
        write = self.choice(["SET a 1", "HSET a field 1", "SADD a member", "ZADD a 1 member"])
        return [command(*it.split()) for it in (write, *self.choice(REMOVALS).split(";"))]

    def large_value(self) -> Command:
        """Writes the key `dumped`, in sizes for each encoding that Redis has for its type."""
        count = self.choice([1, 5, 200, 600])
        bits = self.choice([6, 12, 15, 23, 31, 63])
        numbers: list[Word] = [self.randrange(-(2**bits), 2**bits) for _ in range(count)]
        texts = [self.randbytes(self.choice([1, 20])) * self.choice([1, 3]) for _ in range(count)]
        long = self.choice([self.randbytes(20_000), b"session " * 3000])
        items = self.choice([numbers, texts, [*numbers, *texts], [*texts, long]])
        fields = [word for pair in zip(items, reversed(items), strict=True) for word in pair]
        scored = [word for item in items for word in (self.choice(SCORES), item)]
        forms = [("SET", items[-1:]), ("SADD", items), ("HSET", fields), ("ZADD", scored)]
        name, words = self.choice(forms)
        return command(name, "dumped", *words)
