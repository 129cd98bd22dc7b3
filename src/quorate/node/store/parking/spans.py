"""The keys that a parked command has reserved. As in a checkpoint, each begins with the number of its database."""

from bisect import bisect_left, bisect_right
from typing import Final, NamedTuple

import msgspec

from quorate.base.common.keys import prefix_end
from quorate.node.store.state.space import SERVICE_END, SERVICE_PREFIX

# Each reservation costs a log entry. So this many with a common prefix become one, and so do all of a database.
_SIBLING_COUNT: Final = 16
_DATABASE_SPAN_COUNT: Final = 128


class KeySpan(NamedTuple):
    """The stored keys with start <= key < end."""

    start: bytes
    end: bytes


def single(stored_key: bytes) -> KeySpan:
    """Return the span of one key."""
    return KeySpan(stored_key, stored_key + b"\0")


def thirds(db: int) -> tuple[KeySpan, KeySpan, KeySpan]:
    """Return the spans of a database before the keys of services, with them, and after them."""
    prefix = bytes((db,))
    services = KeySpan(prefix + SERVICE_PREFIX, prefix + SERVICE_END)
    return KeySpan(prefix, services.start), services, KeySpan(services.end, bytes((db + 1,)))


class KeySpans(msgspec.Struct, array_like=True):
    """A set of disjoint spans."""

    # Start and end of each span, ascending. So a key is in a span if an odd number of bounds is not above it.
    bounds: list[bytes] = []

    def has(self, stored_key: bytes) -> bool:
        """Return whether a key is in the set."""
        return bisect_right(self.bounds, stored_key) % 2 == 1

    def covers(self, span: KeySpan) -> bool:
        """Return whether all keys of a span are in the set."""
        place = bisect_right(self.bounds, span.start)
        return place % 2 == 1 and span.end <= self.bounds[place]

    def count_in(self, span: KeySpan) -> int:
        """Return how many spans of the set overlap a span."""
        return (bisect_left(self.bounds, span.end) + 1) // 2 - bisect_right(self.bounds, span.start) // 2

    def touches(self, db: int) -> bool:
        """Return whether the set has a key of a database."""
        return self.count_in(KeySpan(bytes((db,)), bytes((db + 1,)))) > 0

    def add(self, span: KeySpan) -> None:
        """Add a span that is not empty."""
        first = bisect_left(self.bounds, span.start)
        stop = bisect_right(self.bounds, span.end)
        bounds = []
        if first % 2 == 0:
            bounds.append(span.start)
        if stop % 2 == 0:
            bounds.append(span.end)
        self.bounds[first:stop] = bounds

    def widened(self, wanted: KeySpan) -> KeySpan:
        """Return what to reserve for a span. It has keys of services only if `wanted` has some.

        The leader logs the result, so this choice is not a part of the format.
        """
        third = next(one for one in thirds(wanted.start[0]) if wanted.start < one.end)
        if self.count_in(third) < _SIBLING_COUNT:
            return wanted
        for length in range(min(len(wanted.start), max(map(len, self.bounds))), 0, -1):
            prefix = wanted.start[:length]
            around = KeySpan(max(prefix, third.start), min(prefix_end(prefix) or third.end, third.end))
            needed_count = _DATABASE_SPAN_COUNT if around == third else _SIBLING_COUNT
            if self.count_in(around) >= needed_count:
                return KeySpan(around.start, max(around.end, wanted.end))
        return wanted
