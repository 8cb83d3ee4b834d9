"""Answers `ok` if the commands of Spring Cloud Gateway's limiter and of Redisson's lock work.

The scripts make the calls of those libraries, in the order of their source.
"""

import os
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer

from replayed_libraries import new_id
from resp import Connection, expect

ADDRESS = os.environ["REDIS_URL"].removeprefix("redis://")
LEASE_MS = 120_000

TAKE_TOKENS = """
    redis.replicate_commands()
    local per_second, size, cost = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[4])
    local second = redis.call('TIME')[1]
    local left = tonumber(redis.call('HGET', KEYS[1], 'tokens')) or size
    local since = tonumber(redis.call('HGET', KEYS[1], 'timestamp')) or 0
    left = math.min(size, left + math.max(0, second - since) * per_second)
    local passes = left >= cost and 1 or 0
    redis.call('HSET', KEYS[1], 'tokens', left - passes * cost)
    redis.call('HSET', KEYS[1], 'timestamp', second)
    redis.call('EXPIRE', KEYS[1], math.floor(2 * size / per_second))
    return {passes, left - passes * cost}"""
LOCK = """
    local lock, lease, owner = KEYS[1], ARGV[1], ARGV[2]
    if redis.call('exists', lock) == 1 and redis.call('hexists', lock, owner) == 0 then
        return redis.call('pttl', lock)
    end
    redis.call('hincrby', lock, owner, 1)
    redis.call('pexpire', lock, lease)"""
UNLOCK = """
    local lock, channel, result, owner = KEYS[1], KEYS[2], KEYS[3], ARGV[3]
    local earlier = redis.call('get', result)
    if earlier then return tonumber(earlier) end
    if redis.call('hexists', lock, owner) == 0 then return nil end
    local is_free = redis.call('hincrby', lock, owner, -1) <= 0 and 1 or 0
    if is_free == 1 then
        redis.call('del', lock)
        redis.call(ARGV[4], channel, ARGV[1])
    else
        redis.call('pexpire', lock, ARGV[2])
    end
    redis.call('set', result, is_free, 'px', ARGV[5])
    return is_free"""


def check_gateway_limiter() -> None:
    """A request costs an hour's tokens, and the bucket holds those of five."""
    key = f"request_rate_limiter.{{{new_id()}}}"

    def request(_: int) -> int:
        return Connection(ADDRESS).ask("EVAL", TAKE_TOKENS, 1, key, 1, 5 * 3600, "", 3600)[0]

    with ThreadPoolExecutor(8) as threads:
        expect(sum(threads.map(request, range(8))), 5, "requests that pass the gateway")


def check_redisson_lock(prefix: str) -> None:
    """A lost leader closes the connection of a waiter, and Redisson then subscribes again."""
    is_notified = pass_redisson_lock(prefix) or pass_redisson_lock(prefix)
    assert is_notified, "two waiters in a row have lost their connections"


def pass_redisson_lock(prefix: str) -> bool:
    """Returns False if the waiter's connection was closed.

    Redisson uses sharded channels, with the prefix S, if the server has them.
    """
    redis, waiter, name = Connection(ADDRESS), Connection(ADDRESS), new_id()
    channel = f"redisson_lock__channel:{{{name}}}"
    expect(redis.ask("PUBSUB", "SHARDNUMSUB"), [], "the probe for sharded channels")

    def lock(owner: str) -> int | None:
        return redis.ask("EVAL", LOCK, 1, name, LEASE_MS, owner)

    def unlock(owner: str) -> int | None:
        keys = name, channel, f"redisson_unlock_latch:{{{name}}}:{new_id()}"
        return redis.ask("EVAL", UNLOCK, 3, *keys, 0, LEASE_MS, owner, f"{prefix}PUBLISH", LEASE_MS)

    expect([lock("a:1"), lock("a:1")], [None, None], "locking twice")
    assert lock("b:1"), "a second owner has got the lock"
    try:
        waiter.ask(f"{prefix}SUBSCRIBE", channel)
    except ConnectionError:
        return False
    expect([unlock("b:1"), unlock("a:1"), unlock("a:1")], [None, 0, 1], "unlocking")
    try:
        expect(waiter.read()[1][2], (b"$", b"0"), "the message for those who wait")
    except ConnectionError:
        return False
    expect([lock("b:1"), unlock("b:1")], [None, 1], "the next owner")
    return True


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        check_gateway_limiter()
        for prefix in "", "S":
            check_redisson_lock(prefix)
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(b"ok")


server = HTTPServer(("127.0.0.1", 0), Handler)
print(f"http://127.0.0.1:{server.server_port}", flush=True)
server.serve_forever()
