"""A client of the Redis protocol that never reconnects and never repeats a command."""

import socket
import ssl
from functools import cache
from typing import Any

Word = bytes | str | int
Command = list[bytes]
# The marker of the type, and the bytes or the items.
Reply = tuple[bytes, Any]


def command(*words: Word) -> Command:
    return [word if isinstance(word, bytes) else str(word).encode() for word in words]


class ErrorReply(Exception):
    pass


def decode(reply: Reply) -> Any:
    """Gives a str, an int, None or a list. A map becomes a flat list, as in RESP2."""
    match reply:
        case b"-", text:
            raise ErrorReply(text.decode())
        case b":", text:
            return int(text)
        case _, list(items):
            return [decode(item) for item in items]
        case b"_" | b"*" | b"$-1", _:
            return None
    return reply[1].decode()


def pairs(items: list[Any]) -> list[tuple[Any, Any]]:
    return list(zip(items[::2], items[1::2], strict=True))


def expect(got: object, expected: object, what: str) -> None:
    assert got == expected, f"{what}: expected {expected!r:.600}, got {got!r:.600}"


@cache
def load_trusted_authorities() -> ssl.SSLContext:
    return ssl.create_default_context()


class Connection:
    def __init__(self, address: str) -> None:
        """The address is HOST:PORT, rediss://:PASSWORD@HOST:PORT, or the path of a Unix socket."""
        login, _, address = address.rpartition("@")
        host, _, port = address.partition(":")
        self.socket = socket.socket(socket.AF_INET if port else socket.AF_UNIX)
        self.socket.settimeout(60)
        self.socket.connect((host, int(port)) if port else address)
        if login:
            self.socket = load_trusted_authorities().wrap_socket(self.socket, server_hostname=host)
        self.input = self.socket.makefile("rb")
        if login:
            self.ask("AUTH", login.removeprefix("rediss://:"))

    def send(self, *commands: Command) -> None:
        parts = []
        for words in commands:
            parts += [b"*%d\r\n" % len(words), *(b"$%d\r\n%b\r\n" % (len(it), it) for it in words)]
        self.socket.sendall(b"".join(parts))

    def read(self) -> Reply:
        line = self.input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError(f"incomplete reply {line!r}")
        marker, text = line[:1], line[1:-2]
        if marker in b"*~%>" and text != b"-1":
            return marker, [self.read() for _ in range(int(text) * (2 if marker == b"%" else 1))]
        if marker in b"$=":
            return (b"$-1", b"") if text == b"-1" else (marker, self.read_bulk(int(text)))
        return marker, text

    def read_bulk(self, size: int) -> bytes:
        content = self.input.read(size + 2)
        if len(content) < size + 2:
            raise ConnectionError(f"incomplete reply {content!r:.100}")
        return content[:size]

    def call(self, *commands: Command) -> list[Reply]:
        self.send(*commands)
        return [self.read() for _ in commands]

    def pipeline(self, *commands: list[Word]) -> list[Any]:
        return [decode(reply) for reply in self.call(*(command(*words) for words in commands))]

    def ask(self, *words: Word) -> Any:
        return self.pipeline([*words])[0]
