"""Measures the bytes below some prefixes, without a row per key and without effects on the state.

The keys are cut into spans of limited size, and only the sum of each is kept. A change marks its span, and a sweep
counts the marked spans again. So the work follows the changes, and the memory is a small share of the number of keys.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from sortedcontainers import SortedDict

from quorate.base.common.keys import prefix_end
from quorate.base.datatypes.values import decode_entry
from quorate.node.store.state.eviction_ledger import counted_bytes
from quorate.node.store.state.machine import KeyValueStore
from quorate.node.store.state.ordered_keys import DELETED, walk
from quorate.node.store.state.space import Space

_SPAN_COST_MAX: Final = 128
_BYTES_PER_COST: Final = 8 << 10

_Place = tuple[int, bytes]
_Surcharge = Callable[[bytes, object], int]


class Gauge:
    """The size of the keys that are below one of the prefixes, each with its database, and pass a test.

    `surcharge` returns further bytes that a key stands for, from its value.
    """

    def __init__(
        self, prefixes: Iterable[_Place], includes: Callable[[int, bytes], bool], surcharge: _Surcharge = lambda *_: 0
    ) -> None:
        self.used_bytes = 0
        self._includes = includes
        self._surcharge = surcharge
        # The start of each span → its end and its bytes. Spans do not overlap.
        self._spans: SortedDict[_Place, tuple[bytes | None, int]] = SortedDict()
        for db, prefix in sorted(prefixes):
            if self._span_of(db, prefix) is None:
                self._spans[db, prefix] = prefix_end(prefix), 0
        # The spans that the current sweep has yet to count, and those for the next one.
        self._due: dict[_Place, None] = {}
        self._marked: dict[_Place, None] = dict.fromkeys(self._spans)

    @property
    def is_sweeping(self) -> bool:
        """Whether `used_bytes` may lack changes from before the last `begin_sweep`."""
        return bool(self._due)

    def _span_of(self, db: int, key: bytes) -> _Place | None:
        start: _Place | None = next(self._spans.irange((db, b""), (db, key), reverse=True), None)
        return start if start and ((end := self._spans[start][0]) is None or key < end) else None

    def mark(self, db: int, key: bytes) -> None:
        """Note a change."""
        if (start := self._span_of(db, key)) is not None and start not in self._due:
            self._marked[start] = None

    def mark_all(self) -> None:
        """Note that any key may have changed."""
        self._due = dict.fromkeys(self._spans)

    def begin_sweep(self) -> None:
        """Make the changes so far the work of `step`."""
        self._due, self._marked = self._due | self._marked, {}

    def step(self, stores: Sequence[KeyValueStore]) -> int:
        """Count one span of the sweep; return the cost, in keys."""
        db, first = start = self._due.popitem()[0]
        self._marked.pop(start, None)
        (end, old_bytes), size_bytes, cost = self._spans[start], 0, 0
        for key, key_bytes, more_bytes in heapq.merge(
            *(_sizes(store.spaces[db], first, end, self._surcharge) for store in stores)
        ):
            if cost >= _SPAN_COST_MAX:
                rest_bytes = max(0, old_bytes - size_bytes)  # the best guess until it is counted
                self._spans[db, key], self._due[db, key] = (end, rest_bytes), None
                end, old_bytes = key, old_bytes - rest_bytes
                break
            cost += 1 + key_bytes // _BYTES_PER_COST
            if self._includes(db, key):
                size_bytes += key_bytes + more_bytes
        self._spans[start] = end, size_bytes
        self.used_bytes += size_bytes - old_bytes
        before = next(self._spans.irange((db, b""), start, (True, False), reverse=True), None)
        if not cost and before is not None and self._spans[before][0] == first:
            self._spans[before] = self._spans.pop(start)[0], self._spans[before][1]
        return cost + len(stores)

    def check_invariants(self) -> None:
        """Assert that the parts agree."""
        assert self.used_bytes == sum(size for _end, size in self._spans.values()), "the total is that of the spans"
        assert all(start in self._spans for start in self._due | self._marked), "only spans are marked"


def _sizes(space: Space, start: bytes, end: bytes | None, surcharge: _Surcharge) -> Iterator[tuple[bytes, int, int]]:
    """Yield keys with their sizes and surcharges, and leave the cache as it is."""
    for key, expires_ms in walk(space, start, end):
        if expires_ms != DELETED:
            entry = space.table.get(key) or decode_entry(space.store.base.get(space.prefix + key) or b"")
            yield key, counted_bytes(key, entry), surcharge(key, entry.value)
