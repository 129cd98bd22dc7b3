"""Checkpoints: decides when the parts of a node write their state to disk, so that old log files can be deleted."""

import asyncio
import logging
from typing import Final

from quorate.kernel import Instant, seconds
from quorate.kernel.errors import DiskFull, Stopped, StorageError
from quorate.node.server.memory import CHECKPOINT_SHARE, STEP_INTERVAL
from quorate.node.server.part import Part

log = logging.getLogger("quorate.checkpoints")

_RETRY_AFTER: Final = seconds(5)
_SEGMENT_COUNT_KEPT: Final = 2
"""Number of log files that may be kept. Above it, a part writes a checkpoint if only it still needs the oldest file."""
# Unless the files were made smaller than this to keep the log short, as many are kept as hold this much: the entries
# that stay after a checkpoint fill several of them.
_SEGMENT_BYTES_MIN, _KEPT_BYTES = 16 << 20, 128 << 20
# Changes in memory, in units of the growth that starts a checkpoint: those that `Throttle` allows at full speed / those
# that it adds every 200 ms. The smallest unit is large enough that no write waits for a small checkpoint.
_BACKLOG_MAX, _BACKLOG_STEP = 2.0, 0.02
_UNIT_ENTRY_COUNT_MIN, _UNIT_BYTES_MIN = 25_000, 16 << 20
# Memory is measured again after this growth, in entries and in bytes; near the limit after every entry.
_MEASURED_ENTRY_COUNT, _MEASURED_BYTES = 50, 256 << 10
# Only a node whose clients wait for it can slow them down. Others have this much more room, or they would fall behind.
_BYSTANDER_SHARE: Final = 0.15
# After keys were removed, a part with this much data takes a checkpoint within this time, even without further writes.
_RECLAIM_BYTES_MIN: Final = 4 << 20
_RECLAIM_AFTER: Final = seconds(5)


class Throttle:
    """Slows a part down while it changes data faster than checkpoints write it, also when it replays its log.

    It never stops the part: leases must be renewed during a long checkpoint, and keys deleted after a failed one.
    """

    def __init__(self, part: Part) -> None:
        self.held_count = 0
        self._part = part
        self._allowed = _BACKLOG_MAX
        self._share = 0.0
        self._measured_growth = (0, 0)
        self._is_stepping = False
        self._room = 0.0
        self._written_bytes = (0, 0)
        # The entry of a long command whose changes do not count, and their share of the memory and of the backlog.
        self.excused_index = 0
        self._excused_share = self._excused_backlog = 0.0

    def excuse(self, index: int) -> None:
        """Do not make other clients wait until the changes of a long command are stored; one at a time."""
        if not self.excused_index:
            self._excused_share = max(0.0, self._part.measure_memory() - CHECKPOINT_SHARE)
            self._excused_backlog = max(0.0, self._backlog(*self._part.growth) - 1)
            if self._excused_share or self._excused_backlog:
                self.excused_index = index

    def end_excuse(self, stored_index: int) -> None:
        """Count all changes again, if those of the long command are stored."""
        if stored_index >= self.excused_index:
            self.excused_index = 0
            self._excused_share = self._excused_backlog = 0.0

    def _backlog(self, entry_count: int, log_bytes: int) -> float:
        storage = self._part.context.config.storage
        backlog = max(
            entry_count / max(storage.checkpoint_entry_count, _UNIT_ENTRY_COUNT_MIN),
            log_bytes / max(storage.checkpoint_log_bytes, _UNIT_BYTES_MIN),
        )
        return backlog - self._excused_backlog

    def is_held(self) -> bool:
        """Return whether the next entry must wait."""
        entry_count, log_bytes = growth = self._part.growth
        old_count, old_bytes = self._measured_growth
        has_grown = entry_count - old_count > _MEASURED_ENTRY_COUNT or log_bytes - old_bytes > _MEASURED_BYTES
        if has_grown or (self._share > CHECKPOINT_SHARE and growth != self._measured_growth):
            self._share, self._measured_growth = self._part.measure_memory(), growth
        if self._share - self._room - self._excused_share <= self._part.context.memory.allowed_share:
            return self._backlog(entry_count, log_bytes) > self._allowed
        if not self._is_stepping:
            self._is_stepping = True
            self._part.context.timings.pace.note_held()
            self._part.context.env.clock.call_after(STEP_INTERVAL, self._step)
        return True

    def _step(self) -> None:
        self._is_stepping = False
        self._share = self._part.measure_memory()
        context = self._part.context
        if self._share - self._room - self._excused_share > context.memory.allowed_share:
            self.held_count += 1
            context.memory.allow_more(context.env.clock.now())
        self._part.context.turn.ask()

    def look(self) -> None:
        """Allow some more changes; called every 200 ms."""
        (old_own, old_all), self._written_bytes = self._written_bytes, self._part.written_bytes
        own_bytes, all_bytes = self._written_bytes[0] - old_own, self._written_bytes[1] - old_all
        if all_bytes:
            self._room = _BYSTANDER_SHARE if 16 * own_bytes < all_bytes else 0.0
        if self._backlog(*self._part.growth) > self._allowed:
            self.held_count += 1
            self._allowed += _BACKLOG_STEP
            self._part.context.turn.ask()

    def reset(self) -> None:
        """Handle the end of a checkpoint."""
        self._allowed = _BACKLOG_MAX
        self._share, self._measured_growth = self._part.measure_memory(), self._part.growth


