"""Log entries, configurations and checkpoints."""

from typing import Annotated, Final

import msgspec

from quorate.kernel import Codec, LogIndex, NodeId, Record

# Range accepted from the wire and from files: not negative, and small enough that increments never overflow.
Index = Annotated[LogIndex, msgspec.Meta(ge=0, le=2**62)]
Epoch = Annotated[int, msgspec.Meta(ge=0, le=2**62)]

EMPTY: Final = 0
"""Kind of an entry without content, such as the first one of a new leader."""
COMMAND: Final = 1
"""Kind of an entry that the state machine applies: a batch of commands, opaque to the protocol."""
CONFIGURATION: Final = 2
"""Kind of an entry that changes the members; its payload is an encoded `Configuration`."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A log entry. In the committed log, its index identifies it."""

    # The first index is 1.
    index: Index
    # Epoch in which the entry was first proposed, which stays if a later leader proposes it again. In the committed log
    # it never falls. Raft calls it the term.
    epoch: Epoch
    # EMPTY, COMMAND or CONFIGURATION.
    kind: Annotated[int, msgspec.Meta(ge=0, le=2)]
    payload: bytes


class AuthoredEntry(Entry, frozen=True):
    """An entry of a protocol with signatures, which knows the node that proposed it."""

    author: NodeId


class View(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The replicas that must all have an entry before it is committed (`protocols.views`)."""

    # The entry that begins the view.
    epoch: Epoch
    index: Index
    # The primary or head first; in a chain, the tail last.
    replicas: Annotated[tuple[NodeId, ...], msgspec.Meta(min_length=1)]
    # Nodes without data, also removed ones.
    witnesses: tuple[NodeId, ...]

    @property
    def position(self) -> tuple[int, int]:
        """Epoch and index; greater for a newer view."""
        return self.epoch, self.index


class Configuration(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A set of members; joint if `outgoing` is not empty. All tuples are sorted, without duplicates."""

    # Nodes with a vote.
    voters: tuple[NodeId, ...]
    # Nodes that receive the log but have no vote. During a change, a voter that becomes a learner is also in
    # `outgoing`.
    learners: tuple[NodeId, ...] = ()
    # The previous voters during a change: every decision then needs a majority of both sets.
    outgoing: tuple[NodeId, ...] = ()
    # None in protocols that commit by quorums.
    view: View | None = None

    @property
    def is_joint(self) -> bool:
        """Whether a change of members is in progress."""
        return bool(self.outgoing)

    @property
    def members(self) -> tuple[NodeId, ...]:
        """All nodes that receive the log, sorted."""
        return tuple(sorted({*self.voters, *self.learners, *self.outgoing}))

    def is_voter(self, node: NodeId) -> bool:
        """Return whether a node has a vote in the new or the previous set of voters."""
        return node in self.voters or node in self.outgoing

    @property
    def is_well_formed(self) -> bool:
        """Whether all tuples are sorted sets of positive ids, and no node is both voter and learner."""
        parts = (self.voters, self.learners, self.outgoing)
        are_sorted = all(list(part) == sorted(set(part)) for part in parts)
        are_ids = all(not part or part[0] > 0 for part in parts)
        return are_sorted and are_ids and not set(self.voters) & set(self.learners)


CONFIGURATIONS: Final[Codec[Configuration]] = Codec(Configuration)
"""Encodes the payload of CONFIGURATION entries."""


class SnapshotMarker(Record, frozen=True, array_like=True, gc=False, tag=True):
    """A checkpoint of the state machine covers all entries up to an index; a record of every ordered protocol."""

    index: Index
    epoch: Epoch
    # The configuration in force at `index`.
    configuration: Configuration
