"""A retry budget: retries and hedges are at most a share of all calls, so that they cannot keep a server overloaded.

Source: Finagle's `RetryBudget`, which Linkerd also uses; counted over ten seconds.
"""

import threading
from typing import Final

from quorate.resilience.common import COUNT_MAX, Window, check_range

WINDOW_S: Final = 10.0


class Budget:
    """Limits the retries of all policies that share it. Share one among everything that calls the same target.

    Args:
        share: retries per call; 0.2 allows one for every five calls.
        per_second: retries that are allowed in addition, so that rare calls can be retried.
    """

    def __init__(self, share: float = 0.2, *, per_second: float = 1.0) -> None:
        check_range("share", share, 0, 10)
        check_range("per_second", per_second, 0, COUNT_MAX)
        self._share = share
        self._reserve = per_second * WINDOW_S
        self._window = Window(WINDOW_S)
        self._lock = threading.Lock()

    def count_call(self, now: float) -> None:
        """Count the first attempt of a call. Retries must not be counted here: they would refill the budget."""
        if now < self._window.slice_end:
            self._window.total += 1
            return
        with self._lock:
            self._window.count(now)

    def take_retry(self, now: float) -> bool:
        """Return whether one more retry is allowed, and count it."""
        with self._lock:
            self._window.advance(now)
            if self._window.marked + 1 > self._share * self._window.total + self._reserve:
                return False
            self._window.mark(now)
            return True
