"""Runs the reads that are too expensive for one piece on a view of a checkpoint, so that no other client waits.

The checkpoint begins after the barrier of the read was applied, so the reply is linearizable. Nothing is logged.
Without space for a checkpoint, the read runs on the state itself and holds up its group (`long_commands.py`).
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass

from quorate.base.common.deferrals import Deferred, Reason, deferred
from quorate.kernel import Instant, marks
from quorate.kernel.errors import DiskFull, Stopped, StorageError
from quorate.node.replication import Group
from quorate.node.server import parked_writes
from quorate.node.server.part import PartContext
from quorate.node.storage import KeyedSnapshot, MemoryBase, Snapshot
from quorate.node.store import NEEDS_LOG, Command, KeyValueStore, Reply


class _ViewBase(MemoryBase):
    """The base of a store that is only queried."""

    def __init__(self, view: KeyedSnapshot) -> None:
        super().__init__(view.meta)
        self._view = view

    def get(self, key: bytes) -> bytes | None:
        return self._view.get(key)

    def scan(self, start: bytes, end: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        assert not reverse, "queries list keys in ascending order"
        return self._view.scan(start, end)


@dataclass(frozen=True, slots=True)
class LongRead:
    """A read that is running or waits for its turn."""

    # Negative, so that it differs from the ids of parked commands.
    id: int
    command: Command
    began_at: Instant


class LongReads:
    """The long reads of one group on one node. They run one at a time, because each may need much memory."""

    def __init__(
        self, context: PartContext, group: Group, state: KeyValueStore, open_view: Callable[[], Awaitable[Snapshot]]
    ) -> None:
        # By id, in the order of their arrival.
        self.reads: dict[int, LongRead] = {}
        self._context = context
        self._group = group
        self._state = state
        self._open_view = open_view
        self._last_id = 0
        self._task: asyncio.Task[None] | None = None
        # The last read that the state has passed to one of its hooks, and why it waits.
        self._unanswered: tuple[Command, Reason] | None = None
        # A read that has found no space for a checkpoint.
        self._in_place: Command | None = None
        state.on_long_read = self._on_long_read
        state.on_reserved_read = self._on_reserved_read
        group.reads.deferral_of = self._deferral_of
        group.reads.held.running_ids = lambda: [*self.reads, *group.held.running_ids()]

    def _on_long_read(self, command: Command) -> bool:
        if command is self._in_place:
            return False
        self._unanswered = (command, Reason.RUNNING)
        return True

    def _on_reserved_read(self, command: Command) -> None:
        self._unanswered = (command, Reason.RESERVED)

    def _deferral_of(self, command: Command) -> Deferred | None:
        unanswered = self._unanswered
        self._unanswered = None
        if unanswered is None or unanswered[0] is not command:
            return None
        if unanswered[1] is Reason.RESERVED:
            return deferred(Reason.RESERVED, self._state.parking.parked_id)
        self._last_id -= 1
        self.reads[self._last_id] = LongRead(self._last_id, command, self._context.env.clock.now())
        if self._task is None:
            self._task = self._context.env.background.spawn(self._run(), "run long reads", is_vital=True)
        return deferred(Reason.RUNNING, self._last_id)

    @property
    def current(self) -> LongRead | None:
        """The read whose turn it is."""
        return next(iter(self.reads.values()), None)

    def kill(self, read: LongRead) -> None:
        """End a read, and the equal ones that wait: a client that has timed out may have sent it several times."""
        for other in list(self.reads.values()):
            if other.command == read.command:
                self._finish(other, parked_writes.KILLED)

    def _finish(self, read: LongRead, reply: Reply) -> None:
        if self.reads.pop(read.id, None) is not None:
            self._group.reads.held.finish(read.id, reply)
            self._context.turn.ask()

    async def _run(self) -> None:
        try:
            while (read := self.current) is not None:
                await self._answer(read)
        except Stopped:
            pass  # the group has answered all requests
        except StorageError as cause:
            self._context.fail(cause)
        finally:
            self._task = None

    async def _answer(self, read: LongRead) -> None:
        try:
            view = await self._open_view()
        except DiskFull:
            self._in_place = read.command
            self._finish(read, deferred(Reason.SKIPPED))
            return
        with contextlib.closing(view):
            assert isinstance(view, KeyedSnapshot), "the bases of nodes have such views"
            marks.hit("replica: a long read ran on a view")
            store = self._state.sibling(_ViewBase(view))
            store.on_query_write = self._state.on_query_write
            store.slices.begin_read(read.command)
            try:
                while store.slices.is_active and read.id in self.reads:
                    self._context.links.announce_busy()
                    store.slices.step_beside_others()
                    await asyncio.sleep(parked_writes.PAUSE_S)
            finally:
                store.slices.abandon()
                self._state.discard(*(space.table for space in store.all_spaces))
        if read.id in self.reads:
            reply = store.slices.take_read()
            self._finish(read, deferred(Reason.RESERVED, store.parking.parked_id) if reply is NEEDS_LOG else reply)

    async def close(self) -> None:
        """Wait until no view is open. The group has stopped."""
        self.reads.clear()
        if self._task is not None:
            await asyncio.wait([self._task])
