"""The right of one client to write a database: a tenure, for which clients queue.

It only prevents conflicts. The comparison of the head gives safety. So unlike a `Lock`, a turn is not given up when
renewals fail during a leader change: the commit still succeeds, unless another client has written meanwhile.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from quorate.base.common.keys import GRANTED_PREFIX
from quorate.base.env import restarted
from quorate.client import KeyChange, Transaction
from quorate.kernel.errors import Overloaded, QuorateError
from quorate.sql.databases.keys import PASSING, RETRY_S, repeated
from quorate.sql.databases.pages import Pages
from quorate.sqlbase.core import Head, holder_name, messages

LEASE_MS: Final = 3_000
"""How long a dead writer blocks the others. It is below the default `busy_timeout`."""
_RENEW_S: Final = 0.75
# A grant is announced by a watch. Asking is only a precaution, and many waiters that ask often slow down the writer.
_ASK_S: Final = 2.0
_WATCH_S: Final = 2.0
_RELEASE_S_MAX: Final = 2.0
# Another client keeps the turn for a moment after its commit. That must not fail a writer without a timeout.
WAIT_S_MIN: Final = 0.2
# An idle holder needs a few logged commands to pass the turn on, which can take longer than that in a slow cluster.
_HANDOVER_COMMAND_COUNT: Final = 5


class Busy(Overloaded):
    """Another writer has had the turn for too long."""


def turn_name(pages: Pages) -> bytes:
    """Return the name of the tenure."""
    return pages.layout.turn(pages.keys.name)


class Grants:
    """Tells the turns of one client that their wait has ended.

    All their names begin alike, so one watch serves them. It stays while they follow each other closely, which saves
    three requests in each wait.
    """

    def __init__(self, pages: Pages) -> None:
        self._pages = pages
        self.client = self._holder = b""
        self._count = 0
        self._origin = messages.Origin(socket.gethostname(), os.getpid())
        self._end: Callable[[], None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._changed = asyncio.Event()
        self._is_granted = False

    def next_holder(self) -> bytes:
        """Return the name for the next turn. It is new, so that a late release cannot end a later turn."""
        self.client = self.client or self._pages.new_tag().hex().encode()
        self._count += 1
        self._holder, self._is_granted = holder_name(self.client, self._count, self._origin), False
        return self._holder

    async def wait(self, is_held: Callable[[], Awaitable[bool]]) -> None:
        """Wait until the latest holder has the tenure. The function is called when a grant may have been missed."""
        if self._timer is not None:
            self._timer.cancel()
        try:
            while not self._is_granted:
                self._changed.clear()
                try:
                    if self._end is None:
                        self._end = await self._pages.db.executor.watch(GRANTED_PREFIX + self.client, self._on_change)
                    else:
                        with contextlib.suppress(TimeoutError):
                            async with asyncio.timeout(_ASK_S):
                                await self._changed.wait()
                    if not self._is_granted and await is_held():
                        return
                except PASSING:
                    self._stop()
                    await asyncio.sleep(RETRY_S)
        finally:
            self._timer = asyncio.get_running_loop().call_later(_WATCH_S, self._stop)

    def _on_change(self, change: KeyChange | None) -> None:
        if change is None:
            self._stop()
            self._changed.set()
        elif change.key == GRANTED_PREFIX + self._holder:
            self._is_granted = True
            self._changed.set()

    def _stop(self) -> None:
        end, self._end = self._end, None
        if end is not None:
            end()


class Turn:
    """One tenure, from the request for it until `end`."""

    def __init__(self, pages: Pages, grants: Grants) -> None:
        self._pages = pages
        self._db = pages.db
        self._grants = grants
        self.holder = grants.next_holder()
        self._take = [b"QUORATE.TAKE", turn_name(pages), self.holder, b"%d" % LEASE_MS]
        self._release = [b"QUORATE.RELEASE", turn_name(pages), self.holder]
        self._is_released = self._is_renewing = False
        self._ended = asyncio.Event()
        self._db.spawn(self._keep(), "keep the turn of a writer")

    async def take(self, previous: "Turn | None", timeout_s: float) -> Head:
        """End the previous turn, wait for this one, and return the current version. Raise Busy."""
        now = asyncio.get_running_loop().time
        began_s = now()
        try:
            is_held, head = await repeated(self._db, partial(self._ask, previous))
        finally:
            if previous is not None:
                previous.end()
        if not is_held:
            handover_s = min(_HANDOVER_COMMAND_COUNT * (now() - began_s), _RELEASE_S_MAX)
            await self._wait(max(timeout_s, handover_s))
        return head if is_held and head is not None else await self._pages.read_head()

    async def _ask(self, previous: "Turn | None") -> tuple[bool, Head | None]:
        tx, is_here = self._db.transaction(), not self._pages.keys.name
        if previous is not None and not previous._is_released:
            await previous.release_in(tx)
        tx.execute(*self._take)
        if is_here:
            tx.execute(b"GET", self._pages.layout.head)
        replies = await tx.commit()
        if previous is not None:
            previous.end(is_released=True)
        return (replies[-2] > 0, self._pages.to_head(replies[-1])) if is_here else (replies[-1] > 0, None)

    async def _is_held(self) -> bool:
        holders = await self._db.executor.read([b"QUORATE.HOLDERS", self._take[1]], "linearizable")
        return any(holder == self.holder for holder, _epoch, _lease_ms in holders)

    async def _wait(self, timeout_s: float) -> None:
        try:
            async with asyncio.timeout(max(timeout_s, WAIT_S_MIN)):
                await self._grants.wait(self._is_held)
        except TimeoutError:
            raise Busy("database is locked") from None

    async def release_in(self, tx: Transaction) -> None:
        """Give up the tenure when a transaction is applied."""
        tx.execute(*self._release)

    def end(self, *, is_released: bool = False) -> None:
        """Stop renewing, and release the tenure in the background unless that has happened."""
        self._is_released |= is_released
        self._ended.set()

    @restarted
    async def _keep(self) -> None:
        try:
            while not self._ended.is_set():
                self._is_renewing = False
                try:
                    async with asyncio.timeout(_RENEW_S):
                        await self._ended.wait()
                except TimeoutError:
                    self._is_renewing = True
                    with contextlib.suppress(QuorateError):
                        await self._db.executor.write(list(self._take))
        except asyncio.CancelledError:  # the client is being closed
            if self._is_renewing or not self._is_released:
                await self._give_up()
            raise
        # A renewal that was applied after the release has taken the tenure again.
        if self._is_renewing or not self._is_released:
            self._db.releases[task := asyncio.create_task(self._give_up(), name="release a turn")] = None
            task.add_done_callback(self._db.releases.pop)

    async def _give_up(self) -> None:
        with contextlib.suppress(QuorateError, TimeoutError):
            async with asyncio.timeout(_RELEASE_S_MAX):
                await self._db.executor.write(list(self._release))
