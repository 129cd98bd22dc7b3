"""Removes the queues, schedules, runs, streams, idempotency keys and keys of tests; see `services/scopes.py`."""

import contextlib

from quorate.api import SyncDatabase
from quorate.base.common import queue_messages
from quorate.kernel.errors import Denied
from quorate.services import Client, scopes


def remove_work(db: SyncDatabase, name: str) -> None:
    """Remove all whose stored name begins with the name of some tests and a colon."""
    db._loop.run(remove_work_async(Client(db._inner.executor), name))  # a new client uses stored names as they are


async def remove_work_async(db: Client, name: str) -> None:
    """See `remove_work`. The client must belong to no project."""
    for prefix in _prefixes_of_queues(name):
        with contextlib.suppress(Denied):  # then the tests have not left any
            async for item in db.scan(prefix):
                await db.queue(queue_messages.name_of(item.key)).delete()
    await _remove_from_keyspaces(db, scopes.prefix_of_tests(name))
    for prefix in _prefixes_of_other_keys(name):
        await remove_keys(db, prefix)


async def _remove_from_keyspaces(db: Client, prefix: bytes) -> None:
    with contextlib.suppress(Denied):
        for described in await db.executor.admin([b"KEYSPACES"]):
            name = described[b"name"]
            with contextlib.suppress(Denied):
                keyspace = db.keyspace(name.decode())
                for key in await db.execute("SMEMBERS", keyspace._list_of_tests(prefix)):
                    await keyspace.delete(key)
                if described[b"by"] == b"ranges":
                    ranges = db.ranges(name.decode())
                    async for key, _value in ranges.scan(prefix):
                        await ranges.delete(key)


async def remove_keys(db: Client, prefix: bytes) -> None:
    """Remove the keys with a prefix, if the login reaches them."""
    with contextlib.suppress(Denied):
        async for item in db.scan(prefix):
            await db.delete(item.key)


def prefixes_of_work(name: str) -> list[bytes]:
    """Return the prefixes under which `remove_work` searches."""
    return [*_prefixes_of_queues(name), *_prefixes_of_other_keys(name)]


def _prefixes_of_queues(name: str) -> list[bytes]:
    return [queue_messages.HEADER_PREFIX + f"{{{kind}{name}:".encode() for kind in ("", "workflow.", "schedule.")]


def _prefixes_of_other_keys(name: str) -> list[bytes]:
    starts = ("workflow:{workflow.", "stream:{", "once:", "request:")
    return [*(f"quorate:{start}{name}:".encode() for start in starts), f"{name}::".encode()]
