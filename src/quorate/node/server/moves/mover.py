"""Mover: one run of a move, from taking it over to its end. The leader of the first group runs it.

The record in the first group decides. Every record goes there first, and only then to the other groups. The keys move
when that group replaces this run's "frozen" with "moved". At that time all groups are frozen, because a run that opens
one has taken over the first group before, and this run's record would have been refused.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.common.backend import Backend, KeyWatcher
from quorate.base.common.range_messages import MoveStatus
from quorate.kernel import marks
from quorate.kernel.errors import from_code
from quorate.node.server.moves.copier import INDEXED_ROW_COUNT, ROW_COUNT, Copier, Target
from quorate.node.server.part import PartContext
from quorate.node.server.raft_part import Replica
from quorate.node.server.ranges.part import RangesPart
from quorate.node.store import ReplyError, decisions, log_time, range_calls

log = logging.getLogger("quorate.moves")
moves = range_calls.moves

FIRST_PAUSE_S: Final = 0.25
"""How long writers wait at most in the first attempt to switch. It doubles, up to half the request timeout."""
_BATCH_COUNT: Final = 4
_CLEAN_PAUSE_S: Final = 0.002


async def ask(context: PartContext, replica: Replica, args: list[bytes]) -> Any:
    """Run a command in the system database of a group. Raise an error reply."""
    reply = await context.ask_group(replica.group_id, args, None)
    if isinstance(reply, ReplyError):
        raise from_code(reply.code, reply.text)
    return reply


class Mover:
    """One run with one epoch. After an error, the next run repeats what is missing.

    Args:
        part: The keyspace; None if this node does not declare that the keys move into it.
        unfit_uses: Returns the keys on which clients use commands that ranges refuse, each with a sentence.
    """

    def __init__(
        self,
        context: PartContext,
        replicas: Sequence[Replica],
        changes: Backend,
        name: str,
        part: RangesPart | None,
        unfit_uses: Callable[[], list[tuple[bytes, str]]],
    ) -> None:
        self.status = MoveStatus("copying")
        self.problems: list[tuple[bytes, str]] = []
        self._context = context
        self._replicas = replicas
        self._changes = changes
        self._name = name
        self._part = part
        self._unfit_uses = unfit_uses
        state = replicas[0].state
        # The revision never decreases, not even when a record is removed. `FENCE` needs that.
        self._move = replace(state.moves.records[name], epoch=state.revision + 1, step=0)

    async def run(self) -> None:
        """Work until the record says that nothing is running. Raise OperationError, OutdatedError."""
        await self._record(phase=moves.Phase.MOVED if self._move.has_moved else moves.Phase.OPEN)
        if not self._move.has_moved and self._part is not None:
            target = Target(self._part.gateway, self._move.epoch, self.status)
            row_count = INDEXED_ROW_COUNT if self._part.keyspace.indexed_fields("global") else ROW_COUNT
            if self._move.is_cancelled:
                await target.erase(row_count)
            else:
                await self._copy(target, row_count)
        if self._move.has_moved:
            await self._clean()
        # The first group is last, so that another run ends the move in all groups if this one fails.
        phase = moves.Phase.DONE if self._move.has_moved else moves.Phase.OPEN
        is_cancelled = self._move.is_cancelled and self._part is not None
        await self._record(is_reversed=True, phase=phase, is_running=False, is_cancelled=is_cancelled)

    async def _record(self, *, is_reversed: bool = False, **changes: Any) -> None:
        self._move = replace(self._move, step=self._move.step + 1, **changes)
        for replica in reversed(self._replicas) if is_reversed else self._replicas:
            await ask(self._context, replica, moves.record(self._name, self._move))

    async def _copy(self, target: Target, row_count: int) -> None:
        """Copy until the keys have moved, or some are known that cannot."""
        ahead_ms = (target.gateway.clock.now() - target.gateway.clock.wall()) // 1_000
        source = range_calls.MoveSource(
            [replica.state for replica in self._replicas],
            self._move,
            ahead_ms if ahead_ms > log_time.STEP_MS_MIN else 0,
            lambda: any(replica.group.is_paused for replica in self._replicas),
        )
        with closing(source):
            self._changes.watch(watcher := KeyWatcher(source.on_change, self._move.covers))
            try:
                copier, pause_s = Copier(source, target, self.status, row_count), FIRST_PAUSE_S
                await copier.wait_for_source()
                self._find_problems(source)
                while not self._move.has_moved and not self.problems:
                    before_count = len(source.changed)
                    await copier.catch_up(0 if self.status.state == "copying" else _BATCH_COUNT)
                    await copier.wait_for_source()
                    self._find_problems(source)
                    self.status.behind_count = len(source.changed)
                    if self.status.state == "copying" or self.problems:
                        self.status.state = "catching up"
                    # If clients write faster than the copy follows, only pauses let it catch up.
                    elif not row_count < len(source.changed) < before_count:
                        await self._try_to_switch(source, target, copier, pause_s)
                        pause_s = min(2 * pause_s, self._context.config.request_timeout / 2e9)
            finally:
                self._changes.unwatch(watcher)

    def _find_problems(self, source: range_calls.MoveSource) -> None:
        self.problems = source.problems() + ([] if self._move.is_forced else self._unfit_uses())

    async def _tie(self, replica: Replica, target: Target) -> None:
        """Log the time of the copy as that of a joint commit, so that no restore has the switch without the copy."""
        part = decisions.Prepared(self._name, target.gateway.new_id(), target.time)
        commands = (decisions.decide([part], b"", None), [decisions.FORGET, part.id])
        await asyncio.gather(*(ask(self._context, replica, args) for args in commands))

    async def _try_to_switch(
        self, source: range_calls.MoveSource, target: Target, copier: Copier, pause_s: float
    ) -> None:
        """Hold the writers, and let the ranges take over if they become equal in time."""
        clock = self._context.env.clock
        began_at = clock.now()
        await self._record(phase=moves.Phase.FROZEN)
        deadline = clock.now() + round(pause_s * 1e9)

        async def finish() -> None:
            while clock.now() < deadline and not copier.is_equal:
                await copier.step()

        # The step is not cancelled at the deadline, because its locks would then stay until the ranges recover it.
        task = asyncio.create_task(finish(), name="finish the copy of a move")
        try:
            await asyncio.wait([task], timeout=pause_s)
            if task.done() and task.exception() is None and copier.is_equal:
                self._find_problems(source)
                if not self.problems:
                    await asyncio.gather(*(self._tie(replica, target) for replica in self._replicas))
                    await self._record(phase=moves.Phase.MOVED, time=target.time)
                    log.info("keyspace %s: its keys are served from the ranges now", self._name)
            if not self._move.has_moved:
                marks.hit("moves: the writers were released without a switch")
                await self._record(phase=moves.Phase.OPEN)
            self.status.paused_ms = max(self.status.paused_ms, (clock.now() - began_at) // 1_000_000)
            await task
        finally:
            task.cancel()

    async def _clean(self) -> None:
        self.status.state = "deleting"
        for replica in self._replicas:
            start = b""
            while start is not None:
                count, start = await ask(self._context, replica, [moves.CLEAN, self._name.encode(), start])
                self.status.deleted_count += count
                await asyncio.sleep(_CLEAN_PAUSE_S)
