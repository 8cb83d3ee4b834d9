"""A device that `devices.mjs` controls with lines of JSON. Arguments: USER GATEWAY DATABASE"""

import asyncio
import json
import sys

from switchboard_client import Event, Messenger


def report(**fields: object) -> None:
    print(json.dumps(fields), flush=True)


async def report_messages(messenger: Messenger) -> None:
    async for event in messenger.events():
        match event:
            case Event.MESSAGE(message=it):
                report(message={"from": it.from_user, "text": it.text, "encrypted": it.encrypted})


async def main(user: str, gateway: str, database: str) -> None:
    async with await Messenger.open(
        user=user, gateways=[gateway], database=database, database_key=bytes(32)
    ) as messenger:
        reporting = asyncio.create_task(report_messages(messenger))
        while line := await asyncio.to_thread(sys.stdin.readline):
            method, *arguments = json.loads(line)
            report(result=await getattr(messenger, method)(*arguments))
    await reporting


asyncio.run(main(*sys.argv[1:]))
