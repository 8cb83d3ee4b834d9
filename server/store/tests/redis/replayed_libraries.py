"""Sends the commands of session libraries that are not installed, in the order of their source.

These are Spring Session 4.1, the distributed cache of ASP.NET Core on StackExchange.Redis 3.1, and
Magento's handler, php-redis-session-abstract 2.1. Only the bytes of the values differ.
"""

import json
import time
import uuid
from dataclasses import dataclass, field

from resp import Connection, Word, command, expect, pairs

LIFETIME_S = 1800


def new_id() -> str:
    return uuid.uuid4().hex


@dataclass
class Session:
    """`stored_id` is the id under which the session was loaded, or empty."""

    id: str = field(default_factory=new_id)
    stored_id: str = ""
    data: dict[str, str] = field(default_factory=dict)
    lifetime_s: int = LIFETIME_S


class Library:
    def __init__(self, address: str) -> None:
        self.redis = Connection(address)

    def load(self, session_id: str) -> dict[str, str]:
        raise NotImplementedError

    def save(self, session: Session) -> None:
        raise NotImplementedError

    def delete(self, session: Session) -> None:
        raise NotImplementedError


class Spring(Library):
    """RedisSessionRepository on Lettuce. An attribute is a field, and a new id renames the key."""

    KEY = "spring:session:sessions:"

    def __init__(self, address: str) -> None:
        super().__init__(address)
        self.redis.ask("HELLO", 3)
        # Lettuce ignores an error here.
        self.redis.call(command("CLIENT", "SETINFO", "lib-name", "Lettuce"))

    def load(self, session_id: str) -> dict[str, str]:
        fields = dict(pairs(self.redis.ask("HGETALL", self.KEY + session_id)))
        return {} if fields.pop("maxInactiveInterval", "0") == "0" else fields

    def write_fields(self, session: Session) -> None:
        fields = {**session.data, "maxInactiveInterval": session.lifetime_s}
        words = [word for pair in fields.items() for word in pair]
        expect(self.redis.ask("HMSET", self.KEY + session.id, *words), "OK", "HMSET")

    def rename(self, prefix: str, session: Session) -> None:
        self.redis.ask("RENAME", prefix + session.stored_id, prefix + session.id)
        assert self.redis.ask("TTL", prefix + session.id) > 0, "RENAME has lost the lifetime"

    def save(self, session: Session) -> None:
        if session.stored_id:
            expect(self.redis.ask("EXISTS", self.KEY + session.stored_id), 1, "EXISTS")
            if session.id != session.stored_id:
                self.rename(self.KEY, session)
        self.write_fields(session)
        end_ms = int(time.time() + session.lifetime_s) * 1000
        expect(self.redis.ask("PEXPIREAT", self.KEY + session.id, end_ms), 1, "PEXPIREAT")

    def delete(self, session: Session) -> None:
        expect(self.redis.ask("DEL", self.KEY + session.id), 1, "DEL")


class SpringIndexed(Spring):
    """RedisIndexedSessionRepository.

    The hash outlives the session by five minutes. An empty string has the true lifetime, and its
    events end the session. Sets hold the sessions of each user, and those that end in each minute.
    """

    MARKER = f"{Spring.KEY}expires:"
    USER = "spring:session:index:principal:"
    CREATED = "spring:session:event:0:created:"
    GRACE_S = 300

    def enable_events(self) -> None:
        [_, letters] = self.redis.ask("CONFIG", "GET", "notify-keyspace-events")
        if missing := "".join(letter for letter in "Egx" if letter not in letters):
            self.redis.ask("CONFIG", "SET", "notify-keyspace-events", letters + missing)

    def minute_key(self, session: Session) -> str:
        return f"spring:session:expirations:{int(time.time() + session.lifetime_s) // 60 + 1}"

    def save(self, session: Session) -> None:
        ask, marker, user = self.redis.ask, self.MARKER + session.id, session.data.get("user")
        if session.stored_id not in ("", session.id):
            self.rename(self.KEY, session)
            self.rename(self.MARKER, session)
        self.write_fields(session)
        if user and session.id != session.stored_id:
            expect(ask("SADD", self.USER + user, session.id), 1, "SADD")
        if not session.stored_id:
            ask("PUBLISH", self.CREATED + session.id, json.dumps(session.data))
        if session.lifetime_s:
            expect(ask("APPEND", marker, ""), 0, "APPEND")
            expect(ask("PEXPIRE", marker, session.lifetime_s * 1000), 1, "PEXPIRE of the marker")
        else:
            ask("DEL", marker)
        kept_ms = (session.lifetime_s + self.GRACE_S) * 1000
        expect(ask("PEXPIRE", self.KEY + session.id, kept_ms), 1, "PEXPIRE of the hash")
        self.add_expiration(session, kept_ms)

    def add_expiration(self, session: Session, kept_ms: int) -> None:
        self.redis.ask("PEXPIRE", self.minute_key(session), kept_ms)
        self.redis.ask("SADD", self.minute_key(session), f"expires:{session.id}")

    def remove_expiration(self, session: Session) -> None:
        self.redis.ask("SREM", self.minute_key(session), f"expires:{session.id}")

    def delete(self, session: Session) -> None:
        ask, index = self.redis.ask, self.USER + session.data["user"]
        assert session.id in ask("SMEMBERS", index), "the session is not among those of its user"
        expect(ask("SREM", index, session.id), 1, "SREM")
        self.remove_expiration(session)
        expect(ask("DEL", self.MARKER + session.id), 1, "DEL")
        self.save(Session(session.id, session.id, session.data, lifetime_s=0))


