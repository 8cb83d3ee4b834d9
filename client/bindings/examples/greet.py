"""Alice writes to Bob, and waits until he has read it. Arguments: GATEWAY KEY_FILE"""

import asyncio
import sys
from pathlib import Path

from switchboard_client import Event, MessageState, Messenger


async def main(gateway: str, key_file: str) -> None:
    async with await Messenger.open(
        user="python-alice",
        gateways=[gateway],
        database="python-alice.db",
        database_key=Path(key_file).read_bytes(),
    ) as alice:
        sent = await alice.send("bob", "hello")
        async for event in alice.events():
            match event:
                case Event.MESSAGE(message=message):
                    print(f"{message.from_user}: {message.text}")
                    await alice.mark_shown(message.from_user, [message.id])
                case Event.STATE(state=MessageState.READ) if event.id == sent:
                    print("Bob has read it")
                    break


asyncio.run(main(*sys.argv[1:]))
