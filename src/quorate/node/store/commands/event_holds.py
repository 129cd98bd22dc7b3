"""Keeps the events that a consumer group has not handled, beyond the retention of their stream. From format 7 on.

A consumer of a stream without a chosen retention enters its group in the hash `holders`, and removes the expiry of the
segments that it has not read. New segments then get none. Instead, an append that closes a segment removes the oldest
ones, if they are past the retention and all holders are past them. So an idle stream keeps its last events.

    holders             the key of each such group → the retention in ms
    overdue:PARTITION   the bytes of the segments that were closed since a holder has kept an old one
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from quorate.base.common.keys import prefix_end
from quorate.base.common.numbers import integer
from quorate.base.common.reply import CommandError, printable
from quorate.base.datatypes.streams import Stream, decode_fields
from quorate.base.datatypes.values import Hash
from quorate.node.store.state.ordered_keys import keys_in_order
from quorate.node.store.state.space import Space

HOLDS_FORMAT: Final = 7
OPEN: Final = b"open"
"""Ends the key of the newest segment. It sorts after all digits."""
_STREAMS: Final = b"quorate:stream:{"
# More than one, so that a backlog shrinks.
_REMOVED_COUNT_MAX: Final = 4


def time_of(segment: Stream, position: int) -> int:
    """Return when the first event of a segment from a position on was appended, in ms since 1970; 0 if it has none."""
    for _, data in segment.between((position, 0)):
        return integer(decode_fields(data)[1])
    return 0


class Holds:
    """One partition of a stream with a limited retention."""

    def __init__(self, space: Space, prefix: bytes, partition: int, keep_ms: int) -> None:
        self._space = space
        self._prefix = prefix
        self._field = b"%d" % partition
        self._log = prefix + b"log:%d:" % partition
        self._overdue_key = prefix + b"overdue:%d" % partition
        self._keep_ms = keep_ms
        self._holders = space.value(prefix + b"holders", Hash)

    def __bool__(self) -> bool:
        return bool(self._holders)

    def is_overdue(self, now_ms: int) -> bool:
        """Return whether a holder has not handled an event that is past the retention."""
        if (position := self._slowest_position()) is None:
            return False
        names = keys_in_order(self._space, self._log + b"%020d" % (position + 1), prefix_end(self._log))
        segment = self._space.value(next(names, self._log + OPEN), Stream)
        return 0 < time_of(segment, position + 1) < now_ms - self._keep_ms

    def check_room(self, partition_count: int) -> None:
        """Raise CommandError if the partition has used its share of the room for overdue events."""
        store = self._space.store
        if self._overdue_bytes() * partition_count > store.limits.undone_bytes_max and self.is_overdue(store.date_ms):
            raise CommandError(
                "QUEUEFULL",
                f"a group of {printable(self._prefix)!r} keeps too many old events; nothing was appended. Repair its "
                "consumer, or call remove_group",
            )

    def on_closed(self, size_bytes: int) -> None:
        """Handle the end of a segment."""
        space, position = self._space, self._slowest_position()
        names = keys_in_order(space, self._log, self._log + OPEN)
        for name in list(islice(names, _REMOVED_COUNT_MAX)):
            entry = space.find_as(name, Stream)
            if entry is None or entry.expires_ms:
                continue
            last = entry.value.last_id[0]
            is_held = position is not None and position < last
            if is_held or time_of(entry.value, last) > space.store.date_ms - self._keep_ms:
                break
            space.remove(name)
        if self.is_overdue(space.store.date_ms):
            space.put(self._overdue_key, b"%d" % (self._overdue_bytes() + size_bytes))
        else:
            space.delete(self._overdue_key)

    def _overdue_bytes(self) -> int:
        return integer(self._space.value(self._overdue_key, bytes) or b"0")

    def _slowest_position(self) -> int | None:
        """Return None if no holder has begun to read the partition. None holds against a producer's own retention."""
        holders = [key for key, keep_ms in self._holders.items() if keep_ms == b"%d" % self._keep_ms]
        positions = (self._space.value(key, Hash).get(self._field) for key in holders)
        return min((integer(position) for position in positions if position is not None), default=None)


def overdue_streams(space: Space, now_ms: int) -> Iterator[bool]:
    """Yield for each stream whether a holder has not handled an event that is past the retention."""
    start = _STREAMS
    while (key := next(keys_in_order(space, start, prefix_end(_STREAMS)), None)) is not None:
        prefix = key.partition(b"}")[0] + b"}:"
        start = max(prefix_end(prefix) or b"", key + b"\0")
        try:
            keep_ms = max(map(integer, space.value(prefix + b"holders", Hash).values()), default=0)
            partition_count = integer(space.value(prefix + b"layout", bytes).partition(b" ")[0]) if keep_ms else 0
            partitions = (Holds(space, prefix, number, keep_ms) for number in range(min(partition_count, 256)))
            yield any(holds.is_overdue(now_ms) for holds in partitions)
        except CommandError:  # clients can write anything to such keys
            yield False
