"""Dotted version vectors, and sets of them, which keep the number of siblings bounded.

A server that stamps a write with its whole vector claims that the write replaces everything the server has seen,
although the client had read less. If it stamps the client's vector plus one instead, two concurrent writes through the
same server look ordered. Storing the write's own event (its dot) next to the client's context states exactly which
versions the write replaces.

A set of such versions compresses well: per server, the number of its events, and the values of its latest events that
have not been replaced, newest first.

Source: Preguiça et al. 2010 (dotted version vectors); Almeida et al. 2014, "Scalable and accurate causality tracking
for eventually consistent stores" (the set form; update, sync and less as in its section 5).
"""

from collections.abc import Mapping
from typing import NamedTuple

from quorate.clocks.order import Order
from quorate.clocks.vectors import ACTOR_MAX, Dot, VersionVector, checked_actor
from quorate.kernel import BadContent, Envelope


class DottedVersion(NamedTuple):
    """One version of a value: its own event, and the events that its writer had seen.

    Example:
        >>> first = DottedVersion(Dot(1, 1), VersionVector())
        >>> DottedVersion(Dot(1, 2), VersionVector()).compare(first)
        <Order.CONCURRENT: 'concurrent'>
        >>> DottedVersion(Dot(1, 2), VersionVector({1: 1})).compare(first)
        <Order.AFTER: 'after'>
    """

    dot: Dot
    past: VersionVector

    def compare(self, other: "DottedVersion") -> Order:
        """Return the causal order of two versions. Complexity: O(1), one lookup of a dot."""
        if self.dot == other.dot:
            return Order.EQUAL
        if self.dot in other.past:
            return Order.BEFORE
        return Order.AFTER if other.dot in self.past else Order.CONCURRENT

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: dot and past."""
        return _VERSION.encode((self.dot, self.past.items()))

    @classmethod
    def from_bytes(cls, data: bytes) -> "DottedVersion":
        """Return the version in an envelope; raise `Undecodable` for other bytes."""
        dot, items = _VERSION.decode(data)
        if not 0 <= dot.actor <= ACTOR_MAX or not 1 <= dot.counter <= ACTOR_MAX:
            raise BadContent("a dotted version needs an actor of 0 or more and a counter of 1 or more")
        return cls(dot, VersionVector.from_items(items))


_VERSION: Envelope[tuple[Dot, list[tuple[int, int]]]] = Envelope("dotted-version", 1, tuple[Dot, list[tuple[int, int]]])


class _Entry(NamedTuple):
    # Number of events of this server.
    counter: int
    # Values of its latest events that have not been replaced, newest first; the first belongs to event `counter`.
    values: tuple[bytes, ...]

    @property
    def replaced_count(self) -> int:
        """How many of the server's events, always the oldest, have had their values replaced."""
        return self.counter - len(self.values)


