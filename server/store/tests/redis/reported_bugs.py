"""Cases from the bug reports of other stores and clients. Run by scripts/redis-replies.

A case runs on Switchboard and on Redis, and the replies must be equal. Its source is an issue or
a pull request on GitHub. `@` in a key stands for a hash tag, which is empty with one shard.
"""

import hashlib
import shlex
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from resp import Command, Connection, ErrorReply, Reply, command, decode, expect

SHARDS, PASSWORD, REDIS, *NODES = sys.argv[1:]
HAS_ONE_SHARD = SHARDS == "1"
TAG = "" if HAS_ONE_SHARD else "{tag}"


def parse(pipeline: str) -> list[Command]:
    return [command(*shlex.split(text)) for text in pipeline.replace("@", TAG).split(";")]


class Client:
    def __init__(self, address: str, transcript: list[tuple[Command, Reply]]) -> None:
        self.connection = Connection(address)
        self.connection.ask("AUTH", PASSWORD)
        self.is_redis = address == REDIS
        self.transcript = transcript

    def compare(self, pipeline: str) -> None:
        commands = parse(pipeline)
        self.transcript += zip(commands, self.connection.call(*commands), strict=True)

    def ask(self, pipeline: str) -> Any:
        """Returns the last reply, and compares none."""
        return [decode(reply) for reply in self.connection.call(*parse(pipeline))][-1]

    def expect_refusal(self, pipeline: str, code: str) -> None:
        """For commands that only Switchboard refuses. Redis does not get them."""
        if not self.is_redis:
            replies = self.connection.call(*parse(pipeline))
            errors = [text.decode() for marker, text in replies if marker == b"-"]
            assert any(code in error for error in errors), f"`{pipeline}` got {replies}"


Case = Callable[[Client, Client], None]
CASES: dict[Case, str] = {}


def reported(source: str, applies: bool = True) -> Callable[[Case], Case]:
    def register(case: Case) -> Case:
        if applies:
            CASES[case] = source
        return case

    return register


@reported("dragonflydb/dragonfly#3556, #4024")
def watch_guards_a_key_that_the_transaction_does_not_use(first: Client, second: Client) -> None:
    """Each client writes its own key unless the other's key changes. Exactly one may succeed."""
    with ThreadPoolExecutor(2) as threads:
        for _ in range(5):
            first.compare("WATCH @b; MULTI; INCR @a")
            second.compare("WATCH @a; MULTI; INCR @b")
            replies = list(threads.map(Client.ask, [first, second], ["EXEC"] * 2))
            expect(replies.count(None), 1, "aborted transactions")


@reported("cunla/fakeredis-py#561, on Dragonfly")
def watch_ignores_writes_without_effect(first: Client, second: Client) -> None:
    first.compare("SET @a 1; SADD @b x; WATCH @a @b @c")
    second.compare("SET @a 2 NX; SREM @b y; SADD @b x; MSETNX @c 1 @a 2; DEL @c; RENAMENX @a @b")
    first.compare("MULTI; INCR @a; EXEC")


@reported("cunla/fakeredis-py#561, on Dragonfly")
def transaction_keeps_queueing_after_an_error(client: Client, _: Client) -> None:
    client.compare("MULTI; SET @a 1; GET; SET @b 1; EXEC; MULTI; MGET @a @b; EXEC")


@reported("dragonflydb/dragonfly#457, #467, #4071")
def transaction_loads_and_runs_a_script(client: Client, _: Client) -> None:
    script = "return redis.call('RENAME', KEYS[1], KEYS[2])"
    digest = hashlib.sha1(script.encode()).hexdigest()
    client.compare(f'SCRIPT FLUSH; MULTI; SET @a 1; SCRIPT LOAD "{script}"')
    client.compare(f"EVALSHA {digest} 2 @a @b; MGET @a @b; EXEC")


@reported("dragonflydb/dragonfly#3230", applies=HAS_ONE_SHARD)
def transaction_runs_a_script_that_declares_no_keys(client: Client, _: Client) -> None:
    client.compare("""MULTI; SET a b; EVAL "return redis.call('INCR', redis.call('GET', 'a'))" 0""")
    client.compare("""EVAL "return (pcall(redis.call, 'GET', KEYS[1]))" 0; GET b; EXEC""")


