"""The clients of `scripts/resize-under-load`: visitors of a web site, and a back end that sends
messages. In the end, all that the store has acknowledged must be there.

    resize_traffic.py PHASE_FILE VISITS_PER_SECOND
"""

import json
import os
import sys
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

from resp import Connection, ErrorReply, expect

PHASE_FILE, RATE = Path(sys.argv[1]), int(sys.argv[2])
VISITORS, OLD_SESSIONS, RECIPIENTS = 4, 6000, 40
PAGE = "x" * 1000
MESSAGES_PER_SECOND = 20

latencies = defaultdict(list)
errors = Counter()


def read_phase(turn):
    """The name of the phase, and the Redis and HTTP address of one of its nodes."""
    name, *nodes = PHASE_FILE.read_text().splitlines()
    return name, *nodes[turn % len(nodes)].split()


def repeat(kind, per_second, turn, attempt):
    """Makes attempts until the end, each again at another node if it fails. Returns their count."""
    number = 0
    while (phase := read_phase(turn)[0]) != "end":
        began = time.monotonic()
        while True:
            try:
                attempt(number, *read_phase(turn)[1:])
                break
            except (OSError, ErrorReply):
                errors[phase, kind] += 1
                turn += 1
                time.sleep(0.05)
        latencies[phase, kind].append(time.monotonic() - began)
        time.sleep(max(0, began + 1 / per_second - time.monotonic()))
        number += 1
    return number


def visit(visitor):
    """Each visit reads the session of the one before, and writes a new one."""
    connections = {}

    def attempt(number, address, _):
        connection = connections.pop(address, None) or Connection(address)
        read = ["GET", f"session:{visitor}:{number - 1}"]
        write = ["SET", f"session:{visitor}:{number}", number, "EX", 3600]
        before, _ = connection.pipeline(read, write)
        expect(before, str(number - 1) if number else None, "the session before")
        connections[address] = connection

    return repeat("visits", RATE / VISITORS, visitor, attempt)


def call(address, path, body=None):
    headers = {"Authorization": f"Bearer {os.environ['API_KEY']}"}
    request = Request(f"http://{address}/v1/{path}", body and json.dumps(body).encode(), headers)
    return json.load(build_opener(ProxyHandler({})).open(request, timeout=30))


def send(number, _, address):
    call(
        address, "messages", {"to": f"user-{number % RECIPIENTS}", "text": "hi", "id": str(number)}
    )


old_sessions = {f"old:{number}": PAGE for number in range(OLD_SESSIONS)}
Connection(read_phase(0)[1]).pipeline(*(["SET", *session] for session in old_sessions.items()))
print("ready", flush=True)
with ThreadPoolExecutor(VISITORS + 1) as threads:
    sender = threads.submit(repeat, "messages", MESSAGES_PER_SECOND, 0, send)
    visits = list(threads.map(visit, range(VISITORS)))

_, redis, http = read_phase(0)
sessions = dict(old_sessions)
for visitor, total in enumerate(visits):
    sessions |= {f"session:{visitor}:{number}": str(number) for number in range(total)}
connection, keys = Connection(redis), list(sessions)
for at in range(0, len(keys), 500):
    part = keys[at : at + 500]
    expect(connection.ask("MGET", *part), [sessions[key] for key in part], "the sessions")
waiting = sum(call(http, f"users/user-{number}")["messages"] for number in range(RECIPIENTS))
expect(waiting, sender.result(), "the messages")

for (phase, kind), times in latencies.items():
    p99 = sorted(times)[len(times) * 99 // 100] * 1000
    print(f"{phase}: {len(times)} {kind}, p99 {p99:.0f} ms, {errors[phase, kind]} errors")
print(f"all {len(sessions)} sessions and {waiting} messages are there")
