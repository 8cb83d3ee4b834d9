"""What each example gateway does for a web site."""

# mypy: disable-error-code="import-not-found"
import asyncio
import json
import time
from typing import Any

import websockets

from .scale import Child, Line
from .site import WAIT_MAX_S, Site, Worker, mint_token, request

WINDOW = 64


def mint_bad_tokens() -> list[str]:
    return [
        mint_token("bob", exp=None),
        mint_token("bob", exp=int(time.time()) - 1),
        mint_token("bob", iat="1"),
        mint_token("bob", aud="another service"),
        mint_token(None),
        mint_token({"base64": "Ym9i"}),
        mint_token("bob") + "x",
    ]


async def log_in(worker: Worker, token: str, resume: int | None = None) -> tuple[Any, Any]:
    """Returns the socket and its first frame."""
    socket = await websockets.connect(worker.url, proxy=None)
    await socket.send(json.dumps({"token": token, "resume": resume}))
    return socket, json.loads(await socket.recv())


async def check_back_end_route(worker: Worker) -> None:
    message = {"id": "order-4711", "to": "nobody", "text": "shipped"}
    assert await worker.post(message) == 200
    assert await worker.post(message, secret="wrong") == 401
    for body in None, [7], {"to": "nobody"}, {**message, "text": "x" * 65_537}:
        assert await worker.post(body) == 400, body


async def check_logins(old: Worker, new: Worker, user: int) -> None:
    for token in mint_bad_tokens():
        _, answer = await log_in(new, token)
        assert "closed" in answer, answer

    tabs = [await log_in(worker, mint_token(user)) for worker in (old, new, new)]
    await new.notify(user, "shipped")
    for socket, answer in tabs:
        assert answer["ready"] and not answer["resumed"], answer
        assert json.loads(await socket.recv())["text"] == "shipped"

    socket, answer = tabs[0]
    await socket.close()
    socket, resumed = await log_in(new, mint_token(user), resume=answer["tab"])
    assert resumed == {**answer, "resumed": True}, resumed
    assert json.loads(await socket.recv())["text"] == "shipped"

    phone, _ = await log_in(old, mint_token(f"app-{user}", device=2))
    await log_in(new, mint_token(f"app-{user}", device=2))
    assert json.loads(await phone.recv())["code"] == "replaced"


async def check_silent_socket_is_closed(worker: Worker) -> None:
    host, port = worker.url.removeprefix("ws://").split(":")
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(
        b"GET / HTTP/1.1\r\nHost: site\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    )
    await reader.readuntil(b"\r\n\r\n")
    login = json.dumps({"token": mint_token("laptop")}).encode()
    # A text frame with a length of two bytes, and a mask of zeros.
    writer.write(b"\x81\xfe" + len(login).to_bytes(2) + bytes(4) + login)
    assert b"ready" in await reader.read()


def read_events(worker: Worker, last_event_id: str) -> list[dict[str, str]]:
    """Returns the fields of each event of one response."""
    url = f"{worker.url}/events?token={mint_token('reader')}"
    with request(url, headers={"Last-Event-ID": last_event_id}) as response:
        blocks = response.read().decode().split("\n\n")[:-1]
    return [dict(line.split(": ", 1) for line in block.splitlines()) for block in blocks]


async def check_events(workers: list[Worker], back_end: Child) -> None:
    for token in mint_bad_tokens():
        assert request(f"{workers[0].url}/events?token={token}").status == 401
    texts = [f"event\n{number}" for number in range(3 * WINDOW + 10)]
    for text in texts:
        await workers[0].notify("reader", text)
    events = await asyncio.to_thread(read_events, workers[0], f"700:{'9' * 19}")
    events += await asyncio.to_thread(read_events, workers[1], events[-1]["id"])
    reports: list[Line] = []
    back_end.on_line = reports.append
    await back_end.call([{"type": "watch", "request": 1, "users": ["reader"]}], "presence")
    for worker in workers:
        events += await asyncio.to_thread(read_events, worker, events[-1]["id"])
    assert all(line["sessions"] for line in reports if line["type"] == "presence"), reports
    assert [it["event"] for it in events if "event" in it] == ["gap", *3 * ["ready"]], events
    assert [json.loads(it["data"])["text"] for it in events if "event" not in it] == texts, events


async def check_examples(site: Site) -> None:
    checks = []
    for user, file in enumerate(["pipe_gateway.py", "pipe_gateway.mjs", "sse_gateway.mjs"]):
        old, new = site.start_worker(file), site.start_worker(file)
        checks.append(check_back_end_route(new))
        if file.startswith("sse"):
            checks.append(check_events([old, new], Child(site, "back-end")))
        else:
            checks += [check_logins(old, new, user), check_silent_socket_is_closed(old)]
    await asyncio.wait_for(asyncio.gather(*checks), WAIT_MAX_S)
    print("examples: tabs, tokens, pings, events and the back end's route are right")
