"""Shows how far a backup or a restore has come, and how long its present step will take."""

import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeVar

from quorate.base.common.restore_tests import duration_text

T = TypeVar("T")

_INTERVAL_S: Final = 2.0
# The first bytes of a step tell nothing about its rate. An estimate needs this share of the work, or this time.
_SAMPLE_SHARE: Final = 0.01
_SAMPLE_S: Final = 60.0


class Progress:
    """Writes at most one line every two seconds; by default none."""

    def __init__(self, show: Callable[[str], None] | None = None, clock: Callable[[], float] = time.monotonic) -> None:
        self._show, self._clock = show, clock
        self._shown_at = clock()
        # By step: the time and the amount of its first report. A step that continues does not begin at 0.
        self._beginnings: dict[str, tuple[float, int]] = {}

    def tell(self, step: str, done: int, total: int, unit: str) -> None:
        """Report the state of a step. A total of 0 is unknown."""
        if self._show is None:
            return
        now = self._clock()
        began_at, first = self._beginnings.get(step, (now, done))
        if done <= first:
            self._beginnings[step] = began_at, first = now, done
        if now - self._shown_at >= _INTERVAL_S:
            self._shown_at = now
            amount = f"{done:,} of {total:,} {unit} ({done / total:.0%})" if total else f"{done:,} {unit}"
            has_sample = done - first >= _SAMPLE_SHARE * (total - first) or now - began_at >= _SAMPLE_S
            if first < done < total and has_sample and now - began_at >= _INTERVAL_S / 2:
                amount += f", about {duration_text((now - began_at) * (total - done) / (done - first))} left"
            self._show(f"{step}: {amount}")

    def each(self, step: str, items: Iterable[T], total: int, unit: str) -> Iterator[T]:
        """Yield items, and report their number."""
        for done, item in enumerate(items, 1):
            self.tell(step, done, total, unit)
            yield item
