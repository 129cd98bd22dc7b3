"""Compact observed-remove rows: the state of a set or hash.

Theory. Every change through a node, including a removal, is an *event*: the next number of its actor. A row is a key
with the event that added it. The vector lists the events that a cell has seen. If one side has seen the event of a row
but does not have the row, the row was removed there. Cells are merged as a whole and every change is an event, so a
cell that has seen an event includes everything that the event's coordinator had seen. The order of cells is therefore
that of their vectors, and most merges only compare two vectors. A client may remove a row that has not arrived at the
coordinator yet: such a removal is *deferred*, stored with the client's vector until those events have arrived.

The events of an actor that is new to a cell start at the wall time of its stamp, so that no event from before a purge
is reused; the same holds for strings with siblings.

Layout      length of the head (4, big endian)  head  body. Head: MessagePack [stamp, vector, row count, deferred
            count]. Body: MessagePack [rows, deferred]. Row: key, position of the actor in the vector, number of later
            events of that actor, and the value, if rows have values. All ascending, so that equal cells are equal
            bytes. Most operations only need the head.
Source      Bieniusa et al. 2012 (OR-Set without tombstones); Almeida, Shoker, Baquero 2018; Riak DT (deferrals).
Complexity  n rows: decode, encode, join O(n); join of ordered cells O(actors).
Deviations  `quorate.crdt.ORSet` is the same lattice and supports deltas. This one needs whole cells, but is half as
            large and several times as fast. A property test compares the two.
"""

from collections.abc import Iterable, Mapping
from typing import Annotated, Final, NamedTuple

import msgspec

from quorate.clocks import ACTOR_MAX, LOGICAL_COUNT, HybridStamp
from quorate.kernel import Codec, Malformed

Vector = dict[int, int]
"""Actor → number of its last known event; all earlier ones are known too."""

Event = tuple[int, int]
"""(actor, number)."""

_Number = Annotated[int, msgspec.Meta(ge=0, le=ACTOR_MAX)]
_Pairs = list[tuple[_Number, _Number]]
_Stamp = tuple[_Number, Annotated[int, msgspec.Meta(ge=0, lt=LOGICAL_COUNT)], _Number]
_Deferred = list[tuple[bytes, _Pairs]]

_HEAD: Final[Codec[tuple[_Stamp, _Pairs, _Number, _Number]]] = Codec(tuple[_Stamp, _Pairs, _Number, _Number])
_PLAIN: Final[Codec[tuple[list[tuple[bytes, _Number, _Number]], _Deferred]]] = Codec(
    tuple[list[tuple[bytes, _Number, _Number]], _Deferred]
)
_WITH_VALUES: Final[Codec[tuple[list[tuple[bytes, _Number, _Number, bytes]], _Deferred]]] = Codec(
    tuple[list[tuple[bytes, _Number, _Number, bytes]], _Deferred]
)
_LENGTH_BYTES: Final = 4


class Head(NamedTuple):
    """The events that a cell has seen, and its row counts."""

    stamp: HybridStamp
    vector: Vector
    row_count: int
    deferred_count: int


def head_bytes(data: bytes | memoryview) -> memoryview:
    """Return the head of an encoded cell, including its length; raise `Malformed` if it is truncated."""
    view = memoryview(data)
    length = int.from_bytes(view[:_LENGTH_BYTES], "big")
    if len(view) < _LENGTH_BYTES + length:
        raise Malformed("a cell is truncated")
    return view[: _LENGTH_BYTES + length]


def head_of(data: bytes | memoryview) -> Head:
    """Decode the head of a cell, from the cell or the head alone; raise `Malformed` if it is not valid.

    Complexity: O(actors).
    """
    stamp, pairs, row_count, deferred_count = _HEAD.decode(head_bytes(data)[_LENGTH_BYTES:])
    return Head(HybridStamp(*stamp), vector_from(pairs), row_count, deferred_count)


def descends(mine: Mapping[int, int], theirs: Mapping[int, int]) -> bool:
    """Return whether `mine` includes all events of `theirs`."""
    return all(mine.get(actor, 0) >= count for actor, count in theirs.items())


def united(mine: Mapping[int, int], theirs: Mapping[int, int]) -> Vector:
    """Return the union of two vectors."""
    return {actor: max(mine.get(actor, 0), theirs.get(actor, 0)) for actor in (*mine, *theirs)}


def vector_from(pairs: Iterable[tuple[int, int]]) -> Vector:
    """Return the vector of encoded pairs; raise `Malformed` unless actors ascend and counts are positive."""
    vector = dict(pairs)
    if list(vector) != sorted(vector) or 0 in vector.values():
        raise Malformed("a vector must have ascending actors with positive counts")
    return vector