class Checkpoints:
    """The checkpoint schedule of all parts of a node."""

    def __init__(self) -> None:
        self._tasks: dict[Part, asyncio.Task[None]] = {}
        # When the disk was too full for a checkpoint; the last time for each part.
        self._failed_at: dict[Part, Instant] = {}

    def look(self, part: Part) -> None:
        """Start a checkpoint in the background if one is due."""
        if self._is_due(part) and part not in self._tasks:
            task = part.context.env.background.spawn(self._take(part), name="checkpoint")
            self._tasks[part] = task
            task.add_done_callback(lambda _done: self._tasks.pop(part))

    def _is_due(self, part: Part) -> bool:
        context, share = part.context, part.measure_memory()
        if self._has_failed(part) and context.env.clock.now() < self._failed_at[part] + _RETRY_AFTER:
            return False
        entry_count, log_bytes = part.growth
        storage = context.config.storage
        if log_bytes >= storage.checkpoint_log_bytes or entry_count >= storage.checkpoint_entry_count:
            return True
        if entry_count and (share >= CHECKPOINT_SHARE or part.is_ripe or self._frees_space(part, log_bytes)):
            return True
        if entry_count and context.space.wants_checkpoint(log_bytes, part.checkpointed_at):
            return True
        return self._holds_back(part) or (entry_count > 0 and context.env.buggify("checkpoint: early"))

    def _frees_space(self, part: Part, log_bytes: int) -> bool:
        if not part.has_removals or part.context.env.clock.now() < part.checkpointed_at + _RECLAIM_AFTER:
            return False
        return part.base.usage.used_bytes + log_bytes >= _RECLAIM_BYTES_MIN

    def _has_failed(self, part: Part) -> bool:
        """Return whether the disk was too full for a checkpoint, and none has succeeded since."""
        return self._failed_at.get(part, Instant(0)) > part.checkpointed_at

    def _holds_back(self, part: Part) -> bool:
        """Return whether old log files are kept only because of this part."""
        wal, segment_bytes = part.context.wal, part.context.config.storage.segment_bytes_max
        kept_count = _KEPT_BYTES // segment_bytes if segment_bytes >= _SEGMENT_BYTES_MIN else 0
        has_too_many = wal.segment_count > max(_SEGMENT_COUNT_KEPT, kept_count)
        return has_too_many and part.group_id in wal.holding_back() and not part.is_log_held

    async def _take(self, part: Part) -> None:
        clock = part.context.env.clock
        began_at = clock.now()
        try:
            await part.checkpoint()
            part.context.timings.record("checkpoint", clock.now() - began_at)
            if self._holds_back(part):
                part.rewrite_log()
        except DiskFull as cause:
            if not self._has_failed(part):
                what = f" of {part.name}" if part.name else ""
                log.error("node %d: no checkpoint%s: %s", part.context.env.node, what, cause)
            self._failed_at[part] = part.context.env.clock.now()
        except Stopped:
            pass  # the next start replays the log
        except StorageError as cause:
            part.context.fail(cause)

    async def close(self) -> None:
        """Wait until running checkpoints have ended."""
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
