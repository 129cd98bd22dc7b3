"""Bugs of leaderless keyspaces: lost writes, writes applied twice, and growing siblings."""

from collections.abc import Sequence
from functools import partial

from quorate.clocks import HybridStamp
from quorate.kernel import NodeId, milliseconds, seconds
from quorate.lab.museum.bug import Bug, add, exhibit
from quorate.protocols.leaderless import AnyChange, LastWriterWins, Siblings
from quorate.protocols.leaderless.answers import Answers, Origin
from quorate.protocols.leaderless.cells import Cells, digest_of
from quorate.protocols.leaderless.reads import PendingRead, Reads
from quorate.protocols.leaderless.stamps import Stamper
from quorate.protocols.leaderless.writes import PendingWrite, Writes
from quorate.sim import DiskPolicy

_exhibit = partial(exhibit, layer="leaderless", level="leaderless")

# Every read overlaps every acknowledged write, and a read repairs the cells that it saw before it answers.
QUORUMS = {
    "read_level": "QUORUM",
    "write_level": "QUORUM",
    "sloppy": False,
    "read_repair": "blocking",
    "wipe_max": 0,
    "has_movement": False,
    "has_outsider": False,
    "datacenter_count": 1,
    "replica_count": 3,
    "grace": seconds(600),
    "hint_window": seconds(300),
}

OFTEN = {"gap_min": 50_000_000, "gap_max": 300_000_000, "span_min": 50_000_000, "span_max": 300_000_000}
SLOW_DISK = DiskPolicy(sync_min=milliseconds(5), sync_max=milliseconds(25))


@_exhibit(
    name="copy-acknowledged-before-disk",
    story="""A replica acknowledges a write that it holds only in memory, and the coordinator counts its own copy in
the same way. A power cut loses a write that a quorum had acknowledged.""",
    source="Dynamo §6: an object buffer in memory trades durability; hinted writes without fsync in Cassandra",
    caught_by=("lost write",),
    conditions=QUORUMS
    | {
        "mix_fields": OFTEN | {"tear": 20, "pause": 0, "stall": 0, "crash": 0},
        "disk": SLOW_DISK,
        "has_hints": False,
        "operations_per_second": 160,
        "has_anti_entropy": False,
    },
    seeds_max=60,
)
class CopyAcknowledgedBeforeDisk(Cells):
    """Treats every cell as durable."""

    def ordinal(self, key: bytes) -> int:
        """Return that no Persist needs to be awaited."""
        del key
        return 0


def _same_digest(cell: bytes) -> int:
    """Return the same digest for all cells."""
    del cell
    return 0


add(
    Bug(
        name="digests-never-compared",
        story="""A read takes the one full cell and counts the other replicas' digests without comparing them.
The quorum is reached, but the result is the nearest replica's value, however old.""",
        source="digest reads of Dynamo-style stores; CASSANDRA-2830 and others on mismatches that were not resolved",
        layer="leaderless",
        caught_by=("lost write",),
        level="leaderless",
        conditions=QUORUMS | {"digest_reads": True},
        first_seed=2,
        seeds_max=30,
        plants=((digest_of, _same_digest),),
    )
)


@_exhibit(
    name="answer-before-the-repair",
    story="""A read that finds differing replicas answers with the newest value and repairs afterwards.
A later read from another quorum can miss that value: quorum reads are not monotonic.""",
    source="Cassandra, read_repair = NONE against BLOCKING (CASSANDRA-10726)",
    caught_by=("lost write",),
    conditions=QUORUMS
    | {
        "mix_fields": OFTEN | {"crash": 12, "partition": 6, "pause": 0, "stall": 0, "clog": 0, "skew": 0, "tear": 0},
        "lose_share": 0.2,
        "has_hints": False,
        "has_collections": False,
        "key_count": 2,
        "worker_count": 6,
        "operations_per_second": 160,
    },
    seeds_max=120,
)
class AnswerBeforeTheRepair(Reads):
    """Does not wait for the repair."""

    def _progress_repair(self, read: PendingRead) -> None:
        self._answer(read)


@_exhibit(
    name="hint-counted-as-a-copy",
    story="""The coordinator's own hint counts towards the write quorum, as if a replica had the write.
Reads do not include hints, so a quorum read misses the write.""",
    source="Cassandra, CASSANDRA-2034 and the documentation of level ANY: a hint satisfies ANY and nothing else",
    caught_by=("lost write",),
    conditions=QUORUMS | {"has_hints": True},
    seeds_max=30,
)
class HintCountedAsACopy(Writes):
    """Counts its own hints as copies."""

    def _hint(self, write: PendingWrite, owner: NodeId) -> None:
        super()._hint(write, owner)
        if owner != self._owners.node and owner in write.recipients:
            self._count_when_durable(self._step.ordinal, write.number, owner)


