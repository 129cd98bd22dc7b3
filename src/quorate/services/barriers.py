"""Barriers: a number of clients enter a block together, and leave it together.

The members hold the places of a semaphore, so further clients queue for the next round. Each member has a key that ends
with its place. When all places have a key that says `_WAITING`, the last member to arrive admits all in one
transaction. Counting the places would not suffice: a fast member may be gone before a slow one has counted, and a place
may still belong to the previous round.

The transaction writes the highest epoch of the round into each key. The round is over when no place up to it is left.

Source: ZooKeeper, "Recipes and Solutions", "Double Barriers".
"""

import asyncio
import contextlib
from types import TracebackType
from typing import Final

from quorate.client import Database, Held, Lock
from quorate.kernel import TimeSpan
from quorate.kernel.errors import Conflict, ConnectionLost, Fenced, LeaseLost
from quorate.services.read_write_locks import read_places, wait_for_end
from quorate.services.running import RETRY_S
from quorate.services.scopes import project_of
from quorate.services.values import check_integer, check_name

PARTY_COUNT_MAX: Final = 250
_WAITING: Final = 0


class Barrier(Lock):
    """One client's part in one round of a barrier; see `Client.barrier`."""

    def __init__(self, db: Database, name: str, parties: int, lease: TimeSpan, timeout: TimeSpan | None) -> None:
        self._party_count = check_integer(parties, "parties", 1, PARTY_COUNT_MAX)
        prefix = project_of(db).prefix_for(check_name(name, "the name of a barrier"))
        key = f"quorate:barrier:{{{prefix}{name}}}".encode()
        super().__init__(db.executor, key, lease, parties, timeout=timeout, releases=db.releases, keeper=db.keeper)
        self._db = db
        self._given_name = name
        # A name is printable, so the keys of no other barrier begin like this.
        self._prefix = key + b"\n"
        self._last_epoch = _WAITING

    def _awaited(self) -> str:
        return f"{self._party_count} parties at the barrier {self._given_name!r}"

    async def _obtain(self) -> tuple[int, float]:
        epoch, ends_at = await super()._obtain()
        key = b"%b%020d" % (self._prefix, epoch)
        held = Held(self._name, epoch, ends_at, self._executor.env.clock)
        try:
            async with self._db.transaction(while_held=held) as tx:
                tx.put(key, _WAITING)
                tx.execute("QUORATE.ATEND", self._name, epoch, "DEL", key)
        except Fenced:
            raise self._place_lost() from None
        while True:
            with contextlib.suppress(ConnectionLost):  # changes may have been missed, so watch again
                return epoch, await self._wait_for_admission(key)
            await asyncio.sleep(RETRY_S)

    async def _wait_for_admission(self, key: bytes) -> float:
        """Keep the place until the round begins; return when its lease ends."""
        async with self._db.watch(key) as changes:
            while True:
                _epoch, ends_at = await self._take()
                # If the key still exists, that was a renewal and not a new place.
                state = await self._db.get(key, int)
                if state is None:
                    raise self._place_lost()
                if state != _WAITING:
                    self._last_epoch = state
                    return ends_at
                await self._maybe_admit_all(key)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self.lease / 3):
                        await anext(changes, None)

    async def _maybe_admit_all(self, own_key: bytes) -> None:
        members = [item async for item in self._db.scan(self._prefix, int) if item.value == _WAITING]
        if len(members) < self._party_count or max(members, key=lambda item: item.version).key != own_key:
            return
        last_epoch = int(members[-1].key.removeprefix(self._prefix))
        with contextlib.suppress(Conflict):  # a member is gone, and its successor will be the last to arrive
            async with self._db.transaction() as tx:
                for member in members:
                    tx.expect(member.key, member.version)
                    tx.put(member.key, last_epoch)

    def _place_lost(self) -> LeaseLost:
        # Unlike the waiter for a lock, it must not queue again: no other client may come for another round.
        return LeaseLost(f"the lease of {self._name.decode()!r} ended during the wait; the others may have entered")

    async def wait_for_others(self) -> None:
        """Wait until all members of this round have left, or have lost their leases."""
        while inside := [epoch for epoch in await read_places(self._db, self._name) if epoch <= self._last_epoch]:
            await wait_for_end(self._db, self._name, max(inside), self.lease / 3)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await super().__aexit__(kind, error, trace)
        if error is None and not self.is_inherited:
            await self.wait_for_others()
