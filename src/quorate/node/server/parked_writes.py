"""Computes this node's draft of a parked command, and on the leader proposes its steps; see `node/store/parking`."""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Final

from quorate.base.common.caller import reply_to
from quorate.kernel import Instant
from quorate.kernel.errors import OperationError, StorageError
from quorate.node.replication import Group
from quorate.node.server.part import PartContext
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import Command, KeyValueStore, Reply, ReplyError, known_name
from quorate.node.store import parking as steps
from quorate.protocols.ordering import Replicator

log = logging.getLogger("quorate.replica")

KILLED: Final = ReplyError("ERR", "Script or command killed by user with SCRIPT KILL or QUORATE.KILL; it was undone")
_RESTARTED: Final = ReplyError("ERR", "the long command was undone, because the leader was restarted while it ran")
# A real event loop rounds it to its next turn. In the simulator it lets other events happen.
PAUSE_S: Final = 0.0001
_POLL_S: Final = 0.05


def _abandonment(long_id: int, error: ReplyError) -> list[bytes]:
    return steps.step(steps.ABANDON, long_id, error.code.encode(), error.text.encode())


class ParkedWrites:
    """The parked command of one group on one node.

    Each step follows from the applied state and the draft. So a new leader continues where the old one has stopped, and
    a step that is lost or repeated does no harm.
    """

    def __init__(self, context: PartContext, group: Group, state: KeyValueStore, machine: Replicator) -> None:
        # Set by the node: returns whether a checkpoint is freeing the memory of the previous command.
        self.is_saving: Callable[[], bool] = lambda: False
        self._context = context
        self._group = group
        self._state = state
        self._machine = machine
        self._clock = context.env.clock
        # A command from before this start may have caused it, by using up the memory for example.
        entries = machine.held_entries()
        self._start_index = max(state.applied_index, entries[-1].index if entries else 0)
        self._task: asyncio.Task[None] | None = None
        self._has_news = asyncio.Event()
        # The command that this node works on, when it began, and when its last slice ended.
        self._long_id = 0
        self._began_at = self._stepped_at = Instant(0)
        self._led_at = self._clock.now()
        state.on_parked_step = self._wake
        state.on_parked_end = self._on_end
        group.held.running_ids = self._running_ids

    def _running_ids(self) -> list[int]:
        parked = self._state.parking.parked
        return [] if parked is None else [parked.id]

    @property
    def running_ns(self) -> int:
        """For how long this node has known the parked command."""
        return self._clock.now() - self._began_at if self._long_id == self._state.parking.parked_id else 0

    def look(self) -> None:
        """Continue a command from a checkpoint, and fail the held requests of a node that is cut off."""
        group = self._group
        self._wake()
        if group.leader is not None:
            self._led_at = self._clock.now()
        elif self._clock.now() > self._led_at + group.config.request_timeout:
            group.held.fail_all()
            group.reads.held.fail_all()
        if group.held.lines or group.reads.held.lines:
            self._context.turn.ask()

    async def kill(self) -> bool:
        """Undo the parked command; return False if it has ended before that was logged."""
        args = _abandonment(self._state.parking.parked_id, KILLED)
        return bool(await reply_to(self._group.write, Command(SYSTEM_DB, args)))

    def _on_end(self, long_id: int, command: Command, reply: Reply) -> None:
        self._group.held.finish(long_id, reply)
        if reply == KILLED:  # a client that has timed out may have sent it several times
            self._group.held.refuse_queued(command, KILLED)
        if reply in (KILLED, _RESTARTED):
            log.warning("%s at log index %d: %s", known_name(command.args[0]), long_id, reply)
        self._context.turn.ask()

    def _wake(self) -> None:
        self._has_news.set()
        if self._task is None and self._state.parking.parked is not None:
            self._task = self._context.env.background.spawn(self._run(), "run a parked command", is_vital=True)

    async def _run(self) -> None:
        try:
            while self._state.parking.parked is not None and not (
                self._group.is_stopped or self._context.failed.done()
            ):
                await self._advance()
        except StorageError as cause:
            self._context.fail(cause)
        finally:
            self._task = None

    async def _advance(self) -> None:
        """Run a slice, propose a step, or wait for one."""
        parking = self._state.parking
        if self._long_id != parking.parked_id:
            self._long_id = parking.parked_id
            self._began_at = self._clock.now()
        is_from_before = self._long_id <= min(self._start_index, self._group.epoch_start_index)
        is_busy = self._group.is_paused or self._state.slices.is_active or self.is_saving()
        if is_busy or (self._long_id <= self._start_index and self._group.leader is None):
            await self._wait()
        elif is_from_before and self._group.is_leader:
            await self._propose(_abandonment(self._long_id, _RESTARTED))
        elif (draft := parking.draft()).can_step:
            self._context.links.announce_busy()  # a slice cannot end within a sort, or a collection of garbage
            draft.step()
            self._stepped_at = self._clock.now()
            await asyncio.sleep(PAUSE_S)
        elif (step := self._next_step(draft)) is not None:
            await self._propose(step)
        else:
            await self._wait()

    def _next_step(self, draft: steps.Draft) -> list[bytes] | None:
        parking, node = self._state.parking, self._context.env.node
        if not self._group.is_leader:
            if draft.is_complete and node not in parking.ready_nodes:
                return steps.step(steps.READY, self._long_id, b"%d" % node)
            return None
        if (span := draft.wanted) is not None:
            if span.start[0] != SYSTEM_DB:  # there, a wider span could have locks
                span = parking.progress.reserved.widened(span)
            return steps.step(steps.RESERVE, self._long_id, *span)
        if draft.is_undone and isinstance(draft.reply, ReplyError):  # no other node has to compute that
            return _abandonment(self._long_id, draft.reply)
        if self._waits_for_peers():
            return None
        return steps.step(steps.COMMIT, self._long_id)

    def _waits_for_peers(self) -> bool:
        """A node without a complete draft serves no client from the commit until it has one."""
        if self._clock.now() - self._stepped_at >= self._stepped_at - self._began_at:
            return False
        done = (self._context.env.node, *self._machine.witnesses, *self._state.parking.ready_nodes)
        return any(voter not in done and self._context.links.is_up(voter) for voter in self._group.configuration.voters)

    async def _propose(self, step: list[bytes]) -> None:
        try:
            await reply_to(self._group.write, Command(SYSTEM_DB, step))
        except OperationError:
            await asyncio.sleep(_POLL_S)

    async def _wait(self) -> None:
        self._has_news.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_POLL_S):
                await self._has_news.wait()
