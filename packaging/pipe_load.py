"""Sends messages between the connections of one pipe, and acknowledges them. Part of `train`.

python3 packaging/pipe_load.py switchboard directory --name edge
"""

import json
import subprocess
import sys
import time
import uuid
from typing import IO

CONNECTIONS = 200
ROUNDS = 200


def write(pipe: IO[str], kind: str, connection: int, **fields: object) -> None:
    pipe.write(json.dumps({"type": kind, "connection": connection, **fields}) + "\n")


def read_until(requests: IO[str], answers: IO[str], kind: str) -> None:
    """Reads until each connection has had a line of this kind. Acknowledges the messages."""
    requests.flush()
    left = CONNECTIONS
    while left > 0:
        line = json.loads(answers.readline())
        if line["type"] in ("error", "refused", "ended"):
            sys.exit(f"the pipe has answered {line}")
        if line["type"] == "message":
            write(requests, "ack", line["connection"], seq=line["seq"])
        if line["type"] == kind:
            left -= 1


def converse(requests: IO[str], answers: IO[str]) -> None:
    connections = range(1, CONNECTIONS + 1)
    now_ms = int(time.time() * 1000)
    for connection in connections:
        write(requests, "connect", connection, user=f"pipe-{connection}", issued_at_ms=now_ms)
    read_until(requests, answers, "connected")
    for _ in range(ROUNDS):
        for connection in connections:
            friend = f"pipe-{connection % CONNECTIONS + 1}"
            write(requests, "send", connection, id=str(uuid.uuid4()), to=friend, text="hello " * 20)
        read_until(requests, answers, "message")


def main() -> int:
    child = subprocess.Popen(sys.argv[1:], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert child.stdin is not None and child.stdout is not None
    converse(child.stdin, child.stdout)
    child.communicate()
    return child.returncode


if __name__ == "__main__":
    sys.exit(main())