class DottedVersionSet:
    """The siblings of one key on one server. A value: operations return new sets.

    A client reads values and context, and sends the context back with its next write.

    Example:
        >>> at_server = DottedVersionSet().put(b"milk", actor=1, context=VersionVector())
        >>> seen = at_server.context()
        >>> at_server = at_server.put(b"eggs", actor=1, context=VersionVector())
        >>> at_server.values()
        [b'eggs', b'milk']
        >>> at_server.put(b"both", actor=1, context=at_server.context()).values()
        [b'both']
        >>> at_server.put(b"bread", actor=1, context=seen).values()
        [b'bread', b'eggs']
    """

    __slots__ = ("_entries",)

    def __init__(self, entries: Mapping[int, tuple[int, tuple[bytes, ...]]] | None = None) -> None:
        self._entries: dict[int, _Entry] = {}
        for actor, (counter, values) in sorted((entries or {}).items()):
            if not 1 <= counter <= ACTOR_MAX or not len(values) <= counter:
                raise BadContent(f"server {actor} has {len(values)} values for {counter} events")
            self._entries[checked_actor(actor)] = _Entry(counter, tuple(values))

    @classmethod
    def _of(cls, entries: dict[int, _Entry]) -> "DottedVersionSet":
        made = object.__new__(cls)
        made._entries = entries
        return made

    def __eq__(self, other: object) -> bool:
        return isinstance(other, DottedVersionSet) and self._entries == other._entries

    def __hash__(self) -> int:
        return hash(tuple(sorted(self._entries.items())))

    def __repr__(self) -> str:
        return f"DottedVersionSet({ {a: tuple(e) for a, e in sorted(self._entries.items())} })"

    def __len__(self) -> int:
        """Return the number of siblings."""
        return sum(len(entry.values) for entry in self._entries.values())

    def values(self) -> list[bytes]:
        """Return the siblings: servers ascending, newest value of each server first."""
        return [value for _, entry in sorted(self._entries.items()) for value in entry.values]

    def context(self) -> VersionVector:
        """Return all events seen; a client sends this context back with its next write."""
        return VersionVector({actor: entry.counter for actor, entry in self._entries.items()})

    def put(self, value: bytes, *, actor: int, context: VersionVector) -> "DottedVersionSet":
        """Return the set after a write through a server: the write replaces only the values in its context.

        Args:
            value: the new value.
            actor: the server that handles the write; this set must be its latest.
            context: the context that the writer last read.
        """
        kept = self.discard(context)
        counter, values = kept._entries.get(checked_actor(actor), _Entry(0, ()))
        return DottedVersionSet._of({**kept._entries, actor: _Entry(counter + 1, (value, *values))})

    def discard(self, context: VersionVector) -> "DottedVersionSet":
        """Return the set without the values that a context covers; with the complete context this deletes the key."""
        return self.sync(DottedVersionSet._of({actor: _Entry(n, ()) for actor, n in context.items()}))

    def sync(self, other: "DottedVersionSet") -> "DottedVersionSet":
        """Merge two servers' sets: a value remains unless one side has seen and replaced it."""
        merged = dict(self._entries)
        for actor, theirs in other._entries.items():
            mine = merged.get(actor)
            merged[actor] = theirs if mine is None else _newest(mine, theirs)
        return DottedVersionSet._of(merged)

    def compare(self, other: "DottedVersionSet") -> Order:
        """Return the causal order of the events that two sets have seen."""
        return self.context().compare(other.context())

    def items(self) -> list[tuple[int, int, tuple[bytes, ...]]]:
        """Return (server, event count, remaining values, newest first) rows, servers ascending."""
        return [(actor, entry.counter, entry.values) for actor, entry in sorted(self._entries.items())]

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array of [server, count, values], servers ascending."""
        return _SET.encode(self.items())

    @classmethod
    def from_bytes(cls, data: bytes) -> "DottedVersionSet":
        """Return the set in an envelope; raise `Undecodable` for other bytes."""
        return cls.from_items(_SET.decode(data))

    @classmethod
    def from_items(cls, rows: list[tuple[int, int, tuple[bytes, ...]]]) -> "DottedVersionSet":
        """Return the set from rows as returned by `items`; raise `BadContent` if they are invalid."""
        actors = [actor for actor, _, _ in rows]
        if actors != sorted(set(actors)) or any(not 0 <= actor <= ACTOR_MAX for actor in actors):
            raise BadContent("the servers of a dotted version set must be ascending")
        return cls({actor: (counter, values) for actor, counter, values in rows})


_SET: Envelope[list[tuple[int, int, tuple[bytes, ...]]]] = Envelope(
    "dotted-version-set", 1, list[tuple[int, int, tuple[bytes, ...]]]
)


def _newest(left: _Entry, right: _Entry) -> _Entry:
    """Merge two entries of one server: the higher count, and the values that neither side has replaced."""
    longer, shorter = (left, right) if left.counter >= right.counter else (right, left)
    # Values are newest first, so values that the shorter side has replaced are at the end.
    alive_count = max(0, longer.counter - max(longer.replaced_count, shorter.replaced_count))
    return _Entry(longer.counter, longer.values[:alive_count])