class Observed:
    """The rows of one cell.

    Invariants: every row's event is in the vector; a deferred removal names events that are not in it.
    """

    __slots__ = ("deferred", "rows", "stamp", "vector")

    def __init__(self) -> None:
        # The largest stamp of a change.
        self.stamp = HybridStamp(0, 0, 0)
        self.vector: Vector = {}
        # Key → event → value; no key without events.
        self.rows: dict[bytes, dict[Event, bytes]] = {}
        # Key → events whose rows are removed on arrival.
        self.deferred: dict[bytes, Vector] = {}

    # -- changes --------

    def event(self, actor: int, stamp: HybridStamp) -> Event:
        """Add the next event of an actor, with its stamp."""
        number = self.vector.get(actor, max(1, stamp.wall_ns)) + 1
        self.vector[actor] = number
        self.stamp = max(self.stamp, stamp)
        self._settle()  # after a purge, the new number also covers the events that a deferred removal waits for
        return actor, number

    def put(self, key: bytes, event: Event, value: bytes) -> None:
        """Set a row; replaces all events of its key in this cell."""
        self.rows[key] = {event: value}

    def remove(self, key: bytes, seen: Mapping[int, int] | None) -> None:
        """Remove a row: its events in this cell or, if `seen` is given, those in `seen`, now or on arrival."""
        if seen is None:
            self.rows.pop(key, None)
            return
        self.deferred[key] = united(self.deferred.get(key, {}), seen)
        self._settle()

    def clear(self, seen: Mapping[int, int] | None) -> None:
        """Remove all rows in this cell or, if `seen` is given, those with events in `seen`."""
        if seen is None:
            self.rows.clear()
            return
        for key in list(self.rows):
            self._drop(key, seen)
        # All rows of these events are removed, so the events count as seen.
        self.vector = united(self.vector, seen)
        self._settle()

    def _drop(self, key: bytes, seen: Mapping[int, int]) -> None:
        events = self.rows.get(key)
        if events is None:
            return
        kept = {event: value for event, value in events.items() if event[1] > seen.get(event[0], 0)}
        if kept:
            self.rows[key] = kept
        else:
            del self.rows[key]

    def _settle(self) -> None:
        """Apply deferred removals, and forget the events that have arrived, so that equal cells have equal bytes."""
        for key, seen in list(self.deferred.items()):
            self._drop(key, seen)
            left = {actor: count for actor, count in seen.items() if count > self.vector.get(actor, 0)}
            if left:
                self.deferred[key] = left
            else:
                del self.deferred[key]

    # -- join --------

    def join(self, other: "Observed") -> "Observed":
        """Return the join of two cells; neither is modified."""
        if not self.deferred and not other.deferred:
            if descends(self.vector, other.vector):
                return self
            if descends(other.vector, self.vector):
                return other
        made = Observed()
        made.stamp = max(self.stamp, other.stamp)
        made.vector = united(self.vector, other.vector)
        for key in dict.fromkeys((*self.rows, *other.rows)):
            mine, theirs = self.rows.get(key, {}), other.rows.get(key, {})
            if mine == theirs:
                made.rows[key] = mine
                continue
            kept = {
                e: max(value, theirs.get(e, value)) for e, value in mine.items() if e in theirs or _is_new(e, other)
            }
            kept.update({e: value for e, value in theirs.items() if e not in mine and _is_new(e, self)})
            if kept:
                made.rows[key] = kept
        for key in dict.fromkeys((*self.deferred, *other.deferred)):
            made.deferred[key] = united(self.deferred.get(key, {}), other.deferred.get(key, {}))
        made._settle()
        return made

    # -- encoding --------

    def to_bytes(self, *, has_values: bool) -> bytes:
        """Return the canonical encoding. `has_values`: whether rows have values."""
        vector = self.vector
        places = {actor: place for place, actor in enumerate(sorted(vector))}
        rows = [
            (key, places[actor], vector[actor] - number, value)
            for key, events in self.rows.items()
            for (actor, number), value in events.items()
        ]
        rows.sort()
        deferred = [(key, sorted(seen.items())) for key, seen in sorted(self.deferred.items())]
        head = _HEAD.encode((self.stamp, sorted(vector.items()), len(rows), len(deferred)))
        body = (
            _WITH_VALUES.encode((rows, deferred))
            if has_values
            else _PLAIN.encode(([row[:3] for row in rows], deferred))
        )
        return len(head).to_bytes(_LENGTH_BYTES, "big") + head + body

    @classmethod
    def from_bytes(cls, data: bytes | memoryview, *, has_values: bool) -> "Observed":
        """Decode a cell; raise `Malformed` if it is not valid."""
        made = cls()
        made.stamp, made.vector, row_count, deferred_count = head_of(data)
        body = memoryview(data)[len(head_bytes(data)) :]
        held, pairs = made.rows, list(made.vector.items())
        if has_values:
            valued, deferred = _WITH_VALUES.decode(body)
            for key, place, age, value in valued:
                held.setdefault(key, {})[_event(pairs, place, age)] = value
            seen_count = len(valued)
        else:
            plain, deferred = _PLAIN.decode(body)
            for key, place, age in plain:
                held.setdefault(key, {})[_event(pairs, place, age)] = b""
            seen_count = len(plain)
        if not seen_count == row_count == sum(map(len, held.values())):
            raise Malformed("rows are duplicated, or do not match the count in the head")
        made.deferred = {key: vector_from(seen) for key, seen in deferred}
        if not len(deferred) == deferred_count == len(made.deferred) or not all(made.deferred.values()):
            raise Malformed("deferred removals are duplicated or empty, or do not match the count in the head")
        made._settle()
        return made


def _event(pairs: list[Event], place: int, age: int) -> Event:
    if place >= len(pairs) or age >= pairs[place][1]:
        raise Malformed("a row has an event that is not in the vector")
    actor, count = pairs[place]
    return actor, count - age


def _is_new(event: Event, to: Observed) -> bool:
    return event[1] > to.vector.get(event[0], 0)
