"""Limits on calls in progress, fixed or adaptive, and on calls per second."""

import threading
from collections import deque
from collections.abc import Awaitable
from concurrent.futures import Future
from typing import Final, Protocol, runtime_checkable

from quorate.kernel import TimeSpan
from quorate.resilience.common import COUNT_MAX, SECONDS_MAX, Rejected, check_count, check_range, check_seconds
from quorate.resilience.execution import Execution


class Concurrency:
    """At most `maximum` calls in progress, and a bounded queue (a bulkhead).

    Args:
        maximum: calls in progress.
        queue: further calls that may wait, first come, first served. Above, calls are refused at once.
        wait: seconds that a call waits in the queue before it is refused.
    """

    def __init__(self, maximum: int, *, queue: int = 0, wait: TimeSpan = 1.0) -> None:
        check_count("maximum", maximum)
        check_count("queue", queue, 0)
        wait = check_seconds("wait", wait)
        self.maximum: float = maximum
        self.wait = wait
        self.in_progress = 0
        self._queue_max = queue
        # Futures of `concurrent`, because threads and event loops may share a limit.
        self._queue: deque[Future[None]] = deque()
        self._lock = threading.Lock()

    def enter(self) -> Future[None] | None:
        """Return None if a call may start now, else a future that ends when it may. Raise Rejected if all is full."""
        with self._lock:
            if self.in_progress + 1 <= self.maximum:
                self.in_progress += 1
                return None
            if len(self._queue) >= self._queue_max:
                raise Rejected(
                    f"{self.in_progress} calls are in progress and {len(self._queue)} are waiting", part="limit"
                )
            place: Future[None] = Future()
            self._queue.append(place)
            return place

    async def wait_for(self, place: Future[None], execution: Execution, patience: float) -> None:
        """Wait in the queue. Raise Rejected if that takes too long."""
        try:
            await execution.wait(place, min(self.wait, patience))
        except BaseException as error:
            self._abandon(place)
            if isinstance(error, TimeoutError):
                raise Rejected("waited too long in the queue", part="limit") from None
            raise

    def _abandon(self, place: Future[None]) -> None:
        # If the place was granted in the meantime, the next call gets it.
        with self._lock:
            if place.cancel():
                if place in self._queue:
                    self._queue.remove(place)
                return
        self.leave(None, failed=None)

    def leave(self, elapsed: float | None, *, failed: bool | None) -> None:
        """End a call that took this many seconds. None for `failed`: cancelled."""
        with self._lock:
            if elapsed is not None and failed is not None:
                self._learn(elapsed, failed=failed)
            self.in_progress -= 1
            while self._queue and self.in_progress + 1 <= self.maximum:
                place = self._queue.popleft()
                # False if the caller was cancelled and has not left the queue yet.
                if place.set_running_or_notify_cancel():
                    self.in_progress += 1
                    place.set_result(None)

    def _learn(self, elapsed: float, *, failed: bool) -> None:
        """Do nothing: the limit is fixed."""


class Adaptive(Concurrency):
    """A limit that shrinks while calls become slower or fail, and grows while they do not.

    Source: Netflix concurrency-limits, `Gradient2Limit`, with its constants. Deviation: a failure counts as the
        steepest gradient, because a target that fails at once is not fast.
    """

    _TOLERANCE: Final = 1.5
    _SMOOTHING: Final = 0.2
    _HEADROOM: Final = 4
    _SAMPLE_COUNT: Final = 600

    def __init__(
        self, *, initial: int = 20, least: int = 1, most: int = 200, queue: int = 0, wait: TimeSpan = 1.0
    ) -> None:
        super().__init__(initial, queue=queue, wait=wait)
        check_count("least", least, 1, initial)
        check_count("most", most, initial)
        self._least, self._most = least, most
        self._mean_s = 0.0
        self._sample_count = 0

    def _learn(self, elapsed: float, *, failed: bool) -> None:
        gradient = 0.5
        if not failed:
            elapsed = max(elapsed, 1e-9)
            self._sample_count = min(self._sample_count + 1, self._SAMPLE_COUNT)
            self._mean_s += (elapsed - self._mean_s) / self._sample_count
            gradient = max(0.5, min(1.0, self._TOLERANCE * self._mean_s / elapsed))
            if self._mean_s > 2 * elapsed:
                self._mean_s *= 0.95  # after an overload, return to normal sooner than the mean would
        # A limit that is not used says nothing about a higher one.
        if self.in_progress >= self.maximum / 2:
            target = self.maximum * gradient + self._HEADROOM * (not failed)
            self.maximum += self._SMOOTHING * (target - self.maximum)
            self.maximum = max(self._least, min(self._most, self.maximum))


@runtime_checkable
class RateLimit(Protocol):
    """What a policy needs of a rate limit. `Rate` is local; `db.rate_limit` is for a whole cluster."""

    def take(self, now: float, patience: float) -> float | Awaitable[float]:
        """Reserve a call; return the seconds after which it may begin, at most `patience`. Raise Rejected."""


class Rate:
    """At most `per_second` calls per second on average, and `burst` at once (a token bucket).

    Args:
        per_second: tokens that are added per second.
        burst: tokens that the bucket holds.
        wait: seconds that a call waits for its token before it is refused. A cancelled call does not return its token.
    """

    def __init__(self, per_second: float, *, burst: int = 1, wait: TimeSpan = 0.0) -> None:
        check_range("per_second", per_second, 1 / SECONDS_MAX, COUNT_MAX)
        check_count("burst", burst)
        wait = check_seconds("wait", wait, 0)
        self._per_second, self._burst, self._wait = per_second, burst, wait
        # Below 0: tokens that are reserved before they exist.
        self._tokens = float(burst)
        self._counted_at = float("-inf")
        self._lock = threading.Lock()

    def take(self, now: float, patience: float) -> float:
        """Reserve a token; return the seconds until it exists. Raise Rejected if that is too long."""
        with self._lock:
            now = max(now, self._counted_at)
            tokens = min(self._burst, self._tokens + (now - self._counted_at) * self._per_second) - 1
            delay = max(0.0, -tokens / self._per_second)
            if delay > min(patience, self._wait) + 1e-9:  # a caller that waited exactly long enough is not refused
                raise Rejected(f"the next call may begin in {delay:.3g} s", part="rate", retry_after=delay)
            self._tokens, self._counted_at = tokens, now
            return delay
