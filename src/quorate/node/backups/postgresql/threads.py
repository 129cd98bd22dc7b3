"""Compresses, encrypts and transfers a few objects at a time."""

import time
from collections import deque
from collections.abc import Callable, Generator, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final, TypeVar

from quorate.base.system.operating_system import core_count, idle_processor_s

T = TypeVar("T")
R = TypeVar("R")

# Each needs up to 20 MB for a block. At 50 ms for a request, this many fill a link of several Gbit/s.
_COUNT_MAX: Final = 10
# They mostly wait for the repository, so a busy machine can afford them.
_COUNT_WHEN_BUSY: Final = 4
_WEIGHT_MIN: Final = 0.25
_SLOW_ITEM_S: Final = 4.0
_INTERVAL_S: Final = 0.5
_SPARE_SHARE_MIN: Final = 0.1


class Window:
    """How many items may be in progress.

    The number grows while cores are idle, and shrinks when other programs need them. On a slow link it shrinks to one,
    because more requests would only delay each other, and those of the archive.
    """

    def __init__(self, cores: int) -> None:
        self.count_max = min(_COUNT_MAX, 4 + 2 * cores)
        self.count = _COUNT_WHEN_BUSY
        self._cores = cores

    def adapt(self, *, item_s: float, idle_cores: float) -> None:
        """Take the duration of the fastest recent item, so that a single stall does not count."""
        if item_s > _SLOW_ITEM_S:
            self.count = max(1, self.count // 2)
        elif idle_cores < _SPARE_SHARE_MIN * self._cores and self.count >= _COUNT_WHEN_BUSY:
            self.count = max(_COUNT_WHEN_BUSY, self.count - 1)
        elif item_s < _SLOW_ITEM_S / 2:
            self.count = min(self.count_max, self.count + 1)


def in_threads(
    work: Callable[[T], R], items: Iterable[T], count: int = _COUNT_MAX, *, weight: Callable[[T], float] = lambda _: 1
) -> Generator[R, None, None]:
    """Like `map`. At most `count` items are in progress or wait as results, which bounds the memory; see `Window`.

    An item counts as many times as its `weight` says, so that more small ones are in progress than large ones.
    """
    window, durations_s = Window(core_count()), list[float]()
    looked_s, idle_s = time.monotonic(), idle_processor_s()

    def timed(item: T) -> tuple[R, float]:
        began_s = time.monotonic()
        return work(item), time.monotonic() - began_s

    with ThreadPoolExecutor(round(window.count_max / _WEIGHT_MIN)) as threads:
        begun: deque[tuple[Future[tuple[R, float]], float]] = deque()
        for item in items:
            while sum(share for _future, share in begun) >= min(count, window.count):
                result, duration_s = begun.popleft()[0].result()
                durations_s.append(duration_s)
                yield result
            begun.append((threads.submit(timed, item), max(_WEIGHT_MIN, weight(item))))
            if len(durations_s) >= min(2, window.count) and (span_s := time.monotonic() - looked_s) >= _INTERVAL_S:
                earlier_idle_s, idle_s, looked_s = idle_s, idle_processor_s(), looked_s + span_s
                window.adapt(item_s=min(durations_s), idle_cores=(idle_s - earlier_idle_s) / span_s)
                durations_s.clear()
        while begun:
            yield begun.popleft()[0].result()[0]