@_exhibit(
    name="increment-sent-twice-counts-twice",
    story="""A node that owns no copy forwards an increment to an owner, gets no reply, and sends it again.
The owner does not remember that it has applied it.""",
    source="Cassandra counters before 2.1 (CASSANDRA-4775): a retry after a time-out counts twice",
    caught_by=("applied twice",),
    conditions={"node_count": 6, "lose_share": 0.2, "has_movement": False},
    seeds_max=30,
)
class IncrementCountsTwice(Answers):
    """Does not remember forwarded requests."""

    def admit(self, origin: Origin) -> bool:
        """Forget all earlier forwards first."""
        self._once.clear()
        return super().admit(origin)


@_exhibit(
    name="stamped-by-the-wall-clock",
    story="""Writes are stamped with the coordinator's wall clock alone.
A client reads a value, then writes another through a node whose clock is behind. The write is acknowledged, but the
older value wins: last writer wins, by the wrong clock.""",
    source="Kingsbury 2013, 'The trouble with timestamps' (Cassandra, Riak with last-write-wins)",
    caught_by=("swallowed write",),
    conditions={"conflicts": "lww", "jump_max": 2_000_000_000, "mix_fields": {"skew": 6, "jump_max": 2_000_000_000}},
    seeds_max=40,
)
class StampedByTheWallClock(Stamper):
    """Ignores the stamps that it has seen."""

    def stamp(self, wall_ns: int, seen: Sequence[HybridStamp]) -> HybridStamp:
        """Return the wall clock's time, even if a later stamp was seen."""
        del seen
        return super().stamp(wall_ns, ())


@_exhibit(
    name="last-arrival-wins",
    story="""A replica keeps the write that arrives last, not the one that was written last.
Replicas that receive two writes in different orders differ forever, or lose an acknowledged write.""",
    source="the Thomas write rule, left out; Jepsen on early multi-master stores",
    caught_by=("lost write", "no convergence", "invariant"),
    conditions={"conflicts": "lww", "has_movement": False},
    seeds_max=20,
)
class LastArrivalWins(LastWriterWins):
    """Merges by the order of arrival."""

    def merge(self, mine: bytes, theirs: bytes) -> bytes:
        """Return the other cell."""
        del mine
        return self.check(theirs)


@_exhibit(
    name="siblings-by-version-vector",
    story="""A write whose context lacks any of the server's values is stored beside all of them: with one version
vector for the whole key, the server cannot tell which values the writer had seen. Two clients that take turns create
more and more siblings, without a failure and without real concurrency.""",
    source="riak_kv pull 746 and riak_cs pull 1006: sibling explosion, cured by dotted version vectors",
    caught_by=("sibling explosion",),
    conditions={"conflicts": "siblings", "has_movement": False, "delete_share": 0.0},
    seeds_max=20,
)
class SiblingsByVersionVector(Siblings):
    """Knows only whether a writer has seen all values."""

    def change(self, part: bytes, change: AnyChange, *, actor: int, stamp: HybridStamp, context: bytes) -> bytes:
        """Return the state after a change; a context that lacks any live value counts as empty."""
        made = super().change(part, change, actor=actor, stamp=stamp, context=context)
        if self.sibling_count(made) <= 1:
            return made
        return super().change(part, change, actor=actor, stamp=stamp, context=b"")


@_exhibit(
    name="actor-used-again-after-a-lost-disk",
    story="""A node that lost its disk restarts with its old actor id and counts from the beginning.
Replicas treat its new increments as old ones that they already have.""",
    source="riak_kv pull 1070: a vnode that lost data must not reuse dots; key epochs",
    caught_by=("lost write", "no convergence"),
    conditions={
        "wipe_max": 1,
        "mix_fields": {"wipe": 8},
        "read_level": "ONE",
        "write_level": "QUORUM",
        "has_movement": False,
        "has_outsider": False,
        "sloppy": False,
    },
    first_seed=2,
    seeds_max=60,
)
class ActorUsedAgain(Stamper):
    """Uses the same actor id after every restart."""

    def new_actor(self) -> int:
        """Return an actor without random bits."""
        return int(self._node) << 32
