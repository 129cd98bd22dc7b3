"""Tells from the syncs of the log whether a disk is slow or hangs."""

import logging
from typing import Final

from quorate.kernel import Duration, milliseconds, seconds
from quorate.node.server.part import PartContext

log = logging.getLogger("quorate.healing")

# A disk is slow when syncs in a row were, at least this many and for this long in all.
_SYNC_COUNT_MIN: Final = 3
_SLOW_SPAN: Final = seconds(2)
_HANG_LOOK_COUNT: Final = 8
"""Counted in looks of 200 ms and not by the clock, so that a pause of the process does not count as a hang."""
_RECOVERY_SPAN: Final = seconds(10)
# The end of a sync reaches its caller after up to this many turns, so a busy node sees every sync as slow.
_LATE_TURN_COUNT: Final = 3


class SlowDisk:
    """Reports a slow disk in the node's `Condition`, until it has not been slow for ten seconds."""

    def __init__(self, context: PartContext) -> None:
        self.is_hanging = False
        self._context = context
        self._slow_count = self._slow_ns = self._waiting_look_count = 0
        self._slow_until: int = context.env.clock.now()
        self._record, context.wal.on_synced = context.wal.on_synced, self._on_synced
        self._longest_turn_ns = 0
        self._record_turn = context.turn.on_ended
        context.turn.on_ended = self._on_turn

    def _on_turn(self, span: Duration) -> None:
        self._record_turn(span)
        self._longest_turn_ns = max(self._longest_turn_ns, span)

    def _on_synced(self, span_ns: int) -> None:
        self._record(span_ns)
        self._waiting_look_count = 0
        late_ns = _LATE_TURN_COUNT * self._longest_turn_ns
        self._longest_turn_ns = 0
        limit_ns = milliseconds(self._context.config.timing.slow_sync_ms)
        if 0 < limit_ns < span_ns:
            if span_ns - late_ns <= limit_ns:
                return  # it says nothing about the disk
            self._slow_count, self._slow_ns = self._slow_count + 1, self._slow_ns + span_ns
            if self._slow_count >= _SYNC_COUNT_MIN and self._slow_ns >= _SLOW_SPAN:
                self._slow_until = self._context.env.clock.now() + _RECOVERY_SPAN
        else:
            self._slow_count = self._slow_ns = 0

    def look(self) -> None:
        """Update the report."""
        context, wal = self._context, self._context.wal
        now, limit_ms = context.env.clock.now(), context.config.timing.slow_sync_ms
        is_waiting = limit_ms and wal.stable_ordinal < wal.last_ordinal and not wal.is_full
        self._waiting_look_count = self._waiting_look_count + 1 if is_waiting else 0
        self.is_hanging = self._waiting_look_count >= _HANG_LOOK_COUNT + limit_ms // 200
        if self.is_hanging:
            self._slow_until = now + _RECOVERY_SPAN
        if (is_slow := now < self._slow_until) != context.links.conditions[context.env.node].is_slow:
            log.warning("node %d: the disk is %s", context.env.node, "slow" if is_slow else "no longer slow")
            context.report(is_slow=is_slow)
