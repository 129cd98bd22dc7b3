"""The advisory locks of one connection. They are locks of the store, so they outlast transactions and elections.

A key has a lock for its exclusive holder, and a semaphore for those that share it. Each side takes its own and then
looks at the other, so of two that come together at least one sees the other. Commits require all that are held.

The coordinator of row locks finds a deadlock between the two kinds. A transaction that may wait there also takes a key
for each of its advisory locks. One that has rows, and waits here, regularly asks whether it could wait for that key.
"""

import asyncio
import contextlib
import math
from collections import Counter
from typing import Final, NamedTuple

from quorate.base.env import restarted
from quorate.client import Database, Held, Lock, Transaction, fork_count, set_enclosing_blocks
from quorate.kernel import SECOND
from quorate.kernel.errors import Conflict, LockCycle, QuorateError
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.limits import StatementClock
from quorate.sql.databases.errors import deadlock, lock_timeout, to_sqlite
from quorate.sql.databases.sessions import Session
from quorate.sqlbase.core import messages

LEASE_S: Final = 10.0
"""How long the advisory locks of a dead process stay."""
_SHARER_COUNT_MAX: Final = 1_000
_LOOK_S: Final = 0.05
_DEADLOCK_LOOK_NS: Final = SECOND


class AdvisoryKey(NamedTuple):
    """One or two numbers, and a mode."""

    numbers: tuple[int, ...]
    is_shared: bool


class _FencedLock(Lock):
    """A lock that is lost only when the store says so.

    An ordinary one gives up when no renewal has been answered for a lease. But the store has usually kept it then,
    because a leader does not count the time of an election or of its own stall. Waiting for the answer is safe, since
    commits require the lock.
    """

    def __init__(self, db: Database, name: bytes, slot_count: int, *, waits: bool) -> None:
        super().__init__(
            db.executor,
            name,
            LEASE_S,
            slot_count,
            wait=waits,
            releases=db.releases,
            keeper=db.keeper,
            combiner=db._combiner,
        )
        self._db = db

    async def confirm(self, held: Held) -> None:
        """Renew it once. Raise QuorateError."""
        self._on_renewed(held, *await self._take())
        if held.has_ended:  # the renewal has asked for it again
            self._release_later()
        elif self._keeper is not None:  # its thread ends while no lease is certain
            self._keeper.add(self._holder, self)

    @restarted
    async def _renew(self, held: Held) -> None:
        while not held.has_ended and not self._db.is_closed:
            with contextlib.suppress(QuorateError, TimeoutError):
                async with asyncio.timeout(self.lease / 3):
                    await self.confirm(held)
            await asyncio.sleep(self._renewal_delay(held))


