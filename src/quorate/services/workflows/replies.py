"""The caller's side of an update: a signal whose outcome the worker stores, atomically with its event.

The sender creates the key of the reply together with the signal, and sends nothing if that key exists. So a request
can be repeated, also after the run has continued as new.
"""

import asyncio
import contextlib

from quorate.client import Transaction
from quorate.kernel.errors import Refused, Stopped
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.workflows.history import Address, Error, Event, Paused
from quorate.services.workflows.records import Records, to_events


async def send(records: Records, run: Address, request: Event) -> None:
    """Put an update into the inbox, unless it was sent before. Raise Refused if the run is not running."""
    key = records.reply_key(run, request.key)

    async def post(tx: Transaction) -> None:
        info = await records.info(run.id, tx)
        if (await records.read(b"QUORATE.VERSIONS", key))[0] > 0:
            return
        if info is None or info.address != run or info.status != "running":
            status = info.status if info and info.address == run else "ended"
            raise Refused(f"run {run.id!r} of {run.workflow!r} must be running for an update, but it is {status}")
        tx.expect(key, 0)
        records.reply(tx, run, request.key, None)
        records.post(tx, info, request)

    await records.db.run(post)


async def wait_for_reply(records: Records, run: Address, request: Event) -> Event:
    """Return the outcome of an update that was sent, also through outages of the cluster."""
    db, state, key = records.db, records.key(run.id, "run"), records.reply_key(run, request.key)
    title = f"run {run.id!r} of {run.workflow!r}"
    while not db.is_closed:
        with contextlib.suppress(*OUTAGES):
            async with db.watch(state) as changes:  # also the beginning of the keys of its replies
                while True:
                    info = await records.info(run.id)  # first: no reply follows the end of the run
                    if row := await records.read(b"HGET", key, b"outcome"):
                        return (await records.load(to_events([row])))[0]
                    if info is None or info.address != run or info.has_ended:
                        return Event("failed", error=Error("Cancelled", f"{title} has ended without an answer"))
                    if info.status == "paused":
                        raise Paused(f"{title} is paused, and answers the update after `resume`: {info.error}")
                    with db.result_wait():
                        while (await anext(changes)).key not in {state, key}:
                            pass
        await asyncio.sleep(RETRY_S)
    raise Stopped(f"the database was closed; the update of {title} continues")
