"""Many keys in sorted order, without blocking the event loop to sort all of them at once."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from typing import Final

RUN_COUNT: Final = 16_384
"""Keys of a full run; sorting them takes about 10 ms."""
_GAP_COUNT_MAX: Final = 4_096


class Gaps:
    """Disjoint intervals [start, end) in which a search has found nothing, so that later searches can skip them."""

    def __init__(self) -> None:
        # Start and end of each interval, ascending. So a key is in a gap if an odd number of bounds is not above it.
        self._bounds: list[bytes] = []

    def skip(self, key: bytes) -> bytes:
        """Return the end of the gap that contains a key, or else the key."""
        place = bisect_right(self._bounds, key)
        return self._bounds[place] if place % 2 else key

    def add(self, start: bytes, end: bytes) -> None:
        """Add an interval that is not empty."""
        if len(self._bounds) >= 2 * _GAP_COUNT_MAX:
            self._bounds = []
        first, stop = bisect_left(self._bounds, start), bisect_right(self._bounds, end)
        self._bounds[first:stop] = [start] * (1 - first % 2) + [end] * (1 - stop % 2)

    def exclude(self, keys: list[bytes]) -> None:
        """Shrink the gaps so that they contain none of some sorted keys."""
        bounds, index = self._bounds, 0
        while index < len(keys) and (place := bisect_right(bounds, keys[index])) < len(bounds):
            first, index = keys[index], bisect_left(keys, bounds[place], index)
            if place % 2:
                pieces = (bounds[place - 1], first), (keys[index - 1] + b"\0", bounds[place])
                bounds[place - 1 : place + 1] = [bound for piece in pieces if piece[0] < piece[1] for bound in piece]


class Runs:
    """Sorted lists, each full or at least twice as long as the next. A key may occur in several.

    Every new key of a database is added here before the next search. So this is also where its gaps are kept.
    """

    def __init__(self, keys: Iterable[bytes] = ()) -> None:
        self._runs: list[list[bytes]] = []
        self._count = 0
        # Where all keys are deleted / where all are deleted or expired.
        self.deleted, self.invisible = Gaps(), Gaps()
        if keys:
            self.add(keys)

    def __len__(self) -> int:
        return self._count

    def add(self, keys: Iterable[bytes]) -> None:
        """Add keys. Complexity: O(log n) each, amortised."""
        runs, run = self._runs, sorted(keys)
        self._count += len(run)
        self.deleted.exclude(run)
        self.invisible.exclude(run)
        while runs and len(runs[-1]) < min(2 * len(run), RUN_COUNT):
            run = sorted(runs.pop() + run)
        runs.append(run)

    def first(self, start: bytes, end: bytes, is_wanted: Callable[[bytes], object], count: int) -> bytes:
        """Return the first wanted key with start <= key < end, or `end`; or an earlier key after about `count` keys."""
        for run in self._runs:
            first, stop = bisect_left(run, start), bisect_left(run, end)
            limit = bisect_right(run, start) + count // len(self._runs) + 1
            if limit < stop:
                stop, end = limit, run[limit]
            end = next(filter(is_wanted, run[first:stop]), end)
        return end

    def between(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        """Yield the keys with start <= key < end in order, with duplicates; no upper bound if end is None."""
        parts = []
        for run in self._runs:
            first = bisect_left(run, start)
            stop = len(run) if end is None else bisect_left(run, end)
            if first < stop:
                parts.append(map(run.__getitem__, range(first, stop)))
        return parts[0] if len(parts) == 1 else merge(*parts)
