"""What a node remembers about its databases for longer than their coordinators live. It does not load SQLite."""

from dataclasses import dataclass
from typing import Final

from quorate.kernel import seconds

_DATABASE_COUNT_MAX: Final = 1_000
_STATEMENT_COUNT_MAX: Final = 20
_KEPT_FOR: Final = seconds(3_600)


@dataclass(slots=True)
class SlowRuns:
    """The slow runs of one statement."""

    count: int = 0
    total_ms: int = 0
    longest_ms: int = 0
    last_ns: int = 0


class SqlStatistics:
    """The counters of a node, and the slowest statements of each database."""

    def __init__(self) -> None:
        self.wait_ns = self.deadlock_count = 0
        # By the name of the turn; the database with the latest slow statement comes last.
        self._slow: dict[bytes, dict[str, SlowRuns]] = {}

    def slowest(self, turn: bytes, now_ns: int) -> dict[str, SlowRuns]:
        """Return the statements that have been slow in the last hour, the slowest first."""
        recent = [pair for pair in self._slow.get(turn, {}).items() if now_ns - pair[1].last_ns < _KEPT_FOR]
        return dict(sorted(recent, key=lambda pair: -pair[1].longest_ms)[:_STATEMENT_COUNT_MAX])

    def note_slow(self, turn: bytes, timed: list[tuple[str, int]], now_ns: int) -> None:
        """Add some statements, each with the milliseconds of one run."""
        known = self.slowest(turn, now_ns)
        for statement, took_ms in timed:
            runs = known.setdefault(statement, SlowRuns())
            runs.count, runs.total_ms = runs.count + 1, runs.total_ms + took_ms
            runs.longest_ms, runs.last_ns = max(runs.longest_ms, took_ms), now_ns
        self._slow[turn] = known
        known = self.slowest(turn, now_ns)
        del self._slow[turn]
        self._slow[turn] = known
        if len(self._slow) > _DATABASE_COUNT_MAX:
            del self._slow[next(iter(self._slow))]
