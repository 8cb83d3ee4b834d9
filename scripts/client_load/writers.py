"""Redis clients that send SETs to one node, and time each of them."""

import heapq
import random
import select
import socket
import time
from collections import deque

from .nodes import Address

VALUE = b"v" * 256
KEYS = 100_000
REPLY = b"+OK\r\n"
RANDOM_CONNECTIONS = 200


class Writer:
    def __init__(self, address: Address) -> None:
        self.socket = socket.create_connection(address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # For each SET that is not answered, the time from which its latency counts.
        self.started: deque[float] = deque()

    def fileno(self) -> int:
        return self.socket.fileno()

    def send(self, started: float) -> None:
        key = b"key:%08d" % random.randrange(KEYS)
        self.socket.sendall(b"*3\r\n$3\r\nSET\r\n$12\r\n%s\r\n$256\r\n%s\r\n" % (key, VALUE))
        self.started.append(started)

    def receive(self) -> float:
        """Reads one reply, and returns the latency of its SET."""
        reply = self.socket.recv(len(REPLY), socket.MSG_WAITALL)
        if reply != REPLY:
            raise ConnectionError(f"a SET was answered with {reply!r}")
        return time.monotonic() - self.started.popleft()


def answered(writers: list[Writer], until: float) -> list[Writer]:
    # Unlike `epoll`, `select` takes a time limit below a millisecond.
    waiting = [writer for writer in writers if writer.started]
    return select.select(waiting, [], [], max(0, until - time.monotonic()))[0]


def write_at_random(address: Address, per_second: int, seconds: float) -> list[float]:
    """No SET waits for the reply to another one. Returns the latencies."""
    writers = [Writer(address) for _ in range(RANDOM_CONNECTIONS)]
    due = time.monotonic()
    end = due + seconds
    sent = 0
    latencies: list[float] = []
    while due < end:
        latencies += [writer.receive() for writer in answered(writers, due)]
        while due <= time.monotonic():
            writers[sent % len(writers)].send(due)
            sent += 1
            due += random.expovariate(per_second)
    return latencies


def write_from_afar(address: Address, clients: int, trip_s: float, seconds: float) -> list[float]:
    """Each SET follows a round trip after the last reply. Returns latencies with that trip."""
    writers = [Writer(address) for _ in range(clients)]
    numbers = {writer: number for number, writer in enumerate(writers)}
    start = time.monotonic()
    end = start + seconds
    travelling = sorted((start + random.random() * trip_s, number) for number in range(clients))
    latencies: list[float] = []
    while time.monotonic() < end:
        for writer in answered(writers, travelling[0][0] if travelling else end):
            latencies.append(writer.receive())
            heapq.heappush(travelling, (time.monotonic() + trip_s, numbers[writer]))
        while travelling and travelling[0][0] <= time.monotonic():
            arrival, number = heapq.heappop(travelling)
            writers[number].send(arrival - trip_s)
    return latencies
