# mypy: disable-error-code="import-not-found"
import asyncio, itertools, json, pathlib, sys  # noqa: E401, I001
from subprocess import PIPE
from typing import Any
import jwt, websockets  # noqa: E401

SECRET = pathlib.Path(sys.argv[1]).read_bytes().strip()
sockets: dict[int, Any] = {}
numbers = itertools.count(1)


async def serve_device(socket: Any, pipe: Any) -> None:
    async def write(kind: str, **fields: Any) -> None:
        pipe.write(json.dumps({"type": kind, "connection": number, **fields}).encode() + b"\n")
        await pipe.drain()

    sockets[number := next(numbers)] = socket
    try:
        login = json.loads(await asyncio.wait_for(socket.recv(), 10))
        token = jwt.decode(login["token"], SECRET, ["HS256"], {"require": ["sub", "iat", "exp"]})
        issued = token["iat"] * 1000
        await write("connect", user=token["sub"], device=token.get("device"), issued_at_ms=issued)
        async for text in socket:
            if "ack" in (frame := json.loads(text)):
                await write("ack", seq=frame["ack"])
            else:
                await write("send", id=frame.get("id"), to=frame.get("to"), text=frame.get("text"))
    except Exception as error:  # A bad token or frame, or the device has left.
        websockets.broadcast([socket], json.dumps({"closed": repr(error)}))
    await write("close")


def tell_device(socket: Any, line: Any) -> None:
    kind = "refused" if line["type"] == "error" and "id" in line else line["type"]
    frame = {
        "connected": {"ready": True},
        "message": {key: line.get(key) for key in ("seq", "id", "from", "text")},
        "sent": {"sent": line.get("id")},
        "refused": {"refused": line.get("id"), "reason": line.get("reason")},
    }.get(kind, {"closed": line.get("reason")})
    websockets.broadcast([socket], json.dumps(frame))  # Does not wait for a slow device.
    if kind in ("ended", "error"):
        asyncio.create_task(sockets.pop(line["connection"]).close())


async def main(host: str, port: int, flags: list[str]) -> None:
    command = ["switchboard", "directory", *flags]
    child = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, limit=2**20)
    assert child.stdout
    async for text in child.stdout:
        line = json.loads(text)
        if line["type"] == "ready":
            server = await websockets.serve(lambda it: serve_device(it, child.stdin), host, port)
            print(f"listening ws://{host}:{server.sockets[0].getsockname()[1]}", flush=True)
        elif line.get("connection") in sockets:
            tell_device(sockets[line["connection"]], line)
    sys.exit(f"the directory has exited with {await child.wait()}")  # Closes all devices.


asyncio.run(main("127.0.0.1", int(sys.argv[2]), sys.argv[3:]))
