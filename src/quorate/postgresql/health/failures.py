"""Remembers what has failed, and so decides when to try again and when the copy is beyond repair."""

import math

from quorate.postgresql.health import limits


class Failures:
    """The failures since the server last worked."""

    def __init__(self) -> None:
        # The last one, for `quorate status`.
        self.problem = ""
        self.has_damaged_pages = False
        self.lacks_wal = False
        self._failure_count = self._end_count = 0
        self._failed_s = self._cloned_after_ends_s = -math.inf

    def note(self, now_s: float, problem: str, *, may_be_in_copy: bool = False) -> None:
        """Handle a failed step, or a server that has ended or is stuck."""
        self.problem, self._failed_s = problem, now_s
        self._failure_count += 1
        if may_be_in_copy:
            self._end_count += 1

    def note_success(self, now_s: float) -> None:
        """Handle a sign that the server works."""
        self.problem, self.lacks_wal = "", False
        if now_s - self._failed_s > limits.WORKING_S:
            self._failure_count = self._end_count = 0

    def note_clone(self, now_s: float) -> None:
        """Handle a new copy."""
        if self._end_count >= limits.END_COUNT_MAX:
            self._cloned_after_ends_s = now_s
        self.problem, self.has_damaged_pages, self.lacks_wal = "", False, False
        self._failure_count = self._end_count = 0

    def may_try_again(self, now_s: float) -> bool:
        """Return whether the pause after the last failure is over. After the first there is none."""
        return now_s - self._failed_s >= min((self._failure_count - 1) / 2, limits.RETRY_PAUSE_S_MAX)

    def needs_clone(self, now_s: float) -> bool:
        """Return whether a copy that seems whole cannot replicate. See `turns.py` for one that can."""
        may_clone = now_s - self._cloned_after_ends_s >= limits.CLONE_INTERVAL_S
        return self.lacks_wal or (self._end_count >= limits.END_COUNT_MAX and may_clone)
