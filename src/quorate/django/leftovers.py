"""Removes the queues, schedules, runs and streams of tests; see `services/scopes.py`."""

import contextlib

from quorate.api import SyncDatabase
from quorate.base.common import queue_messages
from quorate.kernel.errors import Denied
from quorate.services import Client


def remove_work(db: SyncDatabase, name: str) -> None:
    """Remove all whose stored name begins with the name of some tests and a colon."""
    db._loop.run(_remove(Client(db._inner.executor), f"{name}:"))  # a new client uses stored names as they are


async def _remove(db: Client, start: str) -> None:
    for kind in ("", "workflow.", "schedule."):
        with contextlib.suppress(Denied):  # then the tests have not left any
            async for item in db.scan(queue_messages.HEADER_PREFIX + f"{{{kind}{start}".encode()):
                await db.queue(queue_messages.name_of(item.key)).delete()
    for prefix in ("quorate:workflow:{workflow.", "quorate:stream:{"):
        with contextlib.suppress(Denied):
            async for item in db.scan(prefix + start):
                await db.delete(item.key)
