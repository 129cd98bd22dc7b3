"""Read-write locks: many readers, or one writer.

Readers and writers all take a place in one large semaphore, which serves as their queue. Its epochs give the order, and
the name of a holder says whether it reads. A writer has the lock when no earlier place is left, and a reader when no
earlier place belongs to a writer. No client can get an earlier place later, so this stays true until the place ends.
Leases, tokens and `while_held` are therefore those of the semaphore, and the nodes know nothing of readers.

Source: ZooKeeper, "Recipes and Solutions", "Shared Locks".
"""

import asyncio
import contextlib
from typing import Final

from quorate.base.common.commands import Command, Hold, transaction
from quorate.base.common.slots import slot_of
from quorate.client import Database, Lock
from quorate.client.lock_cycles import WAIT_PREFIX
from quorate.kernel import TimeSpan
from quorate.kernel.errors import ConnectionLost, DiskFull, Fenced, Refused

PLACE_COUNT: Final = 1_000
# The first character of a holder's name. The holders of other locks have only hexadecimal digits.
_READER_MARK: Final = b"r"
WRITER_MARK: Final = b"w"
_POLL_S: Final = 0.1


async def read_places(db: Database, name: bytes) -> dict[int, bytes]:
    """Return the holders of a semaphore by their epochs."""
    holders = await db.executor.read([b"QUORATE.HOLDERS", name], "linearizable")
    return {epoch: holder for holder, epoch, _lease_ms in holders}


async def wait_for_end(db: Database, name: bytes, epoch: int, limit_s: float) -> None:
    """Wait until a place of a semaphore may have ended, but at most `limit_s`. The caller must look again.

    A place cannot be watched, so the waiter attaches a key that ends with it. Without waiters, no key is written.
    """
    key = b"%b%d:%b" % (WAIT_PREFIX, epoch, name)
    if slot_of(key) != slot_of(name):  # both must be in one group
        key = b"%b%d:{%b}" % (WAIT_PREFIX, epoch, name)
    try:
        async with db.watch(key) as changes:
            await db.executor.write(_attachment(name, epoch, key))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(limit_s):
                    async for change in changes:
                        if change.kind != "put":
                            return
    except Fenced:
        pass  # it has already ended
    except ConnectionLost, DiskFull, Refused:
        # A lock must also work on a full disk, and for a user who has the right to its name only.
        await asyncio.sleep(_POLL_S)


def _attachment(name: bytes, epoch: int, key: bytes) -> list[bytes]:
    commands = [
        Command(0, [b"QUORATE.ATEND", name, b"%d" % epoch, b"DEL", key]),
        Command(0, [b"SET", key, b"", b"NX"]),
    ]
    return transaction(0, [], commands, [Hold(name, epoch)]).args


class WriteLock(Lock):
    """A lock that waits for all earlier readers and writers."""

    _MARK = WRITER_MARK

    def __init__(self, db: Database, name: bytes, lease: TimeSpan, *, wait: bool, timeout: TimeSpan | None) -> None:
        super().__init__(
            db.executor,
            name,
            lease,
            PLACE_COUNT,
            wait=wait,
            timeout=timeout,
            releases=db.releases,
            keeper=db.keeper,
            combiner=db._combiner,
        )
        self._db = db
        self._finds_cycles = True

    def _choose_holder(self) -> None:
        super()._choose_holder()
        # The length stays, because every user may watch for the grant to a name of this length.
        self._holder = self._MARK + self._holder[1:]
        self._request[2] = self._holder

    def _obstacles(self, places: dict[int, bytes], epoch: int) -> list[int]:
        """Return the places that must end before the one with this epoch has the lock."""
        return [other for other in places if other < epoch]

    async def _obtain(self) -> tuple[int, float]:
        try:
            epoch, ends_at = await self._take()
        except Refused as cause:
            if "is in use with" not in str(cause):  # this refusal has no error code of its own
                raise
            name = self._awaited()
            raise Refused(
                f"{name} is in use with `lock` or `semaphore`; use `write_lock` beside `read_lock`"
            ) from cause
        places = await read_places(self._db, self._name)
        if epoch in places and not self._obstacles(places, epoch):
            return epoch, ends_at
        if self._may_wait:
            return await self._wait_unless_in_cycle()
        await self.release()
        return 0, ends_at

    async def _wait(self) -> tuple[int, float]:
        while True:
            # This renews the place. A waiter whose lease has ended gets a new one, at the end of the queue.
            epoch, ends_at = await self._take()
            if not epoch:
                epoch, ends_at = await super()._wait()
            places = await read_places(self._db, self._name)
            if epoch not in places:
                continue
            obstacles = self._obstacles(places, epoch)
            if not obstacles:
                return epoch, ends_at
            # The last one, so that a release does not wake all waiters.
            await wait_for_end(self._db, self._name, max(obstacles), self.lease / 3)


class ReadLock(WriteLock):
    """A lock that waits only for earlier writers."""

    _MARK = _READER_MARK

    def _obstacles(self, places: dict[int, bytes], epoch: int) -> list[int]:
        return [other for other, holder in places.items() if other < epoch and not holder.startswith(_READER_MARK)]
