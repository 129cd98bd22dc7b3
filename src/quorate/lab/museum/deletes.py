"""Bugs of deletion, hints and membership in leaderless keyspaces."""

from functools import partial

from quorate.kernel import Duration, NodeId
from quorate.lab.museum.bug import exhibit
from quorate.protocols.leaderless.hints import Hints
from quorate.protocols.leaderless.movement.stages import Movement
from quorate.protocols.leaderless.tombstones import Tombstones
from quorate.protocols.swim import Member, Swim

_exhibit = partial(exhibit, layer="leaderless", level="leaderless")

SECOND = 1_000_000_000
# Node 1 owns no key and is repeatedly away for longer than the grace period, with hints.
OUTSIDER = {
    "has_outsider": True,
    "has_movement": False,
    "datacenter_count": 1,
    "replica_count": 3,
    "node_count": 5,
    "conflicts": "lww",
    "grace": 3 * SECOND,
    "hint_window": SECOND + SECOND // 2,
    "delete_share": 0.5,
    "has_hints": True,
    "sloppy": False,
    "wipe_max": 0,
}


@_exhibit(
    name="hint-of-any-age",
    story="""A node that returns after a long absence delivers its stored hints, however old they are.
The tombstones of keys deleted meanwhile have been purged, so the old values return.""",
    source="Scylla issue 23712; Cassandra: max_hint_window must be below gc_grace_seconds",
    caught_by=("resurrection", "lost write"),
    conditions=OUTSIDER | {"purge": "grace"},
    first_seed=2,
    seeds_max=200,
)
class HintOfAnyAge(Hints):
    """Delivers and accepts hints of any age."""

    def is_expired(self, wall_ns: int) -> bool:
        """Return False."""
        del wall_ns
        return False


@_exhibit(
    name="tombstone-purged-at-once",
    story="""A tombstone is purged as soon as the delete is done, to save space.
A replica that missed the delete brings the value back, by read repair or anti-entropy.""",
    source="Riak, delete_mode = immediate; Dynamo §4.4: deleted items can resurface",
    caught_by=("resurrection", "lost write"),
    conditions={"conflicts": "lww", "delete_share": 0.4, "has_movement": False, "purge": "grace"},
    seeds_max=30,
)
class TombstonePurgedAtOnce(Tombstones):
    """Purges tombstones without a grace period."""

    @property
    def purge_age(self) -> Duration:
        """No age."""
        return Duration(0)


@_exhibit(
    name="repaired-tombstone-forgets-hints",
    story="""Tombstones are purged as soon as a comparison of all owners has covered them, even if hints are
still pending. A hint from a node that took no part in the repair replays the deleted value.""",
    source="Scylla issue 23712, eleven steps: tombstone_gc = repair and hints",
    caught_by=("resurrection", "lost write"),
    conditions=OUTSIDER
    | {
        "purge": "repair",
        "grace": 60 * SECOND,
        "hint_window": 30 * SECOND,
        "absence": 3 * SECOND,
        "has_anti_entropy": True,
    },
    seeds_max=200,
)
class RepairedTombstoneForgetsHints(Tombstones):
    """Does not wait for pending hints."""

    @property
    def purge_age(self) -> Duration:
        """No age."""
        return Duration(0)


@_exhibit(
    name="hint-dropped-when-sent",
    story="""A hint is dropped when it is sent, not when its owner has acknowledged it.
With sloppy quorums the hint may have been the only copy of an acknowledged write.""",
    source="Dynamo §4.6: the stand-in may delete its copy once the transfer has succeeded",
    caught_by=("lost write", "no convergence"),
    conditions={
        "sloppy": True,
        "write_level": "ONE",
        "read_level": "ONE",
        "node_count": 6,
        "key_count": 60,
        "has_collections": False,
        "mix_fields": {
            "partition": 20,
            **dict.fromkeys(("crash", "tear", "pause", "clog", "stall", "skew"), 0),
            "gap_min": SECOND,
            "gap_max": 2 * SECOND,
            "span_min": 2 * SECOND,
            "span_max": 4 * SECOND,
        },
        "has_hints": True,
        "has_movement": False,
        "has_outsider": False,
        "wipe_max": 0,
    },
    seeds_max=60,
)
class HintDroppedWhenSent(Hints):
    """Drops a hint without waiting for the acknowledgement."""

    def _hand_over(self, owner: NodeId, budget: int) -> None:
        before = dict(self._handed)
        super()._hand_over(owner, budget)
        for number in [number for number in self._handed if number not in before]:
            self.on_written(number)


@_exhibit(
    name="new-owners-alone",
    story="""When nodes join or leave, reads and writes go to the new owners at once.
They have not received the data yet, and the old owners are no longer asked.""",
    source="Cassandra's pending ranges, and what they are for; Raft §6 for the same mistake",
    caught_by=("lost write",),
    conditions={
        "read_level": "QUORUM",
        "write_level": "QUORUM",
        "sloppy": False,
        "has_movement": True,
        "datacenter_count": 1,
        "has_outsider": False,
        "node_count": 5,
        "wipe_max": 0,
    },
    seeds_max=60,
)
class NewOwnersAlone(Movement):
    """Switches to a new topology as soon as it is received."""

    @property
    def has_gathered(self) -> bool:
        """Report all data as transferred."""
        return self._owners.is_joint

    def _maybe_settle(self) -> bool:
        if self._owners.next_topology is None:
            return False
        self._settle(self._owners.next_topology)
        return True


@_exhibit(
    name="halves-never-meet-again",
    story="""Each half of a partition declares the other dead, and dead members are never contacted again.
When the links heal, there are two separate clusters forever.""",
    source="hashicorp/serf: reconnect_interval; early gossip memberships without it",
    layer="swim",
    caught_by=("no convergence", "no progress"),
    conditions={
        "has_membership": True,
        "has_movement": False,
        "node_count": 6,
        "swim_fields": {"suspicion_max_multiplier": 1, "dead_gossip_span": 0},
        # Cuts accumulate and last until the end.
        "mix_fields": {
            "partition": 20,
            **dict.fromkeys(("crash", "tear", "pause", "clog", "stall", "skew"), 0),
            "gap_min": SECOND,
            "gap_max": 2 * SECOND,
            "span_min": 20 * SECOND,
            "span_max": 30 * SECOND,
        },
    },
    seeds_max=30,
)
class HalvesNeverMeetAgain(Swim):
    """Never contacts members that it considers dead."""

    def _maybe_reconnect(self) -> bool:
        return False


@_exhibit(
    name="still-dead-after-its-return",
    story="""A member that returns with its old incarnation ignores the rumour that it is dead.
It sends and receives messages, but all other members still consider it dead.""",
    source="Das et al. 2002, §4.2: only a member may refute, by a higher incarnation",
    layer="swim",
    caught_by=("no convergence",),
    conditions={
        "has_membership": True,
        "has_movement": False,
        "mix_fields": {"crash": 20, "span_min": 6 * SECOND, "span_max": 12 * SECOND},
    },
    first_seed=2,
    seeds_max=30,
)
class StillDeadAfterItsReturn(Swim):
    """Ignores rumours about itself."""

    def _maybe_refute(self, news: Member) -> bool:
        del news
        return False
