"""Two ways to send changes: delta intervals with acknowledgements, and operations in causal order.

A join tolerates loss, repetition and reordering, so deltas can use any channel. Operations must be delivered once each,
after their causes; `CausalBroadcast` ensures this with version vectors. It also knows which operations are *causally
stable* (every member has delivered them, and every concurrent operation has been delivered here), so that data kept for
them can be removed.

Source: Almeida, Shoker, Baquero 2018, algorithm 2 (delta intervals); Birman, Schiper, Stephenson 1991 (causal
broadcast); Baquero, Almeida, Shoker 2014 (stability).
"""

from collections.abc import Iterable
from typing import Generic, NamedTuple, TypeVar

from quorate.clocks import Dot, VersionVector
from quorate.crdt.base import CRDT, Actor, Count
from quorate.kernel import BadContent, Envelope, errors

S = TypeVar("S", bound=CRDT)  # type: ignore[type-arg]  # any type of deltas


class Interval(NamedTuple, Generic[S]):
    """A delta for one peer, which acknowledges `next_sequence` after merging it."""

    content: S
    next_sequence: int
    is_full: bool


class DeltaBuffer(Generic[S]):
    """Stores the deltas of one replica until its peers have acknowledged them.

    Example:
        >>> from quorate.crdt import ORSet
        >>> here, there = ORSet(actor=1), ORSet(actor=2)
        >>> buffer = DeltaBuffer(here, peers=[2])
        >>> buffer.record(here.add("a"))
        >>> interval = buffer.interval_for(2)
        >>> there.merge(interval.content)
        >>> buffer.acknowledge(2, interval.next_sequence)
        >>> there.value, buffer.interval_for(2)
        (['a'], None)
    """

    def __init__(self, state: S, *, peers: Iterable[int], delta_count_max: int = 1000) -> None:
        self._state = state
        self._acknowledged = dict.fromkeys(sorted(peers), 0)
        self._deltas: dict[int, S] = {}
        self._next = 0
        self._max = delta_count_max

    @property
    def delta_count(self) -> int:
        """Number of stored deltas."""
        return len(self._deltas)

    def record(self, delta: S) -> None:
        """Store a delta for the peers: from a local change, or a received one that changed the state."""
        self._deltas[self._next] = delta
        self._next += 1
        if len(self._deltas) > self._max:
            del self._deltas[next(iter(self._deltas))]

    def interval_for(self, peer: int) -> Interval[S] | None:
        """Return all deltas that a peer has not acknowledged, merged into one, or the full state if some are missing.

        Return None if the peer has acknowledged everything.
        """
        since = self._acknowledged[peer]
        if since == self._next:
            return None
        if since not in self._deltas:
            return Interval(self._state.copy(), self._next, is_full=True)
        joined = self._deltas[since].copy()
        for sequence in range(since + 1, self._next):
            joined.merge(self._deltas[sequence])
        return Interval(joined, self._next, is_full=False)

    def acknowledge(self, peer: int, next_sequence: int) -> None:
        """Record that a peer has merged all deltas before a sequence number, and drop those that all peers have."""
        if peer in self._acknowledged and self._acknowledged[peer] < next_sequence <= self._next:
            self._acknowledged[peer] = next_sequence
            everywhere = min(self._acknowledged.values())
            self._deltas = {s: delta for s, delta in self._deltas.items() if s >= everywhere}


class Operation(NamedTuple):
    """One change in transit: its dot, the sender's delivered events before it, and the encoded delta."""

    dot: Dot
    depends: VersionVector
    payload: bytes

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: [[actor, counter], [[actor, count]...], payload]."""
        return _ENVELOPE.encode((self.dot, self.depends.items(), self.payload))

    @classmethod
    def from_bytes(cls, data: bytes) -> "Operation":
        """Return the operation in an envelope; raise `Undecodable` for other bytes."""
        dot, depends, payload = _ENVELOPE.decode(data)
        vector = VersionVector.from_items(depends)
        if vector[dot[0]] != dot[1] - 1:
            raise BadContent("an operation must depend on the previous one of its actor")
        return cls(Dot(*dot), vector, payload)


_ENVELOPE: Envelope[tuple[tuple[int, int], list[tuple[int, int]], bytes]] = Envelope(
    "operation", 1, tuple[tuple[Actor, Count], list[tuple[Actor, Count]], bytes]
)


class CausalBroadcast:
    """One member of a broadcast that delivers each operation once, after its causes.

    Example:
        >>> here, there = CausalBroadcast(actor=1, members=[1, 2]), CausalBroadcast(actor=2, members=[1, 2])
        >>> first, second = here.send(b"a"), here.send(b"b")
        >>> there.receive(second)
        []
        >>> [operation.payload for operation in there.receive(first)]
        [b'a', b'b']
    """

    def __init__(self, *, actor: int, members: Iterable[int], waiting_count_max: int = 10_000) -> None:
        self.actor = actor
        # Operations that each member is known to have delivered, from its own operations or `acknowledge`.
        self._known = {member: VersionVector() for member in sorted(members)}
        if actor not in self._known:
            raise errors.UsageError(f"actor {actor} is not a member")
        self._waiting: dict[Dot, Operation] = {}
        self._max = waiting_count_max

    @property
    def delivered(self) -> VersionVector:
        """Operations delivered here. Send it to all members regularly (see `acknowledge`) to advance stability."""
        return self._known[self.actor]

    @property
    def waiting_count(self) -> int:
        """Number of operations that wait for their causes."""
        return len(self._waiting)

    def send(self, payload: bytes) -> Operation:
        """Return an operation to send to all other members, after applying the change locally."""
        depends = self.delivered
        dot = depends.next_dot(self.actor)
        self._known[self.actor] = depends.with_dot(dot)
        return Operation(dot, depends, payload)

    def receive(self, operation: Operation) -> list[Operation]:
        """Return the operations that can now be delivered, in order; none for duplicates and unknown senders.

        Raises:
            Overloaded: too many operations are waiting; this one was dropped and must be sent again.
        """
        if operation.dot in self.delivered or operation.dot.actor not in self._known:
            return []
        # Always accept an operation that is deliverable at once: others may be waiting for it.
        must_wait = not self.delivered.descends(operation.depends) and operation.dot not in self._waiting
        if must_wait and len(self._waiting) >= self._max:
            raise errors.Overloaded(f"{self._max} operations are waiting for their causes")
        self._waiting[operation.dot] = operation
        ready: list[Operation] = []
        while True:
            found = [o for o in self._waiting.values() if self.delivered.descends(o.depends)]
            if not found:
                return ready
            for each in found:
                del self._waiting[each.dot]
                self._known[self.actor] = self.delivered.with_dot(each.dot)
                self.acknowledge(each.dot.actor, each.depends.with_dot(each.dot))
                ready.append(each)

    def acknowledge(self, member: int, delivered: VersionVector) -> None:
        """Record the operations that a member has delivered; unknown members are ignored."""
        if member in self._known and member != self.actor:
            self._known[member] = self._known[member].merge(delivered)

    def stable(self) -> VersionVector:
        """Return the operations that every member has delivered, with which no future operation can be concurrent.

        This requires that each sender's messages arrive in order: operations before a later acknowledgement. `receive`
        ensures it for operations; call `acknowledge` only after the operations sent before it.
        """
        lowest = self.delivered
        for known in self._known.values():
            lowest = lowest.meet(known)
        return lowest
