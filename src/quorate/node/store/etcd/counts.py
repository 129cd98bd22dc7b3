"""Pages of large ranges at any revision, and their `count`, without reading the keys outside of the page.

All of this is in the memory of one node and derived from the state, so only queries may use it. It is built when a
query needs it. A query does a bounded amount of that work; if more is left, it fails with `AGAIN`, and the port
repeats it in a later turn of the event loop.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from heapq import merge
from itertools import islice
from typing import Final

from sortedcontainers import SortedList

from quorate.base.common.reply import CommandError
from quorate.node.store.etcd.errors import AGAIN
from quorate.node.store.etcd.history import ABOVE_ALL_KEYS, OBSERVERS, History, Span

BLOCK_KEY_COUNT = 128
WORK_KEY_COUNT = 8_000
"""Keys that one query may count, about 20 ms. A key in the history counts as `_CHANGE`."""
_CHANGE: Final = 4
_PAST_COUNT_MAX, _PAST_KEY_COUNT_MAX = 256, 300_000


@dataclass
class _Past:
    """How the set of keys at one revision differs from that at a later one."""

    later_revision: int
    # For the keys that have changed in between: whether they existed at the first revision.
    existed: dict[bytes, bool] = field(default_factory=dict)
    # Keys that exist only at the later revision / only at the first one.
    created: "SortedList[bytes]" = field(default_factory=SortedList)
    deleted: "SortedList[bytes]" = field(default_factory=SortedList)


class Counts:
    """The numbers of current keys in blocks of the key space, and the differences from some past revisions."""

    def __init__(self, revision: int) -> None:
        self.revision = revision
        # Block n has the keys with starts[n] <= key < starts[n + 1]. Its count is None until a query needs it.
        self._starts = [b"", ABOVE_ALL_KEYS]
        self._counts: list[int | None] = [None]
        self._pasts: OrderedDict[int, _Past] = OrderedDict()

    @classmethod
    def of(cls, history: History) -> "Counts":
        """Return the counts of a state."""
        found = OBSERVERS.get(history.space)
        if not isinstance(found, cls) or found.revision != history.state.revision:
            found = OBSERVERS[history.space] = cls(history.state.revision)
        return found

    def note(self, key: bytes, change: int) -> None:
        """Count a key that was created (1) or deleted (-1). Complexity: O(log n)."""
        block = bisect_right(self._starts, key) - 1
        if (count := self._counts[block]) is not None:
            self._counts[block] = count + change if count < 4 * BLOCK_KEY_COUNT else None
            if block and not count + change:
                del self._starts[block], self._counts[block]

    def _split(self, key: bytes) -> None:
        """Start a block at a key, if that saves counting keys that the query does not need."""
        block = bisect_right(self._starts, key) - 1
        if self._starts[block] < key and self._counts[block] is None:
            self._starts.insert(block + 1, key)
            self._counts.insert(block + 1, None)

    def _current(self, history: History, span: Span) -> int:
        """Return the number of current keys. Complexity: two blocks, and an addition for each of the others."""
        starts, counts = self._starts, self._counts
        for bound in span:
            self._split(bound)
        block = first = bisect_right(starts, span.start) - 1
        while True:
            stop = bisect_left(starts, span.end)
            try:
                block = counts.index(None, block, stop)
            except ValueError:
                break
            _require_time(history)
            keys = list(islice(history.keys(Span(starts[block], starts[block + 1])), WORK_KEY_COUNT // 2 + 1))
            history.work_count += len(keys) + BLOCK_KEY_COUNT // 8
            rest = [keys.pop()] if len(keys) > WORK_KEY_COUNT // 2 else []
            pieces = [keys[place : place + BLOCK_KEY_COUNT] for place in range(0, len(keys) or 1, BLOCK_KEY_COUNT)]
            starts[block + 1 : block + 1] = [piece[0] for piece in pieces[1:]] + rest
            counts[block : block + 1] = [*map(len, pieces), *(None for _ in rest)]
        outside = Span(starts[first], span.start), Span(span.end, starts[stop])
        return sum(filter(None, counts[first:stop])) - sum(1 for edge in outside for _ in history.keys(edge))

    def _past(self, history: History, revision: int) -> _Past:
        """Return the difference from a revision to now. Complexity: O(changes since the last call for it)."""
        past = self._pasts[revision] = self._pasts.pop(revision, _Past(revision))
        while past.later_revision < history.state.revision:
            _require_time(history)
            past.later_revision += 1
            for key in history.changed_keys(past.later_revision):
                history.work_count += _CHANGE
                if key not in past.existed:
                    past.existed[key] = history.existed_before(key, past.later_revision)
                # A key that changes again later is visited again, so its present state is right in the end.
                keys = past.deleted if past.existed[key] else past.created
                keys.discard(key)
                if history.exists(key) != past.existed[key]:
                    keys.add(key)
        sizes = [len(one.existed) for one in self._pasts.values()]
        while len(sizes) > _PAST_COUNT_MAX or (len(sizes) > 1 and sum(sizes) > _PAST_KEY_COUNT_MAX):
            self._pasts.popitem(last=False)
            del sizes[0]
        return past

    def select(self, history: History, span: Span, revision: int) -> tuple[Iterator[bytes], int]:
        """Return the keys of a span that is not empty at a revision (0: now), in order, and their number."""
        span = Span(span.start, min(span.end, ABOVE_ALL_KEYS))
        count = self._current(history, span)
        if not revision:
            return history.keys(span), count
        past = self._past(history, revision)
        keys = merge(self._kept(history, span, past), past.deleted.irange(*span, inclusive=(True, False)))
        return keys, count - _within(past.created, span) + _within(past.deleted, span)

    def _kept(self, history: History, span: Span, past: _Past) -> Iterator[bytes]:
        """Yield the current keys that were not created since. A binary search passes a long run of those."""
        created = past.created
        while True:
            run_count = 0
            for key in history.keys(span):
                run_count = run_count + 1 if past.existed.get(key) is False else 0
                if not run_count:
                    yield key
                elif run_count > 8 * BLOCK_KEY_COUNT:
                    break
            else:
                return
            # The run goes on up to the last created key before which all current keys are created ones.
            low, high = created.bisect_left(key), created.bisect_left(span.end)
            while high - low > 1:
                middle = (low + high) // 2
                run = Span(key, created[middle])
                low, high = (middle, high) if self._current(history, run) == _within(created, run) else (low, middle)
            span = Span(created[low] + b"\0", span.end)


def _within(keys: "SortedList[bytes]", span: Span) -> int:
    count: int = keys.bisect_left(span.end) - keys.bisect_left(span.start)
    return count


def _require_time(history: History) -> None:
    if history.work_count > WORK_KEY_COUNT:
        history.space.store.element_count += 8 * history.work_count  # ends this turn's reads
        raise CommandError(AGAIN, "the keys are still being counted")
