"""The machine that every ordered replication protocol provides."""

from abc import abstractmethod
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, ClassVar, Self

from quorate.kernel import Codec, LogIndex, Machine, NodeId, Record
from quorate.protocols.ordering.entries import Configuration, Entry, SnapshotMarker
from quorate.protocols.ordering.settings import Options, Promises, Settings


class Replicator(Machine):
    """A node of a protocol that puts commands into one order; see the package for the contract."""

    MESSAGES: ClassVar[Codec[Any]]
    RECORDS: ClassVar[Codec[Any]]
    # The protocol's own options, with their defaults.
    OPTIONS: ClassVar[Options] = {}
    # The usual size of a cluster, and a larger one.
    NODE_COUNTS: ClassVar[tuple[int, int]] = (3, 5)
    # Records that promise something about epochs, not entries. Simulations aim other faults at them.
    VOTES: ClassVar[tuple[type[Record], ...]] = ()
    # Whether the host must compute `Read.is_clean`.
    USES_CLEAN_READS: ClassVar[bool] = False
    # Whether it accepts `Reconfigure`.
    CHANGES_MEMBERS: ClassVar[bool] = False
    # Whether a node that stops first passes its leadership on, with `TransferLeadership`.
    HANDS_OVER: ClassVar[bool] = False
    # Whether it signs with `Settings.keys`; a server then requires real keys.
    SIGNS: ClassVar[bool] = False
    # Whether the log of a new cluster must begin at index 1, even after a restore.
    HAS_GENESIS: ClassVar[bool] = False
    # Whether only one node accepts proposals. If not, each node is its own `leader`.
    HAS_LEADER: ClassVar[bool] = True

    node: NodeId
    commit_index: LogIndex
    # The last one that a leader has sent, for the status. It is ahead while this node catches up, and decides nothing.
    leader_commit_index = LogIndex(0)
    # Set by the host while clients of this node wait for changes. A protocol may then commit here sooner.
    has_listeners = False

    @classmethod
    @abstractmethod
    def create(cls, settings: Settings, records: Sequence[Record], rng: Random) -> Self:
        """Return a machine, restored from its records.

        If the host's checkpoint is ahead of the records, the host has added a `SnapshotMarker` for it.
        """

    @classmethod
    @abstractmethod
    def promises(cls, nodes: tuple[NodeId, ...], options: Options, /) -> Promises:
        """Return what the protocol claims; raise ConfigError with the reason if nodes and options are not safe."""

    @classmethod
    def checker(cls) -> Callable[[Sequence[Any]], None]:
        """Return a check of the protocol's own invariants over the running machines of one simulated group."""
        return lambda _machines: None

    @property
    @abstractmethod
    def epoch(self) -> int:
        """Number of the leadership that this node knows; it never falls."""

    @property
    @abstractmethod
    def leader(self) -> NodeId | None:
        """The node that accepts proposals in this epoch; None if unknown. Without leaders, this node itself."""

    @property
    @abstractmethod
    def role_name(self) -> str:
        """The role: `leader`, or the protocol's name for another one."""

    @property
    @abstractmethod
    def configuration(self) -> Configuration:
        """The members in force at this node."""

    @property
    @abstractmethod
    def snapshot(self) -> SnapshotMarker:
        """The newest checkpoint that this node's log begins with."""

    @abstractmethod
    def recovery_records(self) -> tuple[Record, ...]:
        """Return records that, replayed alone, reproduce what this node has persisted or asked to persist."""

    @property
    def witnesses(self) -> tuple[NodeId, ...]:
        """The nodes that vote but hold no data."""
        return ()

    def held_entries(self) -> Sequence[Entry]:
        """Return entries after the checkpoint, committed or not, to find replaced directories right after a restart."""
        return ()

    def lacks_quorum(self, _reachable: Sequence[NodeId], /) -> bool:
        """Return whether these nodes are too few, for the status. Not needed if a node then knows no leader."""
        return False

    def can_commit_with(self, nodes: Sequence[NodeId], copy_count: int, /) -> bool:
        """Return whether an entry commits if only these voters store it. `copy_count` is from the `Promises`."""
        return len(nodes) >= copy_count

    def match_index_of(self, _peer: NodeId, /) -> LogIndex:
        """Return the highest index that a peer is known to have, for the status; 0 if it is not known."""
        return LogIndex(0)
