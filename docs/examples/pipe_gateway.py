"""A WebSocket gateway on `switchboard directory`. docs/pipe.md describes its frames.

python3 pipe_gateway.py SECRET_FILE PORT [--back-end SECRET_FILE PORT] FLAGS_OF_THE_DIRECTORY…

Open /?token=TOKEN in a browser.
"""

# mypy: disable-error-code="import-not-found"
import argparse
import asyncio
import base64
import hmac
import itertools
import json
import secrets
import sys
import threading
from collections.abc import Callable
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socket import gethostname
from typing import Any

import jwt
import websockets

HOST = "127.0.0.1"
LINE_BYTES_MAX = 2**20
FRAME_BYTES_MAX = 2**19
LOGIN_TIMEOUT_S = 10
PING_INTERVAL_S = 20
SYSTEM_USER = "switchboard:system"
PAGE = Path(__file__).with_name("websocket_page.html")

Line = dict[str, Any]


class Directory:
    """The child process. Passes each of its lines to its connection or its call."""

    def __init__(self, child: asyncio.subprocess.Process) -> None:
        self.child = child
        self.numbers = itertools.count(1)
        self.listeners: dict[int, Callable[[Line], None]] = {}

    @classmethod
    async def start(cls, flags: list[str]) -> "Directory":
        pipe = asyncio.subprocess.PIPE
        child = await asyncio.create_subprocess_exec(
            "switchboard", "directory", *flags, stdin=pipe, stdout=pipe, limit=LINE_BYTES_MAX
        )
        assert child.stdout
        if not await child.stdout.readline():  # Its first line is `ready`.
            sys.exit(await child.wait())
        return cls(child)

    def listen(self, listener: Callable[[Line], None]) -> int:
        """Returns a new number for a connection or a request."""
        number = next(self.numbers)
        self.listeners[number] = listener
        return number

    async def write(self, kind: str, **fields: Any) -> None:
        assert self.child.stdin
        self.child.stdin.write(json.dumps({"type": kind, **fields}).encode() + b"\n")
        await self.child.stdin.drain()

    async def call(self, kind: str, **fields: Any) -> Line:
        answer: asyncio.Future[Line] = asyncio.Future()
        request = self.listen(answer.set_result)
        await self.write(kind, request=request, **fields)
        await answer
        del self.listeners[request]
        return answer.result()

    async def read_until_exit(self) -> None:
        assert self.child.stdout
        async for text in self.child.stdout:
            line = json.loads(text)
            if listener := self.listeners.get(line.get("connection") or line.get("request")):
                listener(line)


def check_token(token: str, key: jwt.PyJWK) -> Line:
    """Returns the fields of a `connect`. The store checks how old the login is."""
    unchecked = {"verify_sub": False, "verify_iat": False, "verify_jti": False}
    claims = jwt.decode(token, key, ["HS256"], {"require": ["sub", "iat", "exp"], **unchecked})
    user, device = claims["sub"], claims.get("device")
    if type(user) not in (str, int) or type(claims["iat"]) not in (int, float):
        raise ValueError("the token has an invalid `sub` or `iat`")
    # All tabs of a browser have the same token. An app's token names its device.
    is_shared = device is None
    return {
        "user": user,
        "device": device,
        "shared": is_shared,
        "issued_at_ms": claims["iat"] * 1000,
    }


def tell_device(socket: Any, line: Line) -> None:
    kind = "refused" if line["type"] == "error" and "id" in line else line["type"]
    closed = {"closed": line.get("reason"), "code": line.get("code", "invalid")}
    tab = {"tab": line["device"], "resumed": line["resumed"]} if "resumed" in line else {}
    frame = {
        "connected": {"ready": True, **tab},
        "message": {key: line.get(key) for key in ("seq", "id", "from", "text")},
        "sent": {"sent": line.get("id")},
        "refused": {"refused": line.get("id"), "reason": line.get("reason")},
        "ended": closed,
        "error": closed,
    }.get(kind)
    if frame:
        websockets.broadcast([socket], json.dumps(frame))  # Does not wait for a slow device.
    if frame is closed:
        asyncio.create_task(socket.close())


