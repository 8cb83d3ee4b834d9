"""A gateway on plain gRPC, for lines of JSON over TCP. See docs/protocol.md."""

# mypy: disable-error-code="import-not-found,import-untyped"
import asyncio
import itertools
import json
import os
import sys
import time
from collections.abc import Awaitable
from contextlib import suppress
from pathlib import Path
from typing import Any
from uuid import UUID

import grpc
import jwt
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha import proto_reflection_descriptor_database as reflection

NAME, STORE, SECRET_FILE, PORT = sys.argv[1:]
SECRET = Path(SECRET_FILE).read_bytes().strip()


def read_lease_clock() -> float:
    """On Linux, the monotonic clock stands still during a suspend."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if sys.platform == "linux" else time.monotonic()


def connect(api: Any) -> Any:
    # Pings notice a frozen node. The new connection then goes to another one.
    options = [
        ("grpc.keepalive_time_ms", 1000),
        ("grpc.keepalive_timeout_ms", 2000),
        ("grpc.http2.ping_timeout_ms", 2000),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.initial_reconnect_backoff_ms", 100),
        ("grpc.max_reconnect_backoff_ms", 500),
    ]
    if "SWITCHBOARD_CLUSTER_CA" not in os.environ:
        return api.insecure_channel(STORE, options)
    files = [Path(os.environ[f"SWITCHBOARD_CLUSTER_{it}"]) for it in ("CA", "KEY", "CERT")]
    credentials = grpc.ssl_channel_credentials(*map(Path.read_bytes, files))
    return api.secure_channel(STORE, credentials, options)


def enum_name(message: Any, field: str) -> Any:
    values = message.DESCRIPTOR.fields_by_name[field].enum_type.values_by_number
    return values[getattr(message, field)].name


def needs_repeat(response: Any, repeated: set[str]) -> bool:
    return any(
        enum_name(result, "status") in repeated and not getattr(result, "is_overtaken", False)
        for result in getattr(response, "results", [])
    )


class Gateway:
    def __init__(self) -> None:
        types = DescriptorPool(reflection.ProtoReflectionDescriptorDatabase(connect(grpc)))
        names = ("Claim", "Gateway", "GatewayEvent", "Mailbox", "Session")
        self.services = {it: types.FindServiceByName(f"switchboard.v1.{it}Service") for it in names}
        self.channel = connect(grpc.aio)
        self.connections: dict[int, Connection] = {}
        self.ids = itertools.count(1)
        # The event loop would not keep these tasks alive.
        self.releases: set[asyncio.Task[Any]] = set()

    def method(self, service: str, name: str) -> tuple[Any, Any]:
        rpc = self.services[service].methods_by_name[name]
        request, response = GetMessageClass(rpc.input_type), GetMessageClass(rpc.output_type)
        kind = self.channel.unary_stream if rpc.server_streaming else self.channel.unary_unary
        path = f"/{rpc.containing_service.full_name}/{name}"
        return kind(path, request.SerializeToString, response.FromString), request

    def stream(self, service: str, name: str, timeout: int | None) -> Any:
        send, request = self.method(service, name)
        return send(request(**self.me), timeout=timeout, wait_for_ready=True)

    async def call(self, service: str, name: str, /, **fields: Any) -> Any:
        """The node holds a call for 10 s. Only its loss, or a longer outage, needs a repeat."""
        send, request = self.method(service, name)
        called_at = time.monotonic()
        waited: list[tuple[str, str]] = []
        repeated = {"UNAVAILABLE"}
        # A release that is given up leaves its device online, and a message would be overtaken.
        if name != "Claim":
            repeated |= {"OVERLOADED", "RESOURCE_EXHAUSTED"}
        while True:
            try:
                response = await send(request(**fields), metadata=waited, wait_for_ready=True)
                if not needs_repeat(response, repeated):
                    return response
            except grpc.RpcError as error:
                if error.code().name not in repeated:
                    raise
            await asyncio.sleep(0.1)
            waited = [("switchboard-waited-ms", str(int((time.monotonic() - called_at) * 1000)))]

    async def write(self, service: str, name: str, item: Any, **fields: Any) -> Any:
        return (await self.call(service, name, items=[item], **fields)).results[0]

    async def run(self) -> None:
        sent_at = read_lease_clock()
        identity = {"name": NAME, "address": "none", "request_id": os.urandom(16)}
        me = await self.call("Gateway", "Register", **identity)
        self.me = {"gateway_id": me.gateway_id, "incarnation": me.incarnation}
        server = await asyncio.start_server(self.accept, "127.0.0.1", PORT, limit=2**19)
        print("listening", *server.sockets[0].getsockname(), flush=True)
        await asyncio.gather(self.keep_lease(sent_at, me.lease_ms), self.follow_events())

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = Connection(self, writer)
        await connection.close_after(connection.serve(reader))

    async def keep_lease(self, renewed_at: float, lease_ms: int) -> None:
        while (sent_at := read_lease_clock()) < renewed_at + lease_ms / 1000 * 2 / 3:
            with suppress(grpc.RpcError):
                async for lease in self.stream("Gateway", "KeepAlive", timeout=1):
                    renewed_at, lease_ms = sent_at, lease.lease_ms_left
            await asyncio.sleep(0.5)
        print("the lease has ended: start the gateway again", file=sys.stderr, flush=True)
        os._exit(1)  # Closes all connections at once.

    async def follow_events(self) -> None:
        while True:
            with suppress(grpc.RpcError):
                async for event in self.stream("GatewayEvent", "Watch", timeout=None):
                    if enum_name(event, "kind") == "STARTED":
                        for each in self.connections.values():
                            each.may_have_ended = True
                            each.has_mail.set()
                    elif connection := self.connections.get(event.session.connection_id):
                        connection.handle_event(event)
                    elif enum_name(event, "kind") == "MESSAGE":
                        self.release_stale(event.session)
            await asyncio.sleep(0.1)

    def release_stale(self, session: Any) -> None:
        """A claim that could not be cancelled can get a session for a closed connection."""
        item = {"device": session.device, "epoch": session.epoch}
        release = asyncio.create_task(self.write("Session", "Release", item))
        self.releases.add(release)
        release.add_done_callback(self.releases.discard)


class Connection:
    def __init__(self, gateway: Gateway, writer: asyncio.StreamWriter) -> None:
        self.gateway, self.writer, self.id = gateway, writer, next(gateway.ids)
        self.has_mail, self.may_have_ended = asyncio.Event(), False
        self.session: dict[str, Any] = {}
        self.delivered_seq = 0
        # A fetch must include this position of the shard's log.
        self.position = 0
        # An event can arrive before the answer to the claim.
        self.end_by_epoch: dict[int, str] = {}
        gateway.connections[self.id] = self

    def handle_event(self, event: Any) -> None:
        if (kind := enum_name(event, "kind")) == "MESSAGE":
            self.position = max(self.position, event.seq)
            self.has_mail.set()
        else:
            self.end_by_epoch.setdefault(event.session.epoch, kind)
            self.close_if_ended()

    def close_if_ended(self) -> None:
        """A repeated claim can replace the session of its first attempt, whose epoch is lower."""
        for epoch, kind in self.end_by_epoch.items():
            if self.session and epoch >= self.session["epoch"]:
                self.close(kind)

    async def send(self, **frame: Any) -> None:
        self.writer.write(json.dumps(frame).encode() + b"\n")
        await asyncio.wait_for(self.writer.drain(), 10)

    def close(self, reason: str) -> None:
        if self.gateway.connections.pop(self.id, None):
            self.writer.write(json.dumps({"closed": reason}).encode() + b"\n")
            self.writer.transport.abort()

    async def close_after(self, work: Awaitable[None]) -> None:
        try:
            await work
        except Exception as error:
            print(f"connection {self.id}: {error!r}", file=sys.stderr)
            self.close("ERROR")
        self.close("RELEASED")

    async def serve(self, reader: asyncio.StreamReader) -> None:
        login = json.loads(await asyncio.wait_for(reader.readline(), 10))
        token = jwt.decode(login["token"], SECRET, ["HS256"], {"require": ["exp", "iat"]})
        self.device = {"user": token["sub"].encode(), "device": token.get("device") or 1}
        item = {"device": self.device, "connection_id": self.id}
        item["token_issued_at_ms"] = max(1, int(token["iat"] * 1000))
        item["token_names_no_device"] = not token.get("device")
        status = "ERROR"
        try:
            claim = await self.gateway.write("Session", "Claim", item, **self.gateway.me)
            status = enum_name(claim, "status")
        finally:
            if status != "OK":
                self.close(status)
                await self.cancel_claim()
        if status != "OK":
            return
        self.session = {"device": self.device, "epoch": claim.epoch}
        self.position = max(self.position, claim.epoch)
        self.close_if_ended()
        delivery = asyncio.create_task(self.close_after(self.deliver()))
        await self.close_after(self.receive(reader))
        delivery.cancel()
        await self.gateway.write("Session", "Release", self.session)

    async def cancel_claim(self) -> None:
        """An earlier attempt may still arrive, and would end the device's next connection."""
        item = {"device": self.device, "connection_id": self.id}
        with suppress(grpc.RpcError):
            await self.gateway.write("Claim", "Cancel", item, **self.gateway.me)

    async def receive(self, reader: asyncio.StreamReader) -> None:
        while (line := await reader.readline()) and not self.writer.is_closing():
            await self.handle(json.loads(line))

    async def handle(self, frame: Any) -> None:
        if "ack" in frame:
            ack = {**self.session, "up_to_seq": int(frame["ack"])}
            if ack["up_to_seq"] > self.delivered_seq:
                # The device may owe this from before a reconnect. It gets the message again.
                return
            result = await self.gateway.write("Mailbox", "Ack", ack)
            if enum_name(result, "status") != "OK":
                self.close("RELEASED")
            return
        item = {"from": self.device, "to": {"user": frame["to"].encode()}, "is_from_user": True}
        item |= {"message_id": UUID(frame["id"]).bytes, "body": frame["text"].encode()}
        result = await self.gateway.write("Mailbox", "Enqueue", item)
        await self.send(sent=frame["id"], status=enum_name(result, "status"))

    async def deliver(self) -> None:
        await self.send(ready=True)
        call = self.gateway.call
        while True:
            self.has_mail.clear()
            if self.may_have_ended:
                self.may_have_ended = False
                found = await call("Session", "Locate", users=[self.device["user"]], read="LEASE")
                if self.session["epoch"] not in [it.epoch for it in found.results[0].sessions]:
                    return
            start = {"after_seq": self.delivered_seq, "min_position": self.position}
            page = await call("Mailbox", "Fetch", device=self.device, **start)
            for message in page.messages:
                seq = self.delivered_seq = message.seq
                kind = enum_name(message, "kind")
                sender = getattr(message, "from").user.decode(errors="replace")
                text = message.body.decode(errors="replace") if kind == "CONTENT" else None
                message_id = str(UUID(bytes=message.message_id))
                await self.send(seq=str(seq), id=message_id, kind=kind, sender=sender, text=text)
            if not page.more:
                await self.has_mail.wait()


async def main() -> None:
    await Gateway().run()


asyncio.run(main())