class SpringSorted(SpringIndexed):
    """The same with SortedSetRedisSessionExpirationStore: one sorted set has all ends."""

    EXPIRATIONS = f"{Spring.KEY}expirations"

    def add_expiration(self, session: Session, _: int) -> None:
        ask, now_ms = self.redis.ask, int(time.time() * 1000)
        # Java writes such a number with an exponent.
        ask("ZADD", self.EXPIRATIONS, f"{now_ms + session.lifetime_s * 1000:.12E}", session.id)
        ended = ask("ZREVRANGEBYSCORE", self.EXPIRATIONS, now_ms, "0.0", "LIMIT", 0, 100)
        expect(session.id in ended, not session.lifetime_s, "the clean-up finds the session")
        if ended:
            ask("EXISTS", self.MARKER + ended[0])

    def remove_expiration(self, session: Session) -> None:
        expect(self.redis.ask("ZREM", self.EXPIRATIONS, session.id), 1, "ZREM")


class AspNet(Library):
    """The session is one field of a hash. Older versions write it with a script."""

    SCRIPT = """
        redis.call('HSET', KEYS[1], unpack(ARGV, 2))
        redis.call('EXPIRE', KEYS[1], ARGV[1])
        return 1"""

    def __init__(self, address: str) -> None:
        super().__init__(address)
        ask, tracer = self.redis.ask, new_id()
        ask("HELLO", 3)
        ask("CLIENT", "SETNAME", "web-1")
        assert ask("CLIENT", "ID") > 0
        for name in "timeout", "replica-read-only":
            ask("CONFIG", "GET", name)
        expect(ask("CONFIG", "GET", "databases"), ["databases", "16"], "CONFIG GET")
        refusals = self.redis.call(command("SENTINEL", "MASTERS"), command("CLUSTER", "NODES"))
        expect([marker for marker, _ in refusals], [b"-", b"-"], "SENTINEL and CLUSTER")
        info = ask("INFO", "replication") + ask("INFO", "server")
        for line in "role:master", "redis_mode:standalone", "redis_version:", "run_id:":
            assert f"\n{line}" in info, f"INFO lacks {line}"
        expect(ask("GET", "__Booksleeve_TieBreak"), None, "GET")
        expect(ask("ECHO", tracer), tracer, "ECHO")
        # With RESP3, the connection subscribes and still carries commands.
        expect(ask("SUBSCRIBE", "__Booksleeve_MasterChanged")[2], 1, "SUBSCRIBE")
        self.script_hash, self.saves = ask("SCRIPT", "LOAD", self.SCRIPT), 0

    def load(self, session_id: str) -> dict[str, str]:
        _, sliding, data = self.redis.ask("HMGET", session_id, "absexp", "sldexp", "data")
        if sliding:
            expect(self.redis.ask("EXPIRE", session_id, sliding), 1, "EXPIRE")
        return json.loads(data or "{}")

    def save(self, session: Session) -> None:
        if session.stored_id not in ("", session.id):
            self.delete(Session(session.stored_id))
        fields: list[Word] = ["absexp", -1, "sldexp", LIFETIME_S, "data", json.dumps(session.data)]
        self.saves += 1
        if self.saves % 2:
            write: list[Word] = ["HMSET", session.id, *fields]
            expect(self.redis.pipeline(write, ["EXPIRE", session.id, LIFETIME_S]), ["OK", 1], "set")
        else:
            written = self.redis.ask(
                "EVALSHA", self.script_hash, 1, session.id, LIFETIME_S, *fields
            )
            expect(written, 1, "EVALSHA")

    def delete(self, session: Session) -> None:
        expect(self.redis.ask("UNLINK", session.id), 1, "UNLINK")


class Magento(Library):
    """A counter in the hash is the lock: the request that raises it to 1 owns the session."""

    DATABASE = 4
    owner = ""

    def load(self, session_id: str) -> dict[str, str]:
        ask, key, has_waited = self.redis.ask, f"sess_{session_id}", False
        ask("SELECT", self.DATABASE)
        while ask("HINCRBY", key, "lock", 1) != 1:
            if not has_waited:
                ask("HINCRBY", key, "wait", 1)
            has_waited = True
            time.sleep(0.02)
        data, _ = ask("HMGET", key, "data", "writes")
        if has_waited:
            assert ask("HINCRBY", key, "wait", -1) >= 0
        self.owner = new_id()
        owned: list[Word] = ["HMSET", key, "pid", self.owner, "lock", 1, "req", "GET /"]
        self.redis.pipeline(owned, ["EXPIRE", key, 6 * 3600])
        return json.loads(data or "{}")

    def save(self, session: Session) -> None:
        if session.stored_id not in ("", session.id):
            self.delete(Session(session.stored_id))
        key, select = f"sess_{session.id}", ["SELECT", self.DATABASE]
        self.redis.ask(*select)
        assert self.redis.ask("HGET", key, "pid") in (None, self.owner), "the lock was taken"
        write: list[Word] = ["HMSET", key, "data", json.dumps(session.data), "lock", 0]
        count: list[Word] = ["HINCRBY", key, "writes", 1]
        self.redis.pipeline(select, write, count, ["EXPIRE", key, LIFETIME_S])

    def delete(self, session: Session) -> None:
        self.redis.pipeline(["SELECT", self.DATABASE], ["UNLINK", f"sess_{session.id}"])
