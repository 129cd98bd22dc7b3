"""[keyspaces.NAME]: placement, replication, conflict rule and guarantees of a part of the data.

Data outside any declared keyspace is on Raft, in databases 0 to 15. Redis clients select a declared keyspace by its
database number, by a key prefix, or both; Python programs select it by name.
"""

from typing import Final

import msgspec

from quorate.kernel import GroupId, NodeId, hash_key

DATABASE_COUNT: Final = 16
"""Number of databases on the Redis port."""

NAME_MAX: Final = 64
_GROUP_BASE: Final = 1 << 20
"""Lower group numbers belong to Raft groups."""
_RANGES_BASE: Final = 1 << 31


class Placement(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[keyspaces.NAME.placement]: which nodes hold which keys."""

    # ring: a hash ring per data centre (leaderless); slots: hash slots spread over the Raft groups; range: keys in
    # order, in ranges that split, merge and move. "": ring for leaderless, slots for Raft.
    by: str = ""
    # Positions of each node on the ring. Greater: better balance, but more ranges to compare and to move.
    virtual_nodes: int = 16
    # A range splits above this size, MiB. Greater: fewer ranges, but each move takes longer.
    split_mb: float = 64
    # A range splits above this load.
    split_requests_per_s: int = 10_000
    # Keys at which a range always starts, in ascending order.
    split_at: tuple[str, ...] = ()
    # Keys that start with the same N parts, each ended by a colon, stay in one range; 0: no such rule.
    keep_together: int = 0


class Replication(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[keyspaces.NAME.replication]: how data is replicated."""

    # raft: one log orders all writes, and a majority must be up. leaderless: any node accepts writes, and quorums
    # decide. multi-leader: every node has all keys and commits alone, even while it is offline.
    by: str = "raft"
    # Copies of each key; for several data centres a table name → copies. Default: 3, or all nodes if there are fewer.
    replicas: int | dict[str, int] | None = None
    # Copies that must answer a read, as a number or a word: ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE, LOCAL_QUORUM.
    read: int | str = "QUORUM"
    # Copies that must have a write on disk before it is answered: a number or a word as for `read`, or ANY (a hint on
    # any node is enough) or EACH_QUORUM (a quorum in every data centre).
    write: int | str = "QUORUM"
    # Other nodes accept writes for unreachable ones, and count towards the quorum. Writes are more available, but a
    # read may miss an acknowledged write.
    sloppy: bool = False
    # When a read repairs the differences that it finds: blocking (before it answers), background (afterwards) or none.
    read_repair: str = "blocking"
    # Read the value from one copy and only digests from the others.
    digest_reads: bool = True
    # Time after which a read is sent to one more copy, ms; 0: to all copies at once.
    speculative_delay_ms: int = 20
    # Timeout of a request, ms. A write may still happen after its timeout.
    request_timeout_ms: int = 2_000
    # Time after which a hint is stored for a copy that has not answered a write, ms.
    hint_delay_ms: int = 500
    # How long hints are kept, seconds; must be shorter than `tombstone_grace_s`.
    hint_window_s: int = 3 * 3600
    # Maximum number of hints for one node; further ones are dropped.
    hint_count_max: int = 100_000
    # Hints per second that are sent to a node after it returns.
    hint_rate: int = 2_000
    # When tombstones are purged. grace: when older than `tombstone_grace_s`; repair: when all owners have since agreed
    # on the range; never.
    purge: str = "grace"
    # Age at which tombstones are purged, seconds. Purges pause while a node is unreachable, and then for this time, but
    # at most 6 hours. Deleted keys come back only if anti-entropy has not repaired that node by then.
    tombstone_grace_s: int = 10 * 24 * 3600
    # Compare copies in the background and repair differences.
    anti_entropy: bool = True
    # Interval at which every range is compared with every other owner, seconds. Greater: less traffic, but copies take
    # longer to agree.
    anti_entropy_interval_s: int = 10
    # Timing of failure detection, for the kind of network: local (fastest), lan or wan.
    detector: str = "lan"
    # Cells per second that a node streams to new owners when members change.
    stream_rate: int = 5_000
    # Maximum number of concurrent values of one key. Above: writes are refused with TOOMANYSIBLINGS.
    sibling_count_max: int = 100
    # Requests that this node coordinates at the same time. Above: refused with OVERLOADED.
    pending_count_max: int = 50_000


class Index(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[keyspaces.NAME.indexes.NAME]: a secondary index over the JSON objects in ranges, built and dropped online."""

    # The indexed field; a dot selects a field of a nested object.
    field: str
    # global: ordered by value, so a search asks few ranges, but writes involve more. local: stored with the keys, so
    # writes stay in their range, but a search asks all ranges.
    kind: str = "global"


class Keyspace(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[keyspaces.NAME]: one part of the data, declared the same on all nodes."""

    # Which nodes hold which keys.
    placement: Placement = Placement()
    # How data is replicated.
    replication: Replication = Replication()
    # Conflict rule for leaderless keyspaces: lww (the write with the newest timestamp wins), siblings (all concurrent
    # values are kept until a client resolves them), crdt, or merge:NAME for a function in [merges]. Default: lww.
    conflicts: str = ""
    # Isolation level. Default: serializable on Raft, none on leaderless.
    isolation: str = ""
    # Consistency. Raft: linearizable. Leaderless: eventual, or a guarantee for every session (a Redis connection, or a
    # session in Python): read-your-writes, monotonic-reads, monotonic-writes, writes-follow-reads; in Python also
    # causal.
    consistency: str = ""
    # Redis database number. Default with a prefix: 0.
    database: int | None = None
    # Only keys with this prefix belong to the keyspace. In Python, keys are given without it.
    prefix: str = ""
    # For ranges with a prefix or database: the keys stay in the default keyspace until
    # `quorate cluster move keys` moves them.
    move_in: bool = False
    # false: writes are answered before they are executed, and the client is not informed if they are lost.
    acknowledge: bool = True
    # How long ranges keep old versions, seconds. It limits `as_of` and the length of transactions.
    history_s: int = 600
    # Commit times of ranges: hybrid (no guarantee depends on clocks), or interval (commits wait for twice
    # `clock_error_ms`, and every snapshot includes all acknowledged commits).
    time: str = "hybrid"
    # With interval time: how far the wall clock of any node can be from true time, milliseconds.
    clock_error_ms: float = 0.0
    # Secondary indexes of a keyspace in ranges: name → table. They are built and dropped while the keyspace serves.
    indexes: dict[str, Index] = {}

    def indexed_fields(self, kind: str) -> list[str]:
        """Return the fields that have a local index, or a global one."""
        return sorted({index.field for index in self.indexes.values() if index.kind == kind})

    @property
    def kind(self) -> str:
        """What holds the keyspace: raft (the groups that all nodes share), ranges, leaderless or multi-leader."""
        return "ranges" if (self.replication.by, self.placement.by) == ("raft", "range") else self.replication.by

    @property
    def is_leaderless(self) -> bool:
        """Whether the keyspace has no single leader, so that a conflict rule merges concurrent writes."""
        return self.replication.by == "leaderless" or self.is_multi_leader

    @property
    def is_multi_leader(self) -> bool:
        """Whether every node commits writes alone."""
        return self.replication.by == "multi-leader"

    @property
    def is_selectable(self) -> bool:
        """Whether Redis clients can select it."""
        return self.database is not None or bool(self.prefix)

    @property
    def rule(self) -> str:
        """The effective conflict rule."""
        return self.conflicts or "lww"


class Site(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[nodes.N]: the location of a node, declared the same on all nodes."""

    # Data centre; replication between data centres is asynchronous unless the write level requires it.
    datacenter: str = ""
    # Availability zone; copies are placed in different zones first.
    zone: str = ""
    # Rack within the zone; copies are placed in different racks next.
    rack: str = ""
    # The node's share of the data relative to other nodes.
    weight: float = 1.0


def group_of(name: str, kind: str = "leaderless") -> GroupId:
    """Return the group number of a keyspace in the node's log. It depends only on its name and kind."""
    return GroupId((_RANGES_BASE if kind == "ranges" else _GROUP_BASE) + hash_key(name.encode()) % (1 << 30))


def is_leaderless(group: GroupId) -> bool:
    """Return whether a group in a node's log is a leaderless keyspace, whether or not it is still declared."""
    return _GROUP_BASE <= group < _RANGES_BASE


def is_in_ranges(group: GroupId) -> bool:
    """Return whether a group in a node's log is a keyspace in ranges, whether or not it is still declared."""
    return group >= _RANGES_BASE


def replica_counts(keyspace: Keyspace, nodes: tuple[NodeId, ...], sites: dict[NodeId, Site]) -> dict[str, int]:
    """Return data centre → number of copies, with defaults applied."""
    wanted = keyspace.replication.replicas
    if isinstance(wanted, dict):
        return dict(sorted(wanted.items()))
    counts: dict[str, int] = {}
    for node in nodes:
        place = sites.get(node, Site()).datacenter
        counts[place] = counts.get(place, 0) + 1
    return {name: min(3, count) if wanted is None else wanted for name, count in sorted(counts.items())}