class AdvisoryLocks:
    """See the module."""

    def __init__(self, session: Session) -> None:
        self._session, self._fork_count = session, fork_count()
        self._held: dict[AdvisoryKey, tuple[_FencedLock, Held]] = {}
        # How often the connection has taken a key, and the keys of the open transaction, each with the savepoints
        # that were open when it was first taken.
        self._counts: Counter[AdvisoryKey] = Counter()
        self._of_transaction: dict[AdvisoryKey, tuple[object, ...]] = {}

    def __bool__(self) -> bool:
        if self._fork_count != fork_count():  # they belong to the parent
            self._fork_count, self._held, self._counts, self._of_transaction = fork_count(), {}, Counter(), {}
            self._session.advisory_keys.clear()
        return bool(self._held)

    def check_invariants(self) -> None:
        """Assert that exactly the wanted keys are held."""
        assert self._held.keys() == {*+self._counts, *self._of_transaction}, "each held key has an owner"

    def has_lost_any(self) -> bool:
        """Return whether another connection may have got one of them. If a lease is overdue, ask the store."""
        for lock, held in list(self._held.values()) if self else ():
            if not held.remaining and not held.has_ended:
                try:
                    self._session.runner.run(lock.confirm(held))
                except QuorateError as cause:
                    error = to_sqlite(cause)
                    raise error from error.__cause__
            if held.has_ended:
                return True
        return False

    async def require_in(self, commit: Transaction) -> None:
        """Make a commit fail if one was lost."""
        commit._holds += [held.hold for _, held in self._held.values()]

    def take(
        self,
        key: AdvisoryKey,
        clock: StatementClock,
        rows: LockHolder | None,
        *,
        waits: bool,
        is_for_transaction: bool,
        savepoints: tuple[object, ...],
    ) -> bool:
        """Return whether a key was got."""
        if not self or key not in self._held:
            try:
                self._session.runner.run(self._take_in_time(key, clock, rows, waits=waits))
            except LockCycle:
                raise deadlock(f"the holder of the advisory lock {_text(key)}") from None
            except Conflict:
                return False
        if is_for_transaction:
            self._of_transaction.setdefault(key, savepoints)
        self._counts[key] += not is_for_transaction
        return True

    async def _take_in_time(
        self, key: AdvisoryKey, clock: StatementClock, rows: LockHolder | None, *, waits: bool
    ) -> None:
        task, began = asyncio.create_task(self._take(key, waits=waits), name="take an advisory lock"), clock.now()
        timeout_s, what = self._session.timeout_s if waits else math.inf, f"the advisory lock {_text(key)}"
        looked_ns = began
        try:
            while not (await asyncio.wait([task], timeout=_LOOK_S))[0]:
                clock.note_wait(int(_LOOK_S * SECOND))
                clock.is_interrupted |= clock.is_unwanted()
                clock.check(f"; it waited for {what}")
                if clock.now() - began > max(timeout_s, 1) * SECOND:
                    raise lock_timeout(f"waited {timeout_s:g} s (timeout) for {what}")
                if waits and rows is not None and rows.held and clock.now() - looked_ns > _DEADLOCK_LOOK_NS:
                    if await self._is_in_deadlock(key, rows) and not task.done():
                        raise deadlock(f"the holder of {what}")
                    looked_ns = clock.now()
            task.result()
        finally:
            task.cancel()

    async def _is_in_deadlock(self, key: AdvisoryKey, rows: LockHolder) -> bool:
        with contextlib.suppress(QuorateError):
            for rival in dict.fromkeys([key._replace(is_shared=False), key._replace(is_shared=not key.is_shared)]):
                for holder in await self._other_holders(rival):
                    if await rows.is_awaited_by(_key_of(holder)) and holder in await self._other_holders(rival):
                        return True
        return False

    def _new_lock(self, key: AdvisoryKey, *, waits: bool = True) -> _FencedLock:
        pages = self._session.store.pages
        name = pages.layout.prefix + f"advisory:{pages.keys.name}:{_text(key)}{':shared' * key.is_shared}".encode()
        return _FencedLock(pages.db, name, _SHARER_COUNT_MAX if key.is_shared else 1, waits=waits or key.is_shared)

    async def _other_holders(self, key: AdvisoryKey) -> list[bytes]:
        own = self._held[key][0]._holder if key in self._held else None
        holders = await self._session.store.pages.db.executor.read(
            [b"QUORATE.HOLDERS", self._new_lock(key)._name], "linearizable"
        )
        return [holder for holder, *_ in holders if holder != own]

    async def _take(self, key: AdvisoryKey, *, waits: bool) -> None:
        set_enclosing_blocks(tuple(lock for one, (lock, _) in self._held.items() if not one.is_shared))
        opposite = key._replace(is_shared=not key.is_shared)
        held = await (lock := self._new_lock(key, waits=waits)).acquire()
        try:
            while await self._other_holders(opposite):
                if not waits:
                    await lock.release()
                    raise Conflict("another connection holds the key")
                if key.is_shared:  # it gives way, and queues with the exclusive ones
                    await lock.release()
                    async with self._new_lock(opposite):
                        held = await (lock := self._new_lock(key)).acquire()
                    break
                await asyncio.sleep(_LOOK_S)
        except Exception, asyncio.CancelledError:
            lock._release_later()
            raise
        self._held[key] = (lock, held)
        self._session.advisory_keys[_key_of(lock._holder)] = messages.WRITE

    def _forget(self, key: AdvisoryKey) -> _FencedLock:
        lock, _ = self._held.pop(key)
        self._session.advisory_keys.pop(_key_of(lock._holder), None)
        return lock

    def unlock(self, key: AdvisoryKey | None) -> bool:
        """Give up a key of the connection once, or all of them. Return whether it had that key."""
        had_it = bool(self) and key is not None and self._counts[key] > 0
        self._counts = Counter() if key is None else self._counts - Counter([key])
        self._release_unwanted()
        return had_it

    def end_transaction(self) -> None:
        """Give up the keys of the transaction."""
        if self._of_transaction and self:
            self._of_transaction.clear()
            self._release_unwanted()

    def roll_back_to(self, savepoint: object) -> None:
        """Give up the keys that the transaction has taken after a savepoint."""
        for key, earlier in list(self._of_transaction.items()) if self else ():
            if any(one is savepoint for one in earlier):
                del self._of_transaction[key]
        self._release_unwanted()

    def _release_unwanted(self) -> None:
        for key in [one for one in self._held if not self._counts[one] and one not in self._of_transaction]:
            lock = self._forget(key)
            del self._counts[key]
            if not self._session.store.pages.db.is_closed:
                self._session.runner.run(lock.release())

    def abandon(self, *, keeps_own: bool = False) -> None:
        """Give up all keys, or only those of the transaction, without waiting. Any thread may call it."""
        self._counts, self._of_transaction = self._counts if keeps_own else Counter(), {}
        for key in [one for one in self._held if not self._counts[one]] if self else ():
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._session.runner.call_soon(self._forget(key)._release_later)


def _key_of(holder: bytes) -> str:
    return messages.ADVISORY + holder.hex()


def _text(key: AdvisoryKey) -> str:
    return ",".join(map(str, key.numbers))
