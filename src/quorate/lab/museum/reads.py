"""Bugs that cause stale reads."""

from functools import partial
from typing import Any

from quorate.kernel import LogIndex, NodeId
from quorate.lab.museum.bug import exhibit
from quorate.node.replication import Group
from quorate.node.replication.reads import Reads
from quorate.protocols.raft import Leader, Raft

_exhibit = partial(exhibit, layer="raft", level="core", caught_by=("not linearizable",))

_BUSY_WITH_LEASES = {"lease_reads": True, "operations_per_second": 400, "worker_count": 12, "node_count": 5}
STALE = {
    "aims": {"isolate a proposing leader": 0.6, "isolate a new leader": 0.5, "pause a proposing leader": 0.3},
    "lease_reads": False,
    "has_operator": False,
}


@_exhibit(
    name="read-without-barrier",
    story="""A leader answers reads from its own state without confirming its leadership with a quorum.
Behind a partition it keeps answering for a while, with stale data.""",
    source="Jepsen 2014, etcd and Consul: stale reads; Raft §8",
    conditions=STALE,
    seeds_max=40,
)
class ReadWithoutBarrier(Raft):
    """Does not confirm its leadership."""

    def _add_read(self, role: Leader, token: int, requester: NodeId | None) -> None:
        self._answer_read(token, requester, self.commit_index)


@_exhibit(
    name="read-before-first-commit",
    story="""A new leader confirms reads by a round of heartbeats, but does not wait until an entry of its own term is
committed. Until then it does not know all entries that its predecessor committed.""",
    source="Raft §8 and thesis §6.4: the no-op entry",
    conditions={
        "aims": {"crash a proposing leader": 0.6, "cut the power of a proposing leader": 0.4},
        "lease_reads": False,
    },
    seeds_max=80,
)
class ReadBeforeFirstCommit(Raft):
    """Does not wait for its first commit."""

    def _add_read(self, role: Leader, token: int, requester: NodeId | None) -> None:
        first_index, role.first_index = role.first_index, LogIndex(0)
        try:
            super()._add_read(role, token, requester)
        finally:
            role.first_index = first_index


@_exhibit(
    name="lease-on-a-drifting-clock",
    story="""A leader uses its lease for longer than the followers' clocks allow: no bound on drift is subtracted,
although the durations are measured by different clocks. The followers elect a new leader while the old one still
reads.""",
    source="thesis §6.4.1: safe only while drift is bounded",
    conditions={
        **_BUSY_WITH_LEASES,
        "drift_ppb_max": 9_900_000,
        "aims": {"skew and isolate the leader": 0.9, "isolate a proposing leader": 0.5},
        "has_operator": False,
    },
    seeds_max=150,
)
class LeaseOnADriftingClock(Raft):
    """Uses five quarters of the election timeout as its lease."""

    def _has_lease(self, role: Leader) -> bool:
        if not self.config.lease_reads or role.is_lease_void or role.leased_at is None:
            return False
        return self.now - role.leased_at < self.config.election_timeout * 5 // 4


@_exhibit(
    name="lease-from-the-answer",
    story="""The lease is measured from the arrival of a quorum's responses, not from the sending of the request.
On a slow link the voters' promise started, and ends, long before.""",
    source="Gray & Cheriton 1989 measure a lease from the request; thesis §6.4.1",
    conditions={
        **_BUSY_WITH_LEASES,
        "aims": {"clog and isolate the leader": 0.9},
        "has_operator": False,
    },
    seeds_max=150,
)
class LeaseFromTheAnswer(Raft):
    """Starts its lease too late, so it ends too late."""

    def _confirm_reads(self, role: Leader) -> None:
        before = role.leased_at
        super()._confirm_reads(role)
        if role.leased_at != before:
            role.leased_at = self.now


@_exhibit(
    name="transfer-keeps-the-lease",
    story="""A leader that has asked another node to campaign still reads under its lease.
The transfer makes voters ignore that lease, so another node may already lead and write.""",
    source="thesis §3.10 with §6.4.1",
    conditions={
        **_BUSY_WITH_LEASES,
        "has_operator": True,
        "operator_ms": 250,
        "aims": {"isolate a leader that hands over": 0.9},
    },
    seeds_max=60,
)
class TransferKeepsTheLease(Raft):
    """Keeps its lease during a transfer."""

    def _has_lease(self, role: Leader) -> bool:
        role.is_lease_void = False
        return super()._has_lease(role)


@_exhibit(
    name="stale-leader-answers",
    story="""A node that considers itself leader answers reads from its own state at once, without a round or a lease.
While it is paused or partitioned, another leader has committed writes.""",
    source="every primary that serves reads from its own memory",
    layer="replication",
    level="loop",
    conditions=STALE | {"operations_per_second": 300, "worker_count": 8},
    first_seed=7,
    seeds_max=200,
)
class StaleLeaderAnswers(Group):
    """Answers from its own state while it considers itself leader."""

    def read(self, command: Any, caller: Any) -> None:
        """Answer at once."""
        if self.is_leader:
            caller.complete(self.state.query(command, 0))
            self.callers.mark([caller])
        else:
            super().read(command, caller)


@_exhibit(
    name="read-from-any-replica",
    story="""Every node answers reads from its own state, however far it is behind.""",
    source="ZooKeeper reads without sync, Cassandra at ONE: fine when declared, wrong when not",
    layer="replication",
    level="loop",
    conditions={},
    first_seed=2,
    seeds_max=10,
)
class ReadFromAnyReplica(Group):
    """Answers from its own state."""

    def read(self, command: Any, caller: Any) -> None:
        """Answer at once."""
        caller.complete(self.state.query(command, 0))
        self.callers.mark([caller])


@_exhibit(
    name="read-before-applied",
    story="""A node has a confirmed barrier for a read, but answers before it has applied the log up to it.""",
    source="thesis §6.4, step 4: wait until the state machine has advanced at least as far as readIndex",
    layer="replication",
    first_seed=17,
    level="loop",
    conditions={},
    seeds_max=60,
)
class ReadBeforeApplied(Reads):
    """Treats a confirmed barrier as applied."""

    def on_ready(self, token: int, _index: int) -> bool:
        """Mark the read as ready to be served."""
        return super().on_ready(token, 0)
