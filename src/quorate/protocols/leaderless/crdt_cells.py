"""Counters, sets and hashes: kinds of cells that keep all concurrent changes.

Theory. A counter stores, per actor, the number of its changes and their sum. Only the actor itself updates this entry,
so the one with more changes wins. A *floor* per actor stores how much of it was deleted: the sums that the deleter had
observed. A delete therefore removes exactly what it observed, and a concurrent increment counts from zero. (A counter
with one dot per actor, as in Riak's maps and `quorate.crdt.EmbeddedCounter`, cannot do this: an actor's earlier counts
survive together with its concurrent increment.) A set stores rows (`observed`); if a member is added and removed
concurrently, add wins. A hash stores a register per field: it keeps all concurrent values and shows the one with the
latest stamp; the next write through a node that has them replaces them.

Delete is an observed-remove for all three: it removes what its coordinator has seen, and concurrent changes survive. An
empty cell is a tombstone and is purged like one. This is safe because a purge waits until no replica and no hint can
deliver older events. Without the vector, an old row that arrives later would look new. Event numbers start at the wall
time, so that none is reused after a purge.

Merging needs whole cells, not deltas: a vector stands for every effect of its events, including removals.

Source      Shapiro et al. 2011 (PN-Counter, OR-Set); Riak DT (reset-remove, embedded counters, deferred removals).
Complexity  O(rows) per change: cells are decoded and encoded as a whole.

- A client that forges tokens can hide later changes of a key. Tokens from the future get `BADTOKEN`.
- The token from deleting an absent key covers no additions to a set.
"""

import struct
from typing import Annotated, Final, NamedTuple

import msgspec

from quorate.clocks import ACTOR_MAX, LOGICAL_COUNT, HybridStamp
from quorate.kernel import Codec, Malformed
from quorate.protocols.leaderless.changes import (
    Add,
    AnyChange,
    Count,
    Delete,
    Remove,
    RemoveFields,
    SetFields,
)
from quorate.protocols.leaderless.observed import (
    Head,
    Observed,
    Vector,
    descends,
    head_bytes,
    head_of,
    vector_from,
)
from quorate.protocols.leaderless.rules import COUNTER, HASH, SET, ChangeRefused, Seen

_Number = Annotated[int, msgspec.Meta(ge=0, le=ACTOR_MAX)]
_Signed = Annotated[int, msgspec.Meta(ge=-ACTOR_MAX, le=ACTOR_MAX)]
_Stamp = tuple[_Number, Annotated[int, msgspec.Meta(ge=0, lt=LOGICAL_COUNT)], _Number]
_TOKEN: Final[Codec[tuple[_Stamp, list[tuple[_Number, _Number]]]]] = Codec(tuple[_Stamp, list[tuple[_Number, _Number]]])

_NS_PER_MS: Final = 1_000_000
# A context with an event further ahead of the clock than this (18 minutes) is refused.
_AHEAD_MAX: Final = 1 << 40
# Prefix of a field's value: wall time and logical count of its stamp. The actor is that of the event.
_FIELD: Final = struct.Struct(">QH")


class _Tally(NamedTuple):
    """The changes of one actor, and the part of them that was deleted."""

    # Number of changes by the actor, and their sum.
    event: int
    total: int
    # Number and sum of the changes that a delete had seen.
    floor_event: int
    floor_total: int

    def join(self, other: "_Tally") -> "_Tally":
        event, total = max((self.event, self.total), (other.event, other.total))
        floor_event, floor_total = max((self.floor_event, self.floor_total), (other.floor_event, other.floor_total))
        return _Tally(event, total, floor_event, floor_total)


_CounterRow = tuple[_Number, _Number, _Signed, _Number, _Signed]
_COUNTER: Final[Codec[tuple[_Stamp, list[_CounterRow]]]] = Codec(tuple[_Stamp, list[_CounterRow]])


