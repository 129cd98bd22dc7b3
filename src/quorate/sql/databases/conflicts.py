"""Decides how long a transaction that follows a conflict may have the turn before its first write.

A repetition that reads without the turn can lose against faster writers forever. But the transaction after a conflict
may as well be a report on a pooled connection, and nothing tells the two apart until it writes. So it only borrows the
turn: if it has not written after some time, the turn passes on, and it continues as any other reader.
"""

from collections.abc import Callable
from typing import Final

from quorate.kernel import SECOND, seconds

_LOAN_S_MIN: Final = 0.1
_GROWTH: Final = 10
_CONTENDED_FOR: Final = seconds(2)


def _needed_s(took_ns: int) -> float:
    return _LOAN_S_MIN + 2 * took_ns / SECOND


class ConnectionConflicts:
    """The conflicts in a row of one connection. Each makes it more likely that the application repeats them."""

    def __init__(self) -> None:
        # How long the current transaction may wait for the turn.
        self.wait_s = 0.0
        self._needed_s = 0.0

    def note(self, took_ns: int) -> None:
        """Note that the current transaction has failed, after it had read for this time."""
        self._needed_s = _needed_s(took_ns)

    def next_loan_s(self) -> float:
        """Begin a transaction, and return for how long it borrows the turn."""
        needed_s, self._needed_s = self._needed_s, 0.0
        self.wait_s = max(_LOAN_S_MIN, _GROWTH * self.wait_s) if needed_s else 0.0
        return min(self.wait_s, needed_s)


class HandlerConflicts:
    """The recent conflicts of the handlers of one client. Each is repeated at once, on a new connection."""

    def __init__(self, now: Callable[[], int]) -> None:
        self._now = now
        self._until_ns = 0
        self._needed_s = 0.0

    def note(self, took_ns: int) -> None:
        """Note that a handler has failed, after it had read for this time."""
        self._needed_s = max(self.loan_s, _needed_s(took_ns))
        self._until_ns = self._now() + _CONTENDED_FOR

    @property
    def loan_s(self) -> float:
        """For how long a handler that begins now borrows the turn."""
        return self._needed_s if self._now() < self._until_ns else 0.0
