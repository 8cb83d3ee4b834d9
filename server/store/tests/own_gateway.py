"""Uses docs/examples/gateway.py as its devices do. Run by scripts/python-client."""

import atexit
import json
import os
import socket
import subprocess
import sys
import threading
import time
import uuid
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)

BINARY, WORK = sys.argv[1:]
STORE = os.environ["SWITCHBOARD_STORE"]
TIMEOUT_S = 60


def run(*arguments: str) -> str:
    return subprocess.check_output([BINARY, *arguments], text=True, timeout=TIMEOUT_S).strip()


def mint(user: str) -> str:
    return run("token", "mint", "--user", user, "--key", f"{WORK}/secret")


def call_sessions(method: str, **fields: Any) -> Any:
    """Returns the first result of a call of the SessionService."""
    files = [Path(os.environ[f"SWITCHBOARD_CLUSTER_{it}"]) for it in ("CA", "KEY", "CERT")]
    credentials = grpc.ssl_channel_credentials(*map(Path.read_bytes, files))
    with grpc.secure_channel(STORE, credentials) as channel:
        types = DescriptorPool(ProtoReflectionDescriptorDatabase(channel))
        rpc = types.FindMethodByName(f"switchboard.v1.SessionService.{method}")
        request = GetMessageClass(rpc.input_type)(**fields)
        send = channel.unary_unary(f"/switchboard.v1.SessionService/{method}")
        response = send(request.SerializeToString(), timeout=TIMEOUT_S)
        return GetMessageClass(rpc.output_type).FromString(response).results[0]


def locate(user: bytes) -> Any:
    return call_sessions("Locate", users=[user], read="LEASE").sessions


class StoreLink:
    """Passes a gateway's connections on to the store, and can break them."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.sockets: list[socket.socket] = []
        self.pause = threading.Lock()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            near = self.listener.accept()[0]
            with self.pause:
                far = socket.create_connection(("127.0.0.1", int(STORE.split(":")[1])))
                self.sockets += [near, far]
            for ends in (near, far), (far, near):
                ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                target.sendall(data)

    def cut(self) -> None:
        for end in self.sockets:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def start_gateway(store: str) -> tuple[subprocess.Popen[bytes], int]:
    own = f"{WORK}/certs/own"
    files = {"SWITCHBOARD_CLUSTER_CERT": f"{own}.pem", "SWITCHBOARD_CLUSTER_KEY": f"{own}.key"}
    command = [sys.executable, "docs/examples/gateway.py", "own", store, f"{WORK}/secret", "0"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | files)
    atexit.register(process.kill)
    assert process.stdout
    return process, int(process.stdout.readline().split()[-1])


class Device:
    def __init__(self, token: str, refusal: str | None = None) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.lines = self.socket.makefile()
        self.write(token=token)
        self.expect_end(refusal) if refusal else self.expect(ready=True)

    def write(self, **frame: Any) -> None:
        self.socket.sendall(json.dumps(frame).encode() + b"\n")

    def expect(self, **fields: Any) -> Any:
        frame = json.loads(self.lines.readline())
        assert fields.items() <= frame.items(), f"expected {fields}, got {frame}"
        return frame

    def expect_end(self, reason: str) -> None:
        self.expect(closed=reason)
        assert self.lines.readline() == ""

    def send(self, to: str, text: str, status: str = "OK") -> None:
        message_id = str(uuid.uuid5(uuid.NAMESPACE_OID, text))
        self.write(to=to, text=text, id=message_id)
        self.expect(sent=message_id, status=status)

    def receive(self, sender: str, text: str | None) -> None:
        self.write(ack=self.expect(sender=sender, text=text)["seq"])


link = StoreLink()
gateway, port = start_gateway(link.address)

print("messages go both ways, and a repeated one arrives once")
alice, bob, heidi = (Device(mint(user)) for user in ("alice", "bob", "heidi"))
alice.send("bob", "grüß dich")
alice.send("bob", "grüß dich", "DUPLICATE")
bob.receive("alice", "grüß dich")
bob.send("alice", "hello")
alice.receive("bob", "hello")

print("a connected device of the normal gateway takes part")
run("device", "--as", "dave", "send", "alice", "from the normal gateway")
alice.receive("dave", "from the normal gateway")
follow = ["timeout", str(TIMEOUT_S), BINARY, "device", "--as", "carol", "recv", "--follow"]
carol = subprocess.Popen(follow, stdout=subprocess.PIPE)
atexit.register(carol.terminate)
assert carol.stdout
# The first message proves that the device is connected before the second is sent.
for text in "first", "second":
    alice.send("carol", text)
    assert json.loads(carol.stdout.readline())["text"] == text
    alice.receive("carol", None)

print("a backlog of more than one page waits, and only acknowledged messages leave it")
for number in range(70):
    alice.send("erin", str(number))
erin = Device(mint("erin"))
seqs = [erin.expect(text=str(number))["seq"] for number in range(70)]
erin.write(ack=seqs[-2])
erin.send("nobody", "this is answered after the acknowledgement")

print("a newer login replaces a session, at either gateway")
newer = Device(mint("erin"))
erin.expect_end("REPLACED")
newer.expect(text="69")
run("device", "--as", "erin", "recv")
newer.expect_end("REPLACED")
Device(mint("carol"))
assert carol.wait(TIMEOUT_S) not in (0, 124), "the normal gateway closes its connection"

print("a revocation closes the session and refuses its token; bad input closes one connection")
token = mint("frank")
frank = Device(token)
run("user", "revoke", "frank")
frank.expect_end("REVOKED")
Device(token, refusal="FENCED")
Device(token[:-8] + "A" * 8, refusal="ERROR")
grace = Device(mint("grace"))
grace.write(to=7)
grace.expect_end("ERROR")
grace = Device(mint("grace"))
grace.send("nobody", "\0" * 65_536)
grace.write(ack=str(2**62))
grace.expect_end("ERROR")

print("a session whose claim has arrived after the end of its connection is released at a message")
own = locate(b"alice")[0]
late = {"device": {"user": b"ivan", "device": 1}, "connection_id": 1_000_000}
claim = call_sessions("Claim", gateway_id=own.gateway_id, incarnation=own.incarnation, items=[late])
assert claim.epoch > 0
Device(mint("judy")).send("ivan", "this one waits")
deadline = time.monotonic() + TIMEOUT_S
while locate(b"ivan"):
    assert time.monotonic() < deadline, "the device is still online"
    time.sleep(0.1)
Device(mint("ivan")).expect(text="this one waits")

print("the gateway makes up for the events that it has missed")
with link.pause:
    link.cut()
    run("device", "--as", "dave", "send", "bob", "while the watch was down")
    run("device", "--as", "heidi", "recv")
bob.receive("dave", "while the watch was down")
heidi.expect_end("RELEASED")

print("the gateway stops when its incarnation ends")
start_gateway(STORE)
assert gateway.wait(TIMEOUT_S) == 1
# The store may release the session before the gateway exits.
assert bob.lines.read() in ("", '{"closed": "RELEASED"}\n')