async def serve_device(directory: Directory, key: jwt.PyJWK, socket: Any) -> None:
    connection = directory.listen(partial(tell_device, socket))
    write = partial(directory.write, connection=connection)
    try:
        login = json.loads(await asyncio.wait_for(socket.recv(), LOGIN_TIMEOUT_S))
        await write("connect", resume=login.get("resume"), **check_token(login["token"], key))
        async for text in socket:
            frame = json.loads(text)
            if "ack" in frame:
                await write("ack", seq=frame["ack"])
            else:
                await write("send", id=frame.get("id"), to=frame.get("to"), text=frame.get("text"))
    except Exception as error:  # A bad token or frame, or the device has left.
        tell_device(socket, {"type": "error", "reason": repr(error)})
    del directory.listeners[connection]
    await write("close")


def send_page(socket: Any, request: Any) -> Any:
    """Returns `None` for the handshake of a WebSocket."""
    if "Upgrade" in request.headers:
        return None
    if request.path.partition("?")[0] != "/" or not PAGE.exists():
        return socket.respond(404, "")
    response = socket.respond(200, PAGE.read_text("utf-8"))
    del response.headers["Content-Type"]
    response.headers["Content-Type"] = "text/html"
    return response


def start_back_end_route(directory: Directory, secret: bytes, port: int) -> int:
    """Serves `POST /send` in threads of its own. Returns the port."""
    loop = asyncio.get_running_loop()

    class BackEndRoute(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            status, answer = self.send_message()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(answer).encode())

        def log_request(self, *_: object) -> None:
            """A line for each message would fill the log."""

        def send_message(self) -> tuple[int, Line]:
            authorization = self.headers.get("Authorization", "").encode()
            if not hmac.compare_digest(authorization, b"Bearer " + secret):
                return 401, {"reason": "wrong secret"}
            if self.path != "/send":
                return 404, {"reason": "use POST /send"}
            try:
                length = int(self.headers["Content-Length"])
                body = json.loads(self.rfile.read(min(length, FRAME_BYTES_MAX)))
                fields = {key: body.get(key) for key in ("id", "to", "text")}
            except (AttributeError, TypeError, ValueError):
                return 400, {"reason": "the body must be a JSON object of up to 512 KiB"}
            call = directory.call("send", **fields, **{"from": SYSTEM_USER})
            answer = asyncio.run_coroutine_threadsafe(call, loop).result()
            return {"sent": 200, "failed": 503}.get(answer["type"], 400), answer

    server = ThreadingHTTPServer((HOST, port), BackEndRoute)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def read_secret(path: str) -> bytes:
    return Path(path).read_bytes().strip() or sys.exit(f"{path} is empty")


async def main() -> None:
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("secret_file")
    parser.add_argument("port", type=int)
    parser.add_argument("--back-end", nargs=2, metavar=("SECRET_FILE", "PORT"))
    # With the name of its predecessor, a new process would end that one's connections.
    parser.add_argument("--name", default=f"{gethostname()[:40]}-{secrets.token_hex(4)}")
    options, flags = parser.parse_known_args()

    directory = await Directory.start(["--name", options.name, *flags])
    secret = base64.urlsafe_b64encode(read_secret(options.secret_file)).rstrip(b"=").decode()
    serve = partial(serve_device, directory, jwt.PyJWK({"kty": "oct", "k": secret}, "HS256"))
    server = await websockets.serve(
        serve,
        HOST,
        options.port,
        process_request=send_page,
        max_size=FRAME_BYTES_MAX,
        # Without pings, a closed laptop would stay online.
        ping_interval=PING_INTERVAL_S,
        ping_timeout=PING_INTERVAL_S,
    )
    print(f"listening ws://{HOST}:{server.sockets[0].getsockname()[1]}", flush=True)
    if options.back_end:
        secret_file, port = options.back_end
        port = start_back_end_route(directory, read_secret(secret_file), int(port))
        print(f"back end http://{HOST}:{port}/send", flush=True)
    await directory.read_until_exit()
    sys.exit(f"the directory has exited with {await directory.child.wait()}")  # Closes all devices.


asyncio.run(main())
