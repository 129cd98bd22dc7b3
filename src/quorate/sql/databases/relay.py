"""Passes a turn directly from one client to the next, while several clients of one node write a database.

Through the log, passing a turn and its pages takes as long as three commits. So these clients share one tenure, and
queue for a baton of their node instead. With it, a writer passes the tenure, its new version and the latest pages as
soon as it has sent its commit. The next writer begins on that version, and its own commit expects it. So nothing here
is needed for safety, and a client that loses its node or the baton queues for a tenure of its own.
"""

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import Final

import msgspec

from quorate.client import Connection, RemoteExecutor
from quorate.kernel import marks, seconds
from quorate.kernel.errors import IndefiniteError, QuorateError, Refused
from quorate.sql.databases.pages import Pages
from quorate.sqlcore import NAME_BYTES, TAG_BYTES, Head

# After this time a writer queues for a tenure instead. The node itself ends the wait for a holder that is slow.
_WAIT_S_MAX: Final = 2.0
_IDLE_S: Final = 2 * _WAIT_S_MAX
_WANTED_FOR, _REFUSED_FOR = seconds(1), seconds(60)
# The pages of the last commit are passed up to the first count, and those of recent ones up to the second.
_PAGE_COUNT_MAX, _EARLIER_COUNT_MAX, _EARLIER_COMMIT_COUNT = 32, 8, 32
_PLACE: Final = slice(NAME_BYTES - TAG_BYTES)


class _Page(msgspec.Struct, array_like=True, gc=False):
    sequence: int
    name: bytes
    data: bytes


class Handover(msgspec.Struct, array_like=True, gc=False):
    """A turn on its way to the next client."""

    # The name under which the tenure is held, and the time after which other clients must get their chance.
    holder: bytes
    left_ns: int
    head: Head
    is_committed: bool
    # The newest first.
    pages: list[_Page] = []


_HANDOVERS: Final = msgspec.msgpack.Decoder(Handover)


class Relay:
    """The part of one client. All methods run on the event loop."""

    def __init__(self, pages: Pages) -> None:
        self._pages = pages
        self._executor = pages.db.executor
        self._take = [b"QUORATE.BATON", pages.layout.head]
        self._now = self._executor.env.clock.now
        self.is_held = self._was_used = False
        self._wanted_until_ns = self._refused_until_ns = 0
        self._connection: Connection | None = None
        self._passed: asyncio.Event | None = None
        self._latest: list[_Page] = []

    def note_contention(self) -> None:
        """Use the baton for a while, if that is possible. In ranges, commits may overtake each other."""
        is_possible = isinstance(self._executor, RemoteExecutor) and not self._pages.keys.name
        if is_possible and (now := self._now()) >= self._refused_until_ns:
            self._wanted_until_ns = now + _WANTED_FOR

    @property
    def is_wanted(self) -> bool:
        """Whether a writer should `take` the baton."""
        return not self.is_held and self._now() < self._wanted_until_ns

    async def settle(self) -> None:
        """Wait for the result of the last `pass_on`."""
        if self._passed is not None:
            await self._passed.wait()

    async def take(self, timeout_s: float) -> Handover | None:
        """Wait for the baton, and return the turn if one comes with it. `is_held` tells whether it has succeeded."""
        self._was_used = True
        try:
            if (connection := await self._connected()) is None:
                return None
            message = await connection.request(self._take, min(timeout_s, _WAIT_S_MAX))
            self.is_held = message is not None
            handover = _HANDOVERS.decode(message) if message else None
        except (QuorateError, msgspec.DecodeError) as cause:
            if isinstance(cause, Refused | msgspec.DecodeError):
                self._refused_until_ns = self._now() + _REFUSED_FOR
            self._leave()
            return None
        except asyncio.CancelledError:
            self._leave()
            raise
        if handover is not None:
            marks.hit("sql: a turn was passed directly")
            self.note_contention()
            self._adopt(handover.pages)
        return handover

    def _adopt(self, latest: list[_Page]) -> None:
        cache, names = self._pages.cache, {page.name[_PLACE]: page.name for page in latest}
        for page in self._latest:
            if names.get(page.name[_PLACE], page.name) != page.name:
                cache.discard(page.name)
        for page in latest:
            cache.put(page.name, page.data)
        self._latest = latest

    def note_commit(self, sequence: int, added: dict[bytes, bytes]) -> None:
        """Remember the pages of a commit for the next writers."""
        if self.is_held:
            places, oldest = {name[_PLACE] for name in added}, sequence - _EARLIER_COMMIT_COUNT
            own = [_Page(sequence, name, data) for name, data in islice(added.items(), _PAGE_COUNT_MAX)]
            earlier = [page for page in self._latest if page.sequence > oldest and page.name[_PLACE] not in places]
            self._latest = own + earlier[: max(0, _EARLIER_COUNT_MAX - len(own))]

    def pass_on(self, handover: Handover | None, on_result: Callable[[bool | None], object] = bool) -> None:
        """Give up the baton. The result tells whether another client has got the turn; None if that is unknown."""
        passed = self._passed = asyncio.Event()
        self.is_held, connection = False, self._connection
        if handover is not None:
            handover.pages = self._latest
        args = [*self._take, b"" if handover is None else msgspec.msgpack.encode(handover)]

        def send() -> None:
            if connection is not None and connection.is_open:
                connection.send(args, _WAIT_S_MAX).add_done_callback(lambda reply: finish(reply.result()))
            else:
                finish(0)

        def finish(reply: object) -> None:
            passed.set()
            on_result(None if isinstance(reply, IndefiniteError) else reply == 1)

        asyncio.get_running_loop().call_soon(send)  # after the commit, which the caller sends next

    async def _connected(self) -> Connection | None:
        """Return a connection to the node that gets the commits, so that they reach the log in order."""
        executor = self._executor
        if not isinstance(executor, RemoteExecutor) or (address := executor.address) is None:
            return None
        if self._connection is not None and self._connection.is_open and self._connection.address == address:
            return self._connection
        if self._connection is not None:
            self._connection.close()
        connection = self._connection = await executor.connect_to(address)
        self._pages.db.spawn(self._close_when_idle(connection), "close the connection for a baton")
        return connection

    async def _close_when_idle(self, connection: Connection) -> None:
        try:
            while connection.is_open and (self._was_used or self.is_held):
                self._was_used = False
                await asyncio.sleep(_IDLE_S)
        finally:
            connection.close()

    def _leave(self) -> None:
        self.is_held, self._wanted_until_ns = False, 0
        if self._connection is not None:
            self._connection.close()