@reported("dragonflydb/dragonfly#1245")
def subscriptions_keep_their_place_in_a_pipeline(client: Client, _: Client) -> None:
    client.ask("HELLO 3")
    client.compare("INCR a; SUBSCRIBE news; INCR b; MGET a b; PSUBSCRIBE n*; INCR a")


@reported("apache/kvrocks#487, #1287")
def transaction_shows_its_writes_only_to_itself(writer: Client, reader: Client) -> None:
    writer.compare("MSET @a 0 @b 0")
    transfers = ";".join(["MULTI; DECR @a; MGET @a @b; INCR @b; EXEC"] * 10)
    with ThreadPoolExecutor(1) as threads:
        writing = threads.submit(writer.compare, transfers)
        while not writing.done():
            expect(sum(map(int, reader.ask("MGET @a @b"))), 0, "sum of both accounts")
        writing.result()


@reported("apache/kvrocks#3555")
def command_beyond_a_limit_leaves_no_part_of_its_writes(client: Client, _: Client) -> None:
    client.compare("HSET @a small old")
    if not client.is_redis:
        write = command("HSET", f"{TAG}a", "small", "new", "large", bytes(2 << 20))
        client.connection.call(command("MULTI"), write, command("EXEC"))
    client.compare("HGETALL @a")


@reported("apache/kvrocks#3556")
def failed_script_keeps_its_earlier_writes(client: Client, _: Client) -> None:
    script = "redis.call('SET', KEYS[1], 1) redis.call('INCR', KEYS[2])"
    client.compare(f'MULTI; SADD @b x; EVAL "{script}" 2 @a @b; SET @c 1; EXEC; MGET @a @c')


@reported("microsoft/garnet#980, redis/redis#11940")
def msetnx_writes_all_keys_or_none(client: Client, _: Client) -> None:
    client.compare("MSETNX @a 1 @b 2 @a 3; MSETNX @c 4 @b 5; MGET @a @b @c")


@reported("microsoft/garnet#1677")
def watch_notices_the_removal_of_the_last_member(first: Client, second: Client) -> None:
    first.compare("SADD @a x; HSET @b x 1")
    for removal in "SREM @a x", "HDEL @b x", "SADD @a x; SREM @a x":
        first.compare("WATCH @a @b")
        second.compare(removal)
        first.compare("MULTI; INCR @c; EXEC")


@reported("microsoft/garnet#715", applies=HAS_ONE_SHARD)
def transaction_selects_a_database(client: Client, _: Client) -> None:
    client.compare("MULTI; SET a 0; SELECT 1; SET a 1; EXEC; GET a; SELECT 0; GET a")


@reported("Snapchat/KeyDB#562")
def script_that_lists_keys_does_no_harm(client: Client, _: Client) -> None:
    client.compare("SET @a 1")
    for call in "'KEYS', '*'", "'SCAN', 0", "'DBSIZE'", "'FLUSHDB'", "'FLUSHALL'":
        client.expect_refusal(f'EVAL "return redis.call({call})" 1 @a', "")
    client.compare("GET @a")


@reported("redis/redis#7918, #9068")
def watch_notices_an_expiry(client: Client, _: Client) -> None:
    lifetime_ms = 50
    while not client.ask(f"UNWATCH; SET @a 1 PX {lifetime_ms}; WATCH @a; EXISTS @a"):
        lifetime_ms *= 2
    client.compare("MULTI; INCR @b")
    time.sleep(2 * lifetime_ms / 1000)
    client.compare("EXEC; MGET @a @b")


@reported("redis/redis#9194, #9234")
def watch_ignores_an_earlier_expiry(client: Client, _: Client) -> None:
    client.compare("SET @a 1 PX 1")
    time.sleep(0.02)
    client.compare("WATCH @a; GET @a; MULTI; INCR @a; INCR @b; EXEC; TTL @a")


@reported("redis/redis#10300")
def no_key_expires_during_a_script(client: Client, _: Client) -> None:
    script = """
        redis.call('SET', KEYS[1], 1, 'PX', 1)
        for _ = 1, 5e5 do end
        return {redis.call('RENAME', KEYS[1], KEYS[2]), redis.call('GET', KEYS[2])}
    """
    client.compare(f'EVAL "{script}" 2 @a @b')


