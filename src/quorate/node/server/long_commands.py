"""Runs the slices of a group's long commands (`node/store/state/slices.py`), and keeps clients away in the meantime."""

import asyncio
from collections.abc import Callable
from typing import Final

from quorate.kernel import Instant
from quorate.kernel.errors import StorageError
from quorate.node.replication import Group
from quorate.node.server.part import PartContext
from quorate.node.store import NEEDS_LOG, Caller, Command, KeyValueStore, NeedsLog, Reply, ReplyError

# A real event loop rounds it to its next turn. In the simulator it lets other events happen.
_PAUSE_S: Final = 0.0001
_CHECKPOINT_POLL_S: Final = 0.005
_PAUSED: Final = "the state of this node is being replaced; try again, or connect to another node"
WITNESS: Final = "this node is a witness and holds no data; nothing was done. Connect to another node"


class LongCommands:
    """The task that runs slices, and the local reads that wait for them."""

    def __init__(
        self, context: PartContext, group: Group, state: KeyValueStore, is_witness: Callable[[], bool]
    ) -> None:
        self._context, self._group, self._state, self._is_witness = context, group, state, is_witness
        self._clock = context.env.clock
        # All the time that long commands have taken. It does not count against leases.
        self.total_ns = 0
        self._counted_at = self._began_at = Instant(0)
        self._task: asyncio.Task[None] | None = None
        # Whether entries have been waiting since a long write, for the checkpoint that frees its memory.
        self._is_saving = False
        # The callers whose local reads wait, each with the position of its last one. Later ones must not overtake it.
        self._waiting: dict[Caller, int] = {}
        # Called with the index of a long write at its end.
        self.on_written: Callable[[int], None] = lambda _index: None
        state.on_long = self._begin

    def _begin(self) -> None:
        applying = self._group.applying
        applying.is_suspended = True
        self._began_at = self._clock.now()
        # The attempt in one piece has taken time too, which is not measured.
        applying.excused_ns = max(applying.excused_ns, self._group.config.request_timeout)
        if self._task is None:
            self._counted_at = self._clock.now()
            self._task = self._context.env.background.spawn(self._run(), "run a long command", is_vital=True)

    async def _run(self) -> None:
        group, context = self._group, self._context
        try:
            while (slices := self._state.slices).is_active and not (group.is_stopped or context.failed.done()):
                if can_step := slices.can_step:
                    context.links.announce_busy()  # a slice cannot end within a sort, or a collection of garbage
                    slices.step()
                self._count()
                if slices.is_active:
                    await asyncio.sleep(_PAUSE_S if can_step else _CHECKPOINT_POLL_S)
        except StorageError as cause:
            context.fail(cause)
        finally:
            if self._state.slices.is_active:  # the node is stopping, and its state stays half changed
                group.applying.stop()
        if not slices.is_active:
            self._task, self._is_saving = None, slices.has_write or self._is_saving
            if slices.has_write:
                self.on_written(self._state.applied_index)
            group.applying.resume()
            group.serve_reads()
            context.turn.ask()

    @property
    def running_ns(self) -> int | None:
        """For how long a command has been holding up the group; None if there is none."""
        return self._clock.now() - self._began_at if self._state.slices.is_active else None

    def _count(self) -> None:
        now = self._clock.now()
        self.total_ns += now - self._counted_at
        self._group.applying.excused_ns += now - self._counted_at
        self._counted_at = now

    def look(self) -> None:
        """Return to the usual deadlines, once the requests that waited have had their own time."""
        answered_count = self._group.reads.lane.answered_count
        if self._group.reads.held.is_settled:
            self._waiting = {caller: count for caller, count in self._waiting.items() if count > answered_count}
        self._is_saving = self._is_saving and self._group.applying.is_held()
        if self._group.applying.excused_ns:  # storing and freeing what a command has touched has long turns too
            self._context.links.announce_busy()
        if self._task is not None or self._is_saving or self._state.slices.has_write:
            self._count()
        elif self._clock.now() > self._counted_at + self._group.config.request_timeout:
            self._group.applying.excused_ns = 0
            if self._state.slices.read is not None:  # its client has left
                self._state.slices.take_read()

    def read_local(self, command: Command, caller: Caller) -> None:
        """Answer a read from the applied state. If it is long or meets a long command, it waits as other reads do."""
        lane = self._group.reads.lane
        is_behind = caller in self._waiting and (
            self._waiting[caller] > lane.answered_count or not self._group.reads.held.is_settled
        )
        must_wait = self._state.slices.is_active or is_behind or self._group.reads.held.has_line(caller)
        if must_wait or (reply := self._query(command)) is NEEDS_LOG:
            self._group.read(command, caller)
            self._waiting[caller] = lane.accepted_count
        else:
            caller.complete(reply)
            caller.flush()

    def _query(self, command: Command) -> Reply | NeedsLog:
        refusal = WITNESS if self._is_witness() else _PAUSED if self._group.is_paused else None
        try:
            return ReplyError("UNREACHABLE", refusal) if refusal else self._state.query(command, 0, is_local=True)
        except StorageError as cause:
            self._context.fail(cause)
            return ReplyError("UNREACHABLE", "the node's state cannot be read")

    def check_invariants(self) -> None:
        """Assert that a half-changed state is hidden, and is being completed."""
        self._state.slices.check_invariants()
        self._state.parking.check_invariants()
        if self._state.slices.is_active:
            assert self._group.applying.is_suspended, "no entry is applied during a long command"
            assert self._task is not None, "a task runs its slices"