class Counter:
    """The kind of counters.

    Layout: kind, MessagePack [stamp, [[actor, event, total, events above the floor, floor's total]…]], ascending.
    """

    code = COUNTER
    word = "counter"

    def change(self, part: bytes, change: AnyChange, *, actor: int, stamp: HybridStamp, context: bytes) -> bytes:
        """Return the part after adding an amount, or after deleting everything in this copy.

        Raises:
            ChangeRefused: ERR: the value or the actor's own sum would exceed 64 bits.
        """
        del context  # a delete removes what its coordinator has seen, and a count does not depend on reads
        assert isinstance(change, Count | Delete), "other changes are of other kinds"
        before, rows = self._rows(part) if part else (stamp, {})
        first = max(1, stamp.wall_ns)
        own = rows.get(actor, _Tally(first, 0, first, 0))
        if isinstance(change, Count):
            total = own.total + change.amount
            if abs(total) > ACTOR_MAX or not -ACTOR_MAX - 1 <= _sum(rows) + change.amount <= ACTOR_MAX:
                raise ChangeRefused("ERR", "increment or decrement would overflow")
            rows[actor] = own._replace(event=own.event + 1, total=total)
        else:
            rows[actor] = own._replace(event=own.event + 1)
            rows = {at: _Tally(row.event, row.total, row.event, row.total) for at, row in rows.items()}
        return self._part(max(before, stamp), rows)

    def check(self, part: bytes) -> bytes:
        """Return the part, or raise `Malformed`."""
        return self._part(*self._rows(part))

    def merge(self, mine: bytes, theirs: bytes) -> bytes:
        """Return the join: the latest entry and the highest floor of each actor."""
        stamp, rows = self._rows(mine)
        other_stamp, others = self._rows(theirs)
        for actor, row in others.items():
            known = rows.get(actor)
            rows[actor] = row if known is None else known.join(row)
        return self._part(max(stamp, other_stamp), rows)

    def seen(self, part: bytes) -> Seen:
        """Return the sum, in decimal."""
        rows = self._rows(part)[1]
        return Seen((b"%d" % _sum(rows),), (), self.word) if _is_counted(rows) else Seen()

    def sibling_count(self, part: bytes) -> int:
        """Return 1, or 0 for a tombstone."""
        return int(_is_counted(self._rows(part)[1]))

    def token(self, part: bytes) -> bytes:
        """Return a token of the changes included, by actor."""
        stamp, rows = self._rows(part)
        return bytes((self.code,)) + _TOKEN.encode((stamp, [(actor, rows[actor].event) for actor in sorted(rows)]))

    def includes(self, part: bytes, token: bytes) -> bool:
        """Return whether the part includes all changes of a token."""
        decoded = self._decoded(token)
        rows = self._rows(part)[1]
        return decoded is not None and descends({actor: row.event for actor, row in rows.items()}, decoded[1])

    def stamp(self, token: bytes) -> HybridStamp | None:
        """Return the latest stamp in a token."""
        decoded = self._decoded(token)
        return None if decoded is None else decoded[0]

    def deleted_at_ms(self, part: bytes) -> int | None:
        """Return the time of the last change if there was no count after the last delete."""
        stamp, rows = self._rows(part)
        return None if _is_counted(rows) else stamp.wall_ns // _NS_PER_MS

    def _decoded(self, token: bytes) -> tuple[HybridStamp, Vector] | None:
        if not token or token[0] != self.code:
            return None
        try:
            stamp, pairs = _TOKEN.decode(memoryview(token)[1:])
            return HybridStamp(*stamp), vector_from(pairs)
        except Malformed:
            return None

    def _rows(self, part: bytes) -> tuple[HybridStamp, dict[int, _Tally]]:
        stamp, items = _COUNTER.decode(memoryview(part)[1:])
        rows: dict[int, _Tally] = {}
        for actor, event, total, above, floor_total in items:
            if not 0 <= above <= event:
                raise Malformed("a counter has more deleted than counted changes")
            rows[actor] = _Tally(event, total, event - above, floor_total)
        if len(rows) != len(items) or not rows:
            raise Malformed("a counter must have exactly one row per actor")
        return HybridStamp(*stamp), rows

    def _part(self, stamp: HybridStamp, rows: dict[int, _Tally]) -> bytes:
        items = [
            (actor, row.event, row.total, row.event - row.floor_event, row.floor_total)
            for actor, row in sorted(rows.items())
        ]
        return bytes((self.code,)) + _COUNTER.encode((stamp, items))


def _sum(rows: dict[int, _Tally]) -> int:
    return sum(row.total - row.floor_total for row in rows.values())


def _is_counted(rows: dict[int, _Tally]) -> bool:
    # A delete is an event too, and raises the floor to itself.
    return any(row.event > row.floor_event for row in rows.values())


