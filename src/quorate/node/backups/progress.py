"""Shows how far a restore has come."""

import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeVar

T = TypeVar("T")

_INTERVAL_S: Final = 2.0


class Progress:
    """Writes at most one line every two seconds; by default none."""

    def __init__(self, show: Callable[[str], None] | None = None) -> None:
        self._show = show
        self._shown_at = time.monotonic()

    def tell(self, step: str, done: int, total: int, unit: str) -> None:
        """Report the state of a step. A total of 0 is unknown."""
        if self._show is not None and (now := time.monotonic()) - self._shown_at >= _INTERVAL_S:
            self._shown_at = now
            amount = f"{done:,} of {total:,} {unit} ({done / total:.0%})" if total else f"{done:,} {unit}"
            self._show(f"{step}: {amount}")

    def each(self, step: str, items: Iterable[T], total: int, unit: str) -> Iterator[T]:
        """Yield items, and report their number."""
        for done, item in enumerate(items, 1):
            self.tell(step, done, total, unit)
            yield item
