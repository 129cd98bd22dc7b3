"""Judges a stream from what successive looks at it show: whether it is stuck, how far behind, and how it commits.

A subscription applies one transaction at a time. If each commit waits for a disk and a standby, it manages some hundred
a second. So while it is behind, its commits do not wait. A failover of the follower can then lose changes that it has
confirmed, which is why a switch compares the rows again after either server has restarted.
"""

import math
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Final, NamedTuple

from quorate.postgresql.health import limits

# A worker that has failed is started again within 5 s.
_STALL_S: Final = 20.0
_STALL_ERROR_COUNT: Final = 3
# Each attempt that fails leaves its rows on the disk.
_COPY_ATTEMPT_COUNT_MAX: Final = 3
_CALM_S_MIN: Final = 5.0
_CALM_S_MAX: Final = 3_600.0
# A follower whose commits wait for 10 ms still manages this many.
_CALM_TRANSACTIONS_PER_S: Final = 100
# After a smaller rise of the writes, the lag grows by at most 2 s until the next regular look.
_RISE_FACTOR: Final = 1.5
# The first looks after a rise may come before the lag has grown.
_RISE_LOOK_COUNT: Final = 3
_MARK_COUNT_MAX: Final = 1_000


class TableCopy(NamedTuple):
    """The running attempt to copy a table."""

    table_oid: int
    pid: int
    row_count: int


class StreamState(NamedTuple):
    """What both sides show of a stream."""

    exists: bool = False
    is_enabled: bool = False
    # Why it was given up; empty if it was not.
    failure: str = ""
    table_count: int = 0
    copied_count: int = 0
    is_synchronous: bool = False
    is_connected: bool = False
    error_count: int = 0
    has_slot: bool = False
    confirmed_lsn: str = ""
    # The WAL that the publisher keeps for it, also for the copies of tables; the WAL that it has not applied.
    kept_bytes: int = 0
    lag_bytes: int = 0
    copies: tuple[TableCopy, ...] = ()

    @property
    def is_copying(self) -> bool:
        """Whether some tables still lack their rows."""
        return self.copied_count < self.table_count

    @property
    def has_begun(self) -> bool:
        """Whether it has ever been more than a place for the publisher's login."""
        return self.is_enabled or self.table_count > 0

    @property
    def is_lost(self) -> bool:
        """Whether it has run, and can never go on."""
        return bool(self.failure) or (self.is_enabled and not self.has_slot)


class Stall:
    """Tells whether a stream is stuck. A large table is slow, but its rows arrive."""

    def __init__(self) -> None:
        self._progress: object = None
        self._since_s = 0.0
        self._error_count = 0
        self._connected_s = 0.0
        # The workers that have tried each table.
        self._attempts: dict[int, set[int]] = defaultdict(set)

    def is_stuck(self, state: StreamState, now_s: float) -> bool:
        """Note a state, and return whether the stream has only failed for a while."""
        progress = (state.is_enabled, (state.copied_count, state.copies) if state.is_copying else state.confirmed_lsn)
        if progress != self._progress:
            self._progress, self._since_s, self._error_count = progress, now_s, state.error_count
        if state.is_connected:
            self._connected_s = now_s
        if not state.is_copying:
            self._attempts.clear()
        for copy in state.copies:
            self._attempts[copy.table_oid].add(copy.pid)
        if any(len(self._attempts[copy.table_oid]) > _COPY_ATTEMPT_COUNT_MAX for copy in state.copies):
            return True
        keeps_failing = state.error_count >= self._error_count + _STALL_ERROR_COUNT
        return now_s - self._since_s > _STALL_S and (keeps_failing or now_s - self._connected_s > _STALL_S)


class Pace:
    """Decides whether commits wait. After waiting was too slow, it is tried again later, and only at a low rate."""

    def __init__(self) -> None:
        self._behind_s = -math.inf
        self._calm_s = _CALM_S_MIN
        self._last_look: tuple[float, int] | None = None

    def should_wait(self, now_s: float, transaction_count: int, *, is_waiting: bool, is_current: bool) -> bool:
        """Note a look at the stream, and how many transactions have ever written to the writer's server."""
        last, self._last_look = self._last_look, (now_s, transaction_count)
        is_calm = last is not None and transaction_count - last[1] <= _CALM_TRANSACTIONS_PER_S * (now_s - last[0])
        if is_current:
            return is_waiting or (is_calm and now_s - self._behind_s > self._calm_s)
        if is_waiting:
            was_calm = now_s - self._behind_s > 2 * _CALM_S_MAX
            self._calm_s = _CALM_S_MIN if was_calm else min(4 * self._calm_s, _CALM_S_MAX)
        self._behind_s = now_s
        return False


class Looks:
    """Decides when to look at both sides: after a rest, or at once if the writes rise while commits wait.

    They also rise after the pause of a switch, when the other stream has to follow them.
    """

    def __init__(self) -> None:
        self._due_s = -math.inf
        self._last_count: tuple[float, int] | None = None
        # Transactions per second, between the last counts.
        self._rates = deque([0.0], maxlen=_RISE_LOOK_COUNT)

    def is_due(self, now_s: float, transaction_count: int, *, is_waiting: bool) -> bool:
        """Note how many transactions have ever written to the cluster. If this returns True, the caller looks."""
        last, self._last_count = self._last_count, (now_s, transaction_count)
        rate = 0.0 if last is None else (transaction_count - last[1]) / (now_s - last[0])
        has_risen = rate > max(_CALM_TRANSACTIONS_PER_S, _RISE_FACTOR * min(self._rates))
        self._rates.append(rate)
        return now_s >= self._due_s or (has_risen and is_waiting)

    def rest(self, now_s: float, look_s: float) -> None:
        """Note the end of a look, and the time that it has taken."""
        self._due_s = now_s + min(max(limits.MOVES_S, limits.MOVES_REST_FACTOR * look_s), 2 * limits.MOVES_S)


class Marks:
    """Positions of a publisher that its follower has not passed, each with its time."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[str, float]] = deque()

    def add(self, mark: str, time_s: float) -> None:
        """Note a position behind all commits before a time."""
        if len(self._waiting) == _MARK_COUNT_MAX:
            self._waiting.pop()
        self._waiting.append((mark, time_s))

    def followed_until(self, has_passed: Callable[[str], bool]) -> float | None:
        """Forget those that are passed, and return the time of the last one."""
        time_s = None
        while self._waiting and has_passed(self._waiting[0][0]):
            _mark, time_s = self._waiting.popleft()
        return time_s

    def lag_s(self, now_s: float) -> float:
        """Return how far the follower is behind at least."""
        return now_s - self._waiting[0][1] if self._waiting else 0.0
