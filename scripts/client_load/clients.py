"""A client for each port of a node, with one call at a time, and a link that clients can share."""

import asyncio
import re
import socket
import struct
import time

from .nodes import Address

PIECE_BYTES = 8192
# Otherwise the kernel would take megabytes of a narrow link's traffic at once.
NARROW_BUFFER_BYTES = 16384


class Line:
    """One direction of a link. Its connections take turns."""

    def __init__(self, bytes_per_s: float) -> None:
        self.bytes_per_s = bytes_per_s
        self.free_at = 0.0

    async def carry(self, count: int) -> None:
        # The event loop wakes late, and the line would have gone on meanwhile.
        self.free_at = max(self.free_at, time.monotonic() - 0.02) + count / self.bytes_per_s
        await asyncio.sleep(self.free_at - time.monotonic())


class Client:
    """`put` and `get` return False if the node refuses, and raise OSError if it cuts."""

    def __init__(
        self, address: Address, api_key: str, up: Line | None = None, down: Line | None = None
    ) -> None:
        self.address = address
        self.api_key = api_key
        self.up = up
        self.down = down
        self.socket: socket.socket | None = None
        self.received = bytearray()

    async def connect(self) -> socket.socket:
        if self.socket is None:
            self.socket = socket.socket()
            self.socket.setblocking(False)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.up or self.down:
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, NARROW_BUFFER_BYTES)
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, NARROW_BUFFER_BYTES)
            await asyncio.get_running_loop().sock_connect(self.socket, self.address)
            await self.greet()
        return self.socket

    def close(self) -> None:
        if self.socket:
            self.socket.close()
        self.socket = None
        self.received.clear()

    async def send(self, data: bytes) -> None:
        connection = await self.connect()
        step = PIECE_BYTES if self.up else len(data)
        for start in range(0, len(data), step):
            piece = memoryview(data)[start : start + step]
            if self.up:
                await self.up.carry(len(piece))
            await asyncio.get_running_loop().sock_sendall(connection, piece)

    async def receive_more(self) -> None:
        size = PIECE_BYTES if self.down else 1 << 18
        piece = await asyncio.get_running_loop().sock_recv(await self.connect(), size)
        if not piece:
            raise ConnectionError("the node has closed the connection")
        if self.down:
            await self.down.carry(len(piece))
        self.received += piece

    async def receive(self, count: int) -> bytearray:
        while len(self.received) < count:
            await self.receive_more()
        data = self.received[:count]
        del self.received[:count]
        return data

    async def receive_until(self, end: bytes) -> bytearray:
        while end not in self.received:
            await self.receive_more()
        return await self.receive(self.received.index(end) + len(end))

    async def greet(self) -> None:
        pass

    async def put(self, key: str, value: bytes) -> bool:
        raise NotImplementedError

    async def get(self, key: str) -> bool:
        raise NotImplementedError


class RedisClient(Client):
    async def call(self, *words: bytes) -> bool:
        parts = [b"$%d\r\n%s\r\n" % (len(word), word) for word in words]
        await self.send(b"*%d\r\n" % len(words) + b"".join(parts))
        line = await self.receive_until(b"\r\n")
        if line.startswith(b"$"):
            await self.receive(int(line[1:]) + 2)
        return not line.startswith(b"-")

    async def put(self, key: str, value: bytes) -> bool:
        return await self.call(b"SET", key.encode(), value)

    async def get(self, key: str) -> bool:
        return await self.call(b"GET", key.encode())


class HttpClient(Client):
    async def call(self, method: str, key: str, body: bytes) -> bool:
        head = f"{method} /v1/values/{key} HTTP/1.1\r\nHost: store\r\n"
        head += f"Authorization: Bearer {self.api_key}\r\nContent-Length: {len(body)}\r\n\r\n"
        await self.send(head.encode() + body)
        response = await self.receive_until(b"\r\n\r\n")
        length = re.search(rb"content-length: (\d+)", response)
        await self.receive(int(length[1]) if length else 0)
        return response.startswith(b"HTTP/1.1 200")

    async def put(self, key: str, value: bytes) -> bool:
        return await self.call("PUT", key, b'{"text":"%s"}' % value)

    async def get(self, key: str) -> bool:
        return await self.call("GET", key, b"")


DATA, HEADERS, RESET, SETTINGS, PING, GO_AWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM = ACK = 1
END_HEADERS = 4
FRAME_BYTES = 16384
FIRST_WINDOW_BYTES = 65535
WINDOW_BYTES = 1 << 30


def encode_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


def encode_field(number: int, data: bytes) -> bytes:
    length = bytearray()
    rest = len(data)
    while rest >= 0x80:
        length.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([number << 3 | 2, *length, rest]) + data


class GrpcClient(Client):
    """Speaks HTTP/2 by itself, because no library lets a call stall in the middle of a message."""

    stream = -1
    window = 0

    async def greet(self) -> None:
        self.stream = -1
        self.window = FIRST_WINDOW_BYTES
        stream_window = encode_frame(SETTINGS, 0, 0, struct.pack(">HI", 4, WINDOW_BYTES))
        window = encode_frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_BYTES))
        await self.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + stream_window + window)

    async def receive_frame(self) -> tuple[int, int]:
        head = await self.receive(9)
        kind, flags, stream = struct.unpack(">BBI", head[3:])
        payload = bytes(await self.receive(int.from_bytes(head[:3], "big")))
        if kind in (SETTINGS, PING) and not flags & ACK:
            await self.send(encode_frame(kind, ACK, 0, payload if kind == PING else b""))
        elif kind == WINDOW_UPDATE and stream == 0:
            self.window += int.from_bytes(payload, "big")
        elif kind == GO_AWAY or (kind == RESET and stream == self.stream):
            raise ConnectionError("the node has ended the call")
        return kind, flags

    async def call(self, method: str, message: bytes) -> bool:
        await self.connect()
        self.stream += 2
        body = struct.pack(">BI", 0, len(message)) + message
        # A stream's window is larger than any request.
        while self.window < len(body):
            await self.receive_frame()
        self.window -= len(body)
        headers = b""
        for name, value in (
            (":method", "POST"),
            (":scheme", "http"),
            (":path", f"/switchboard.v1.ValueService/{method}"),
            ("content-type", "application/grpc"),
        ):
            headers += bytes([0, len(name), *name.encode(), len(value), *value.encode()])
        frames = [encode_frame(HEADERS, END_HEADERS, self.stream, headers)]
        for start in range(0, len(body), FRAME_BYTES):
            flags = END_STREAM if start + FRAME_BYTES >= len(body) else 0
            frames.append(encode_frame(DATA, flags, self.stream, body[start : start + FRAME_BYTES]))
        await self.send(b"".join(frames))
        # A refusal has only headers.
        has_data = False
        while True:
            kind, flags = await self.receive_frame()
            has_data |= kind == DATA
            if kind == HEADERS and flags & END_STREAM:
                return has_data

    async def put(self, key: str, value: bytes) -> bool:
        write = encode_field(1, encode_field(1, key.encode())) + encode_field(3, value)
        return await self.call("Write", encode_field(1, write))

    async def get(self, key: str) -> bool:
        return await self.call("Get", encode_field(1, encode_field(1, key.encode())))
