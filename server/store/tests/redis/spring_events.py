"""Begins and ends sessions of Spring's indexed repository at one node until SIGTERM, and expects
their events at another:  spring_events.py WRITER LISTENER
"""

import signal
import sys
import threading
import time
from collections import Counter

from replayed_libraries import Session, SpringIndexed, new_id
from resp import command, decode, expect

PREFIX = new_id()


def next_event(listener: SpringIndexed) -> tuple[str, str]:
    """Skips the events of other programs' keys."""
    while True:
        channel, key = decode(listener.redis.read())[-2:]
        if channel.startswith(listener.CREATED + PREFIX):
            return "created", channel.removeprefix(listener.CREATED)
        if key.startswith(listener.MARKER + PREFIX):
            return channel.rpartition(":")[2], key.removeprefix(listener.MARKER)


def main(writer_address: str, listener_address: str) -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    writer, reader = SpringIndexed(writer_address), SpringIndexed(listener_address)
    listener = SpringIndexed(listener_address)
    writer.enable_events()
    listener.redis.call(command("SUBSCRIBE", "__keyevent@0__:del"))
    listener.redis.call(command("SUBSCRIBE", "__keyevent@0__:expired"))
    reply = listener.redis.ask("PSUBSCRIBE", f"{listener.CREATED}*")
    # The events of other programs can come before a confirmation.
    while reply[0] != "psubscribe":
        reply = decode(listener.redis.read())
    expected: list[tuple[str, str]] = []
    while not stop.is_set():
        first, second, brief = (PREFIX + new_id() for _ in range(3))
        writer.save(Session(first, data={"count": "0"}))
        # A new id at the login must not look like the end of a session.
        writer.save(session := Session(second, first, {"user": PREFIX}))
        writer.delete(session)
        writer.save(Session(brief, data={"count": "0"}, lifetime_s=1))
        expected += [("created", first), ("del", second), ("created", brief), ("expired", brief)]
        print("listening", flush=True)
        time.sleep(0.05)
    missing = Counter(expected)
    while missing.total():
        try:
            event = next_event(listener)
        except TimeoutError:
            sys.exit(f"{missing.total()} of {len(expected)} events are missing: {[*+missing]}")
        expect(missing[event], 1, f"times that {event} is due")
        missing[event] -= 1
        # Spring reads the session for its listeners, and drops the event if it is gone.
        if event[0] != "created":
            assert reader.redis.ask("HGETALL", reader.KEY + event[1]), f"no session for {event}"
    print(f"{len(expected)} events of Spring arrived")


main(*sys.argv[1:])