@reported("valkey-io/valkey#4343", applies=not HAS_ONE_SHARD)
def watch_with_another_tag_is_refused(client: Client, _: Client) -> None:
    # Some of these tags are in the shard of the watched key, which must make no difference.
    for tag in range(8):
        client.expect_refusal(f"WATCH @a; MULTI; SET {{{tag}}}b 1; EXEC", "CROSSSLOT")
    client.compare("KEYS *")


@reported("dragonflydb/dragonfly#1487, redis/redis#6027")
def tag_ends_at_the_first_closing_brace(client: Client, _: Client) -> None:
    client.compare("MSETNX a{x} {y} }{x} {z} {x}{y} 1 {x}} 2; MGET a{x} }{x} {x}{y} {x}}")
    client.compare("MSETNX a{{x}} 1 b{{x}y} 2; GET a{{x}}; GET b{{x}y}")


@reported("redis/ioredis#2172, redisson/redisson#970, #2896", applies=not HAS_ONE_SHARD)
def empty_or_open_braces_are_no_tag(client: Client, _: Client) -> None:
    for braces in "{}", "{}{x}", "{}x}", "{x", "}x{":
        client.expect_refusal(f"MSETNX a{braces} 1 b{braces} 1", "CROSSSLOT")
        client.compare(f"INCR a{braces}; MGET a{braces} b{braces}")


@reported("Yipit/dredis#34, redis/redis#6089, #15812, fppt/jedis-mock#480")
def scores_keep_their_order_and_their_digits(client: Client, _: Client) -> None:
    client.compare("ZADD z -2 a -3 b -0 c 0 d 3.25 e 20190509102112650 f; ZRANGE z 0 -1 WITHSCORES")


@reported("fppt/jedis-mock#311, redis/redis#14043, dragonflydb/dragonfly#5204")
def negative_limits_and_inverted_ranges(client: Client, _: Client) -> None:
    client.compare("ZADD z " + " ".join(f"{number} m{number}" for number in range(1000)))
    client.compare("ZRANGEBYSCORE z 0 9 LIMIT 0 -1; ZRANGEBYSCORE z 0 9 LIMIT -1 5")
    client.compare("ZCOUNT z 945 261; ZREMRANGEBYSCORE z 945 261; ZREVRANGEBYSCORE z 261 945")


@reported("dragonflydb/dragonfly#13, #8089")
def comparisons_hold_for_long_members(client: Client, _: Client) -> None:
    name = "a" * 2000
    client.compare(f"ZADD z GT 10 {name}; ZADD z GT 3 {name}; ZADD z LT GT 1 x; ZSCORE z {name}")


@reported("redis/redis#6543, RedisLabsModules/redex#14")
def no_sorted_set_stays_empty(client: Client, _: Client) -> None:
    for removal in "ZPOPMIN z 5", "ZREM z a", "ZREMRANGEBYRANK z 0 -1":
        client.compare(f"ZADD z 1 a; {removal}; {removal}; ZADD z XX 1 a; TYPE z")


@reported("socketio/socket.io-redis-adapter#267")
def subscribers_of_other_nodes_count(client: Client, other: Client) -> None:
    other.compare("SUBSCRIBE requests")
    client.compare("PUBSUB NUMSUB requests; PUBSUB CHANNELS req*")


def record(case: Case, addresses: list[str]) -> list[tuple[Command, Reply]]:
    transcript: list[tuple[Command, Reply]] = []
    first = Client(addresses[0], transcript)
    first.ask("FLUSHALL")
    case(first, Client(addresses[-1], transcript))
    return transcript


def main() -> None:
    failures = 0
    for case, source in CASES.items():
        expected = record(case, [REDIS])
        try:
            for (words, ours), (_, reply) in zip(record(case, NODES), expected, strict=True):
                expect(ours, reply, b" ".join(words).decode())
        except (AssertionError, ErrorReply) as error:
            failures += 1
            print(f"{case.__name__} ({source}): {error}")
    if failures:
        sys.exit(f"{failures} of {len(CASES)} cases from bug reports have failed")
    print(f"{len(CASES)} cases from bug reports have passed")


main()
