"""Checkpoints: decides when the parts of a node write their state to disk, so that old log files can be deleted."""

import asyncio
import logging
from typing import Final

from quorate.kernel import Instant, seconds
from quorate.kernel.errors import DiskFull, Stopped, StorageError
from quorate.server.part import Part

log = logging.getLogger("quorate.checkpoints")

_RETRY_AFTER: Final = seconds(5)
_SEGMENT_COUNT_KEPT: Final = 2
"""Number of log files that may be kept. Above it, a part writes a checkpoint if only it still needs the oldest file."""
# Changes in memory, in units of the growth that starts a checkpoint: those that `Throttle` allows at full speed / those
# that it adds every 200 ms. The smallest unit is large enough that no write waits for a small checkpoint.
_BACKLOG_MAX, _BACKLOG_STEP = 2.0, 0.02
_UNIT_ENTRY_COUNT_MIN, _UNIT_BYTES_MIN = 25_000, 16 << 20


class Throttle:
    """Slows a part down while it changes data faster than checkpoints write it, also when it replays its log.

    It never stops the part: leases must be renewed during a long checkpoint, and keys deleted after a failed one.
    """

    def __init__(self, part: Part) -> None:
        self.held_count = 0
        self._part = part
        self._allowed = _BACKLOG_MAX

    def _backlog(self) -> float:
        (entry_count, log_bytes), storage = self._part.growth, self._part.context.config.storage
        return max(
            entry_count / max(storage.checkpoint_entry_count, _UNIT_ENTRY_COUNT_MIN),
            log_bytes / max(storage.checkpoint_log_bytes, _UNIT_BYTES_MIN),
        )

    def is_held(self) -> bool:
        """Return whether the next entry must wait."""
        return self._backlog() > self._allowed

    def look(self) -> None:
        """Allow some more changes; called every 200 ms."""
        if self.is_held():
            self.held_count += 1
            self._allowed += _BACKLOG_STEP
            self._part.context.turn.ask()

    def reset(self) -> None:
        """Handle the end of a checkpoint."""
        self._allowed = _BACKLOG_MAX


class Checkpoints:
    """The checkpoint schedule of all parts of a node."""

    def __init__(self) -> None:
        self._tasks: dict[Part, asyncio.Task[None]] = {}
        # When the disk was too full for a checkpoint; the last time for each part.
        self._failed_at: dict[Part, Instant] = {}

    def look(self, part: Part) -> None:
        """Start a checkpoint in the background if one is due."""
        if self._is_due(part) and part not in self._tasks:
            task = asyncio.get_running_loop().create_task(self._take(part), name="checkpoint")
            self._tasks[part] = task
            task.add_done_callback(lambda _done: self._tasks.pop(part))

    def _is_due(self, part: Part) -> bool:
        context = part.context
        if self._has_failed(part) and context.env.clock.now() < self._failed_at[part] + _RETRY_AFTER:
            return False
        entry_count, log_bytes = part.growth
        storage = context.config.storage
        if log_bytes >= storage.checkpoint_log_bytes or entry_count >= storage.checkpoint_entry_count:
            return True
        if entry_count and context.space.wants_checkpoint(log_bytes, part.checkpointed_at):
            return True
        return self._holds_back(part) or (entry_count > 0 and context.env.buggify("checkpoint: early"))

    def _has_failed(self, part: Part) -> bool:
        """Return whether the disk was too full for a checkpoint, and none has succeeded since."""
        return self._failed_at.get(part, Instant(0)) > part.checkpointed_at

    def _holds_back(self, part: Part) -> bool:
        """Return whether old log files are kept only because of this part."""
        wal = part.context.wal
        return wal.segment_count > _SEGMENT_COUNT_KEPT and part.group_id in wal.holding_back() and not part.is_log_held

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
