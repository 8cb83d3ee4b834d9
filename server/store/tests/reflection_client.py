"""Claims, enqueues, locates, fetches and acknowledges, with nothing but server reflection.

Needs `pip install grpcio grpcio-reflection`. Argument: the address of a store node.
"""

import os
import sys
import uuid

import grpc
from google.protobuf import descriptor_pool, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)

channel = grpc.insecure_channel(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:7400")
pool = descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel))


def call(service, method, **fields):
    """Calls switchboard.v1.SERVICE/METHOD with the request built from keyword arguments."""
    rpc = pool.FindServiceByName(f"switchboard.v1.{service}").methods_by_name[method]
    request = message_factory.GetMessageClass(rpc.input_type)(**fields)
    response = message_factory.GetMessageClass(rpc.output_type)
    unary = channel.unary_unary(
        f"/switchboard.v1.{service}/{method}",
        request_serializer=lambda message: message.SerializeToString(),
        response_deserializer=response.FromString,
    )
    return unary(request, timeout=10, wait_for_ready=True)


status = pool.FindEnumTypeByName("switchboard.v1.ItemStatus").values_by_name


def expect(result, name):
    assert result.status == status[name].number, f"expected {name}, got {result}"
    return result


# Users of our own, so that the script can be run again and again against one store.
run = os.urandom(4).hex().encode()
alice = {"user": b"py-alice-" + run, "device": 1}
bob = {"user": b"py-bob-" + run, "device": 1}

# 1. Register this process as a gateway. It now has a lease of `lease_ms`.
me = call("GatewayService", "Register", name="python-" + run.decode(), address="127.0.0.1:1")
assert me.gateway_id > 0 and me.incarnation > 0 and me.lease_ms > 0

# 2. Bob's device connects here.
claim = expect(
    call(
        "SessionService",
        "Claim",
        gateway_id=me.gateway_id,
        incarnation=me.incarnation,
        items=[{"device": bob, "connection_id": 7}],
    ).results[0],
    "OK",
)
assert claim.epoch > 0 and claim.backlog == 0

# 3. Alice sends. The answer says that it is durable, and where Bob is, in one step.
message_id = uuid.uuid4().bytes
item = {
    "to": {"user": bob["user"], "device": 0},
    "from": alice,
    "message_id": message_id,
    "body": b"hello, bob",
}
sent = expect(call("MailboxService", "Enqueue", items=[item]).results[0], "OK")
assert [s.connection_id for s in sent.sessions] == [7]
assert sent.stored[0].device == 1 and sent.stored[0].seq > claim.epoch

# 4. A repeat of the same id is answered DUPLICATE and stored once.
again = expect(call("MailboxService", "Enqueue", items=[item]).results[0], "DUPLICATE")
assert again.stored[0].seq == sent.stored[0].seq

# 5. Anyone can look Bob up.
located = expect(
    call("SessionService", "Locate", users=[bob["user"], b"nobody-" + run], read=2).results[0], "OK"
)
assert located.sessions[0].epoch == claim.epoch and list(located.devices) == [1]

# 6. Bob's gateway fetches what was there when he claimed, or came since.
page = call("MailboxService", "Fetch", device=bob, min_position=claim.epoch)
assert [m.body for m in page.messages] == [b"hello, bob"] and not page.more
message = page.messages[0]
assert message.message_id == message_id and getattr(message, "from").user == alice["user"]

# 7. A stale epoch changes nothing; the current one empties the mailbox.
ack = {"device": bob, "epoch": claim.epoch - 1, "up_to_seq": message.seq}
expect(call("MailboxService", "Ack", items=[ack]).results[0], "FENCED")
expect(call("MailboxService", "Ack", items=[dict(ack, epoch=claim.epoch)]).results[0], "OK")
assert call("MailboxService", "Stat", items=[{"device": bob}]).results[0].messages == 0

# 8. One bad item of a batch fails alone.
short = dict(item, message_id=b"fifteen bytes!!")
good = dict(item, message_id=uuid.uuid4().bytes)
results = call("MailboxService", "Enqueue", items=[short, good]).results
expect(results[0], "INVALID")
expect(results[1], "OK")

# 9. Goodbye: the session is released, and the incarnation ends.
expect(
    call("SessionService", "Release", items=[{"device": bob, "epoch": claim.epoch}]).results[0],
    "OK",
)
call("GatewayService", "Deregister", gateway_id=me.gateway_id, incarnation=me.incarnation)
print("1 passed, 0 failed")
