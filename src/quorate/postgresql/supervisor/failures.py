"""Remembers what has failed, and so decides when to try again and when the copy is beyond repair."""

import logging
from typing import Final

from quorate.postgresql.supervisor.clock import AwakeClock

log = logging.getLogger("quorate.postgresql")

_PAUSE_S_MAX: Final = 10.0
# A server that ends this often without working in between has a damaged copy.
_END_COUNT_MAX: Final = 3
# If a clone has not helped, the cause is elsewhere.
_CLONE_INTERVAL_S: Final = 600.0
# A server may stream for a moment before it reaches a damaged page.
_WORKING_S: Final = 5.0


class Failures:
    """The failures since the server last worked."""

    def __init__(self, clock: AwakeClock) -> None:
        # The last one, for `quorate status`.
        self.problem = ""
        self.has_damaged_pages = False
        self.lacks_wal = False
        self._clock = clock
        self._failure_count = self._end_count = 0
        self._failed_s = clock.now_s
        self._cloned_after_ends_s = clock.now_s - _CLONE_INTERVAL_S

    def note_failed_step(self, cause: Exception) -> None:
        """Handle the error of a step."""
        self._note(str(cause))

    def note_end_of_server(self, reason: str, *, may_be_in_copy: bool) -> None:
        """Handle a server that has ended by itself."""
        self._note(f"the server has ended: {reason}")
        if may_be_in_copy:
            self._end_count += 1

    def note_stuck_standby(self) -> None:
        """Handle a standby that needs a restart to go on."""
        self._note("the standby does not replicate")

    def _note(self, problem: str) -> None:
        if problem != self.problem:
            log.warning("%s", problem)
        self.problem, self._failed_s = problem, self._clock.now_s
        self._failure_count += 1

    def note_success(self) -> None:
        """Handle a sign that the server works."""
        self.problem, self.lacks_wal = "", False
        if self._clock.since(self._failed_s) > _WORKING_S:
            self._failure_count = self._end_count = 0

    def note_clone(self) -> None:
        """Handle a new copy."""
        if self._end_count >= _END_COUNT_MAX:
            self._cloned_after_ends_s = self._clock.now_s
        self.problem, self.has_damaged_pages, self.lacks_wal = "", False, False
        self._failure_count = self._end_count = 0

    def may_try_again(self) -> bool:
        """Return whether the pause after the last failure is over. After the first there is none."""
        return self._clock.since(self._failed_s) >= min((self._failure_count - 1) / 2, _PAUSE_S_MAX)

    def needs_clone(self) -> bool:
        """Return whether a copy that seems whole cannot replicate. See `turns.py` for one that can."""
        may_clone = self._clock.since(self._cloned_after_ends_s) >= _CLONE_INTERVAL_S
        return self.lacks_wal or (self._end_count >= _END_COUNT_MAX and may_clone)
