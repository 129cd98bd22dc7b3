"""Matrix clock: the events known here, and the events that each other member is known to have.

There is one vector per member. The minimum over all rows contains the events that every member is known to have. These
are *causally stable*: older log entries and tombstones can be dropped.

Source: Wuu & Bernstein 1984 (time tables); Sarin & Lynch 1987.
"""

from collections.abc import Iterable, Mapping

from quorate.clocks.vectors import ACTOR_MAX, BadActor, VersionVector, checked_actor
from quorate.kernel import BadContent, Envelope

Matrix = Mapping[int, VersionVector]


class MatrixClock:
    """One member's matrix.

    Example:
        >>> here, there = MatrixClock(actor=1, members=[1, 2]), MatrixClock(actor=2, members=[1, 2])
        >>> there.receive(here.tick(), sender=1)
        >>> there.stable()
        VersionVector({1: 1})
        >>> here.stable()
        VersionVector({})
    """

    def __init__(self, *, actor: int, members: Iterable[int]) -> None:
        rows = {checked_actor(member): VersionVector() for member in sorted(members)}
        if actor not in rows:
            raise BadActor(f"actor {actor} is not one of the members {list(rows)}")
        self.actor = actor
        self._rows = rows

    def __eq__(self, other: object) -> bool:
        return isinstance(other, MatrixClock) and (self.actor, self._rows) == (other.actor, other._rows)

    __hash__ = None  # type: ignore[assignment]  # a clock changes

    @property
    def members(self) -> tuple[int, ...]:
        """The members, ascending."""
        return tuple(self._rows)

    @property
    def known(self) -> VersionVector:
        """All events known here."""
        return self._rows[self.actor]

    def row(self, member: int) -> VersionVector:
        """Return the events that a member is known to have; raise `BadActor` if it is not a member."""
        if member not in self._rows:
            raise BadActor(f"actor {member} is not one of the members {list(self._rows)}")
        return self._rows[member]

    def tick(self) -> Matrix:
        """Count a local event or an outgoing message; return the matrix to send with the message."""
        self._rows[self.actor] = self.known.increment(self.actor)
        return dict(self._rows)

    def receive(self, matrix: Matrix, *, sender: int) -> None:
        """Merge a message's matrix, and count the receipt.

        Raises:
            BadActor: the sender or a row is not a member; nothing changed.
        """
        unknown = [member for member in sorted([sender, *matrix]) if member not in self._rows]
        if unknown:
            raise BadActor(f"actors {unknown} are not members")
        for member, row in matrix.items():
            self._rows[member] = self._rows[member].merge(row)
        self._rows[self.actor] = self.known.merge(matrix.get(sender, VersionVector())).increment(self.actor)

    def stable(self) -> VersionVector:
        """Return the events that every member is known to have."""
        met = self.known
        for row in self._rows.values():
            met = met.meet(row)
        return met

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: the actor and [member, row] pairs, members ascending."""
        return _ENVELOPE.encode((self.actor, [(member, row.items()) for member, row in self._rows.items()]))

    @classmethod
    def from_bytes(cls, data: bytes) -> "MatrixClock":
        """Return the clock in an envelope; raise `Undecodable` for other bytes."""
        actor, rows = _ENVELOPE.decode(data)
        members = [member for member, _ in rows]
        if members != sorted(set(members)) or actor not in members or not 0 <= members[0] <= members[-1] <= ACTOR_MAX:
            raise BadContent("the members of a matrix clock must be ascending and include its actor")
        clock = cls(actor=actor, members=members)
        clock._rows.update({member: VersionVector.from_items(items) for member, items in rows})
        return clock


_ENVELOPE: Envelope[tuple[int, list[tuple[int, list[tuple[int, int]]]]]] = Envelope(
    "matrix-clock", 1, tuple[int, list[tuple[int, list[tuple[int, int]]]]]
)
