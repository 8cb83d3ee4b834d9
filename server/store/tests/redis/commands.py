"""Random commands whose effects do not depend on the time at which they run."""

import random
import time

Word = bytes | str | int
Command = list[bytes]

KEYS = [b"", b"a", b"b", b"ab", b"A", b"sess:a", b"sess:b", b"a*", b"[a]", b"a\\", b"a b", b"-"]
KEYS += [b"\0", b"\xff\r\n\x80", "é".encode(), b"k" * 1024]
NUMBERS = [0, 1, -1, 7, 2**31, 2**53 + 1, 2**63 - 1, 2**63 - 2, -(2**63), 1 - 2**63]
NOT_NUMBERS = ["", "x", "1.5", "+1", "01", "-0", " 1", "1 ", "1e3", 2**63, -(2**63) - 1]
PATTERN_PARTS = ["*", "*", "?", "a", "b", "sess:", "[ab]", "[^a]", "[b-A]", "[a-]", "[]", "[a", "]"]
PATTERN_PARTS += ["\\*", "\\[", "\\", "[\\]]", "\0", "é"]
UNIT_OF_COMMAND = {"EXPIRE": "EX", "PEXPIRE": "PX", "EXPIREAT": "EXAT", "PEXPIREAT": "PXAT"}
WITH_ONE_KEY = ["GET", "GETDEL", "TYPE", "STRLEN", "TTL", "PTTL", "PERSIST", "INCR", "DECR"]
WITH_KEYS = ["MGET", "DEL", "UNLINK", "EXISTS"]
NAMES = [*WITH_ONE_KEY, *WITH_KEYS, *UNIT_OF_COMMAND, "SET", "GETEX", "SETEX", "PSETEX", "SETNX"]
NAMES += ["INCRBY", "DECRBY", "SCAN", "DBSIZE", "HELLO", "AUTH", "PING", "ECHO", "SELECT"]
NAMES += ["CLIENT", "INFO", "COMMAND"]
DATABASES = [0, 1, 15]
DAY_S = 86_400


def command(*words: Word) -> Command:
    return [word if isinstance(word, bytes) else str(word).encode() for word in words]


class CommandSource(random.Random):
    def begin(self, password: str) -> None:
        self.password, self.now_s = password, int(time.time())
        self.keys = self.sample(KEYS, self.choice([2, 5, len(KEYS)]))
        # No duration is used twice, because GT and LT would then compare two clock readings.
        self.days = self.sample(range(1, 50_000), 5_000)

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

    def scan_options(self) -> list[Word]:
        pattern = "".join(self.choices(PATTERN_PARTS, k=self.randrange(4)))
        # In Redis, `*` matches the empty key and `**` does not.
        match: list[Word] = ["MATCH", "*" if set(pattern) == {"*"} else pattern]
        count, kind = self.one_of(1, 3, 5000), self.one_of("string", "STRING", "hash")
        return self.some_of(match, match, match, ["COUNT", count], ["TYPE", kind])

    def arguments(self, name: str) -> list[Word]:
        key, password = self.choice(self.keys), self.one_of(self.password, "wrong")
        client_name = self.one_of("web", "", "a b", "é")
        match name:
            case "SET":
                expiries = self.expiry_option(), self.expiry_option(), ["KEEPTTL"]
                return [key, self.value(), *self.some_of(["NX"], ["XX"], ["GET"], *expiries)]
            case "GETEX":
                return [key, *self.some_of(self.expiry_option(), self.expiry_option(), ["PERSIST"])]
            case "SETEX" | "PSETEX":
                return [key, self.expiry("EX" if name == "SETEX" else "PX"), self.value()]
            case "SETNX":
                return [key, self.value()]
            case "INCRBY" | "DECRBY":
                return [key, self.number()]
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
                return ["INFO", *self.sample([*NAMES, "QUIT", "nothing"], 3)]
            # The valid forms of these two take several commands: see `compare_keys`.
            case "SCAN":
                wrong = self.choice([["COUNT", 0], ["COUNT", "x"], ["nothing", 1]])
                return [self.one_of(0, 0, "x", 2**64), *wrong, *self.scan_options()]
            case "DBSIZE":
                return [key, key]
        if unit := UNIT_OF_COMMAND.get(name):
            return [key, self.expiry(unit), *self.some_of(["NX"], ["XX"], ["GT"], ["LT"])]
        return [*self.choices(self.keys, k=self.randint(1, 4))] if name in WITH_KEYS else [key]

    def next_command(self) -> Command:
        name = self.choice([*NAMES, *["SET"] * 10, "GET", "GETEX", "PTTL", "PTTL", "NOTHING"])
        arguments = self.arguments(name)
        if name != "INFO" and self.random() < 0.1:
            arguments = self.choice([arguments[:-1], [*arguments, "extra"]])
        return command(self.any_case(name), *arguments)