class _Rows:
    """Common code of sets and hashes. A token is the kind and the head of the cell."""

    code: int
    word: str
    # Whether rows have a value.
    has_values: bool

    def change(self, part: bytes, change: AnyChange, *, actor: int, stamp: HybridStamp, context: bytes) -> bytes:
        """Return the part after a change.

        Without a context, a removal applies to this node's copy. With one, it applies to exactly what the client has
        read, including changes that have not arrived here yet.

        Raises:
            ChangeRefused: BADTOKEN: the context is not a token of this keyspace.
        """
        held = self._held(part) if part else Observed()
        seen = self._seen_by(context, held, actor, stamp)
        event = held.event(actor, stamp)
        match change:
            case Add(members):
                for member in members:
                    held.put(member, event, b"")
            case SetFields(fields):
                for field, value in fields:
                    held.put(field, event, _FIELD.pack(stamp.wall_ns, stamp.logical) + value)
            case Remove(names) | RemoveFields(names):
                for name in names:
                    held.remove(name, seen)
            case Delete():
                held.clear(seen)
            case _:
                raise AssertionError("other changes are of other kinds")
        return self._part(held)

    def check(self, part: bytes) -> bytes:
        """Return the part, or raise `Malformed`."""
        return self._part(self._held(part))

    def merge(self, mine: bytes, theirs: bytes) -> bytes:
        """Return the join: a row survives unless one side has seen and removed it.

        Complexity: O(actors) if `theirs` is older, otherwise O(rows).
        """
        own, other = head_of(_without_kind(mine)), head_of(_without_kind(theirs))
        is_plain = not own.deferred_count and not other.deferred_count
        if is_plain and descends(own.vector, other.vector):
            # `mine` includes everything in `theirs`, so its rows need not be decoded.
            return mine
        others = self._held(theirs)
        if is_plain and descends(other.vector, own.vector):
            return self._part(others)
        return self._part(self._held(mine).join(others))

    def sibling_count(self, part: bytes) -> int:
        """Return 1, or 0 for a tombstone."""
        return int(head_of(_without_kind(part)).row_count > 0)

    def token(self, part: bytes) -> bytes:
        """Return a token of the changes included."""
        return bytes((self.code,)) + head_bytes(_without_kind(part))

    def includes(self, part: bytes, token: bytes) -> bool:
        """Return whether the part includes all changes of a token."""
        decoded = self._decoded(token)
        return decoded is not None and descends(head_of(_without_kind(part)).vector, decoded.vector)

    def stamp(self, token: bytes) -> HybridStamp | None:
        """Return the latest stamp in a token."""
        decoded = self._decoded(token)
        return None if decoded is None else decoded.stamp

    def deleted_at_ms(self, part: bytes) -> int | None:
        """Return the time of the last change if the part is empty."""
        head = head_of(_without_kind(part))
        return None if head.row_count else head.stamp.wall_ns // _NS_PER_MS

    def _seen_by(self, context: bytes, held: Observed, actor: int, stamp: HybridStamp) -> Vector | None:
        if not context:
            return None
        decoded = self._decoded(context)
        if decoded is None or any(count > stamp.wall_ns + _AHEAD_MAX for count in decoded.vector.values()):
            raise ChangeRefused("BADTOKEN", "the context is not a token of this keyspace")
        # Only this actor creates its events: a context with later ones is forged.
        own = held.vector.get(actor, 0)
        seen = {at: min(count, own) if at == actor else count for at, count in decoded.vector.items()}
        return {at: count for at, count in seen.items() if count}

    def _decoded(self, token: bytes) -> Head | None:
        if not token or token[0] != self.code:
            return None
        try:
            head = _without_kind(token)
            return head_of(head) if len(head_bytes(head)) == len(head) else None
        except Malformed:
            return None

    def _held(self, part: bytes) -> Observed:
        return Observed.from_bytes(_without_kind(part), has_values=self.has_values)

    def _part(self, held: Observed) -> bytes:
        return bytes((self.code,)) + held.to_bytes(has_values=self.has_values)


def _without_kind(part: bytes) -> memoryview:
    return memoryview(part)[1:]


class Set(_Rows):
    """The kind of sets: add wins."""

    code = SET
    word = "set"
    has_values = False

    def seen(self, part: bytes) -> Seen:
        """Return the members, ascending."""
        members = tuple(sorted(self._held(part).rows))
        return Seen(members, (), self.word) if members else Seen()


class Hash(_Rows):
    """The kind of hashes: a field set and removed concurrently stays; the latest of concurrent values is shown."""

    code = HASH
    word = "hash"
    has_values = True

    def seen(self, part: bytes) -> Seen:
        """Return field, value, field, value …, fields ascending."""
        shown: list[bytes] = []
        for field, events in sorted(self._held(part).rows.items()):
            # By stamp, then actor, as for `lww` strings.
            _, _, value = max((value[: _FIELD.size], actor, value) for (actor, _), value in events.items())
            shown += (field, value[_FIELD.size :])
        return Seen(tuple(shown), (), self.word) if shown else Seen()

    def _held(self, part: bytes) -> Observed:
        held = super()._held(part)
        if any(len(value) < _FIELD.size for events in held.rows.values() for value in events.values()):
            raise Malformed("a field has no stamp")
        return held
