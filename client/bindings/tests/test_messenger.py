"""The installed Python package against a real server. `scripts/clients` runs these tests."""

import asyncio
import json
import os
import subprocess
import sys
import unittest
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

from dev_server import DevServer, wake_ups
from switchboard_client import AccessPolicy, Event, MessageDetails, MessageState, Messenger, MessengerError, create_database_key
from switchboard_client import FileOptions, TransferError, TransferProgress
from switchboard_client._generated import decrypt_known_answers

TIMEOUT_S = 60
KEY = create_database_key()
server: DevServer


def setUpModule() -> None:
    global server
    server = DevServer()
    unittest.addModuleCleanup(server.stop)


async def expect(messenger: Messenger, kind: type, **fields: object) -> Any:
    """Skips events until one has this type and these fields."""

    async def find() -> Event:
        async for event in messenger.events():
            if isinstance(event, kind) and all(getattr(event, it) == fields[it] for it in fields):
                return event
        raise AssertionError("the events have ended")

    return await asyncio.wait_for(find(), TIMEOUT_S)


class MessengerTest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().slow_callback_duration = TIMEOUT_S

    async def open(self, name: str, **options: Any) -> Messenger:
        defaults = {
            "user": name,
            "gateways": [server.gateway("tcp")],
            "database": server.directory / f"{name}-{options.get('device', 1)}.db",
            "database_key": KEY,
            "token": lambda: asyncio.to_thread(server.mint_token, name),
        }
        messenger = await Messenger.open(**defaults | options)
        self.addAsyncCleanup(messenger.shutdown)
        return messenger

    async def register(self, user: str, **options: Any) -> Messenger:
        """Opens the first device of a user, and waits until its keys are published."""
        messenger = await self.open(user, **options)
        await expect(messenger, Event.LINKED)
        return messenger

    async def introduce(self, one: str, other: str) -> tuple[Messenger, Messenger]:
        """Registers two users who have written to each other."""
        first, second = await asyncio.gather(self.register(one), self.register(other))
        await first.send(other, "Hello")
        await expect(second, Event.MESSAGE)
        await second.send(one, "Hi")
        await expect(first, Event.MESSAGE)
        return first, second

    async def test_a_restored_device_has_reactions_and_files(self) -> None:
        sender, lost = await self.introduce("photographer", "unlucky")
        source, saved, progress = server.directory / "a.png", server.directory / "b.png", TransferProgress()
        source.write_bytes(bytes(range(256)) * 999)
        sent = await sender.send_file("unlucky", str(source), FileOptions(caption="Look"), progress)
        self.assertEqual(progress.done(), source.stat().st_size)
        await expect(lost, Event.MESSAGE)
        await lost.react("photographer", sent, "👍")
        await expect(sender, Event.MESSAGE_CHANGED)
        with self.assertRaises(MessengerError.InvalidArgument):
            await lost.edit(sent, "Mine")
        key = await lost.back_up()
        await lost.wipe()
        new = await self.open("unlucky")
        with self.assertRaises(TransferError.RecoveryFailed):
            await new.restore("wrong")
        await new.restore(key)
        message = await new.message("photographer", sent)
        assert message and message.file and message.reactions
        self.assertEqual((message.file.caption, message.reactions[0].emoji), ("Look", "👍"))
        await new.save_file(message.file, str(saved))
        self.assertEqual(saved.read_bytes(), source.read_bytes())

    async def test_a_queued_file_leaves_after_a_restart(self) -> None:
        sender, recipient = await self.introduce("traveller", "at-home")
        source = server.directory / "ticket.txt"
        source.write_text("the ticket")
        await sender.disconnect()
        await expect(sender, Event.OFFLINE)
        queued = await sender.queue_file("at-home", str(source), FileOptions(caption="Look"))
        source.unlink()
        self.assertEqual([(it.id, it.name) for it in await sender.queued_files()], [(queued, "ticket.txt")])
        await sender.shutdown()
        await self.open("traveller")
        message = (await expect(recipient, Event.MESSAGE)).message
        self.assertEqual((message.id, message.text), (queued, "Look"))

    async def test_a_file_is_checked_for_a_location_and_forwarded(self) -> None:
        sender, recipient = await self.introduce("filmer", "forwarder")
        source = server.directory / "cat.avi"
        source.write_text("RIFF")
        self.assertTrue(await sender.may_reveal_location(str(source)))
        await sender.send_file("forwarder", str(source), FileOptions(caption="Look"))
        original = (await expect(recipient, Event.MESSAGE)).message.file
        assert original
        await recipient.forward_file("filmer", original)
        self.assertEqual((await expect(sender, Event.MESSAGE)).message.text, "Look")

    def test_known_envelopes_are_decrypted(self) -> None:
        file = Path(os.environ["CHECKOUT"], "client/core/tests/known_answers.json")
        answers = json.loads(file.read_bytes())
        contents = [answer.pop("content") for answer in answers]
        self.assertGreaterEqual(len(contents), 6)
        answers.append(answers[0] | {"from_user": "mallory"})
        self.assertEqual(json.loads(decrypt_known_answers(json.dumps(answers))), [*contents, None])

    async def test_a_user_is_refused_allowed_reported_and_blocked(self) -> None:
        victim, pest = await self.register("victim"), await self.register("pest")

        async def wait_until_sent() -> None:
            while (await victim.access_list()).has_unsent_changes:
                await expect(victim, Event.ACCESS_CHANGED)

        await victim.set_access_policy(AccessPolicy.ALLOWED_ONLY)
        await wait_until_sent()
        sent = await pest.send("victim", "buy now")
        await expect(pest, Event.NOT_ALLOWED, id=sent)
        await victim.allow("pest")
        await wait_until_sent()
        await pest.retry(sent)
        await expect(victim, Event.MESSAGE)
        summary = await victim.report("pest")
        self.assertEqual((summary.included, summary.unproven), ([sent], []))
        await expect(victim, Event.REPORTED, user="pest")
        await victim.block("pest")
        self.assertEqual(((await victim.access_list()).blocked, await victim.unread()), (["pest"], []))
        with self.assertRaises(MessengerError.InvalidArgument):
            await victim.block("victim")

    async def test_a_reply_names_the_message_that_it_answers(self) -> None:
        rita, sam = await self.introduce("rita", "sam")
        details = MessageDetails.REPLY(user="sam", id=(await rita.history("sam")).messages[1].id)
        await rita.send_with_details("sam", "Yes", details)
        message = (await expect(sam, Event.MESSAGE)).message
        self.assertEqual((message.text, message.data, message.details), ("Yes", None, details))
        self.assertEqual([it.id for it in await sam.search("yes")], [message.id])
        with self.assertRaises(MessengerError.InvalidArgument):
            await rita.send_with_details("sam", "No", MessageDetails.REPLY(user="sam", id="not an id"))

    async def test_messages_are_read_and_found_after_a_restart(self) -> None:
        alice, bob = await self.introduce("alice", "bob")
        sent = await alice.send_data("bob", b"\0\xff")
        message = (await expect(bob, Event.MESSAGE)).message
        self.assertEqual((message.id, message.data, message.encrypted), (sent, b"\0\xff", True))
        self.assertLess(abs(datetime.now(timezone.utc) - message.written_at), timedelta(hours=1))
        await bob.mark_shown("alice", [sent])
        await expect(alice, Event.STATE, id=sent, state=MessageState.READ)

        await bob.shutdown()
        bob = await self.open("bob")
        newest = await bob.history("alice", count=2)
        self.assertEqual([it.text for it in newest.messages], ["Hi", None])
        oldest = await bob.history("alice", before=newest.before)
        self.assertEqual(([it.text for it in oldest.messages], oldest.before), (["Hello"], None))
        self.assertEqual(await bob.search("hELL"), oldest.messages)
        self.assertEqual(await bob.unread(), oldest.messages)
        self.assertEqual([(it.user, it.unread) for it in await bob.conversations()], [("alice", 1)])

    async def test_a_second_device_is_linked_and_removed(self) -> None:
        phone, _ = await self.introduce("carol", "dave")
        laptop = await self.open("carol", device=2)
        code = (await expect(laptop, Event.NOT_LINKED)).code
        self.assertFalse(await laptop.is_linked())
        self.assertEqual(await phone.link(code), 2)
        await expect(laptop, Event.HISTORY, complete=True)
        history = (await laptop.history("dave")).messages
        self.assertEqual([it.text for it in history], ["Hello", "Hi"])
        await phone.mark_shown("dave", [history[1].id])
        await expect(laptop, Event.SHOWN, user="dave", ids=[history[1].id])
        await phone.remove_device(2)
        await expect(phone, Event.DEVICES_REMOVED, user="carol", devices=[2])
        self.assertEqual(await phone.devices("carol"), [1])

    async def test_a_new_key_changes_the_safety_number(self) -> None:
        erin, frank = await self.introduce("erin", "frank")
        number = await erin.safety_number("frank")
        await frank.reset_account()
        await expect(frank, Event.LINKED)
        await erin.send("frank", "Is that you?")
        await expect(erin, Event.KEY_CHANGED, user="frank")
        self.assertNotEqual(await erin.safety_number("frank"), number)
        self.assertTrue(await erin.has_changed_key("frank"))
        await erin.confirm_key("frank")
        self.assertFalse(await erin.has_changed_key("frank"))

    async def test_typing_and_presence_are_reported(self) -> None:
        grace, heidi = await self.introduce("grace", "heidi")
        # A signal may be lost, so Grace types until it is seen.
        seen = asyncio.create_task(expect(heidi, Event.TYPING, user="grace", typing=True))
        while not seen.done():
            await grace.set_typing("heidi")
            await asyncio.wait([seen], timeout=1)
        await seen
        self.assertFalse(await grace.is_presence_allowed())
        await asyncio.gather(grace.allow_presence(True), heidi.allow_presence(True))
        await heidi.watch_presence(["grace"])
        await expect(heidi, Event.PRESENCE, user="grace", present=True)

    async def test_a_disconnected_device_is_woken_up_and_fetches(self) -> None:
        ivan, judy = await self.register("ivan"), await self.register("judy", push_token="fcm:old")
        await judy.set_push_token("fcm:new")
        await expect(judy, Event.ONLINE)
        await judy.disconnect()
        await expect(judy, Event.OFFLINE)
        await ivan.send("judy", "Wake up")
        wake_up = await asyncio.to_thread(wake_ups.get, timeout=TIMEOUT_S)
        self.assertEqual((wake_up["user"], wake_up["push_token"]), ("judy", "fcm:new"))
        judy.reconnect()
        await expect(judy, Event.ONLINE)
        await expect(judy, Event.DRAINED)
        self.assertEqual([it.text for it in await judy.unread()], ["Wake up"])

    async def test_tls_and_quic_need_a_trusted_ca(self) -> None:
        for scheme in ["tls", "quic"]:
            gateways = [server.gateway(scheme)]
            async with await self.open(scheme, gateways=gateways) as untrusting:
                self.assertIn("certificate", (await expect(untrusting, Event.OFFLINE)).reason)
            await self.register(scheme, gateways=gateways, ca_pem=server.ca_pem)

    async def test_missing_and_refused_tokens_are_reported(self) -> None:
        tokens: dict[str, object] = {}
        kim = await self.open("kim", token=lambda: tokens["kim"])
        self.assertIn("KeyError", (await expect(kim, Event.OFFLINE, stopped=False)).reason)
        tokens["kim"] = b"bytes"
        while "return a str" not in (await expect(kim, Event.OFFLINE)).reason:
            pass
        tokens["kim"] = "not signed"
        await expect(kim, Event.OFFLINE, stopped=True, token_refused=True)
        tokens["kim"] = server.mint_token("kim")
        kim.reconnect()
        await expect(kim, Event.ONLINE)

    async def test_bad_options_get_typed_errors(self) -> None:
        await (await self.open("leo")).shutdown()
        (server.directory / "text").write_text("not a database" * 100)
        for error, options in [
            (MessengerError.InvalidArgument, {"user": ""}),
            (MessengerError.InvalidArgument, {"gateways": []}),
            (MessengerError.InvalidArgument, {"gateways": ["no port"]}),
            (MessengerError.InvalidArgument, {"database_key": b"short"}),
            (MessengerError.InvalidArgument, {"ca_pem": "ca.pem"}),
            (MessengerError.InvalidArgument, {"push_token": "\n"}),
            (MessengerError.WrongKey, {"database_key": create_database_key()}),
            (MessengerError.OtherDevice, {"user": "other"}),
            (MessengerError.StorageFailed, {"database": server.directory / "missing/db"}),
            (MessengerError.DatabaseDamaged, {"database": server.directory / "text"}),
            (TypeError, {"token": "not a function"}),
        ]:
            with self.subTest(options), self.assertRaises(error):
                await self.open("leo", **options)

    async def test_bad_calls_get_typed_errors(self) -> None:
        mia = await self.open("mia")
        for error, call in [
            (MessengerError.InvalidArgument, mia.send("b" * 65, "hello")),
            (MessengerError.InvalidArgument, mia.mark_shown("bob", ["not an id"])),
            (MessengerError.InvalidArgument, mia.remove_device(1)),
            (MessengerError.InvalidArgument, mia.devices("")),
            (MessengerError.InvalidArgument, mia.watch_presence([str(it) for it in range(17)])),
            (MessengerError.MessageTooLong, mia.send("bob", "x" * 60_000)),
            (MessengerError.LinkRefused, mia.link("not a code")),
        ]:
            with self.subTest(call.__name__), self.assertRaises(error):
                await call
        await mia.shutdown()
        with self.assertRaises(MessengerError.Closed):
            await mia.history("bob")
        async for _ in mia.events():
            pass

    async def test_a_wiped_device_leaves_no_file(self) -> None:
        paul = await self.open("paul")
        await paul.send("bob", "hello")
        self.assertTrue(list(server.directory.glob("paul*")))
        await paul.wipe()
        self.assertEqual(list(server.directory.glob("paul*")), [])
        with self.assertRaises(MessengerError.Closed):
            await paul.history("bob")

    async def test_a_cancelled_wait_loses_no_event(self) -> None:
        nina = await self.open("nina")
        await nina.wait_for_event()
        waiting = asyncio.ensure_future(anext(nina.events()))
        await asyncio.sleep(0)
        self.assertTrue(waiting.cancel())
        await expect(nina, Event.ONLINE)

    def test_a_process_exits_while_its_messenger_is_open(self) -> None:
        program = f"""
import asyncio, switchboard_client
async def main():
    global messenger
    messenger = await switchboard_client.Messenger.open(
        user="olga", gateways=[{server.gateway("tcp")!r}], database="olga.db",
        database_key=bytes(32), token=lambda: None)
    await anext(messenger.events())
asyncio.run(main())
"""
        subprocess.run([sys.executable, "-c", program], check=True, timeout=TIMEOUT_S)
