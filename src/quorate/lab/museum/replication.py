"""Bugs in log replication: entries are counted, truncated or acknowledged wrongly."""

from functools import partial

from quorate.kernel import LogIndex, NodeId, Send
from quorate.lab.museum.bug import exhibit
from quorate.protocols.ordering import Entry, SnapshotMarker
from quorate.protocols.raft import Append, AppendEntries, AppendResult, Leader, Probe, Progress, Raft

_exhibit = partial(exhibit, layer="raft", level="core")

LEADER_FALLS = {
    "aims": {"cut the power of a proposing leader": 0.5, "crash a proposing leader": 0.3, "black out": 0.2},
    "lease_reads": False,
}


@_exhibit(
    name="figure-8",
    story="""A leader commits entries of older terms by counting their holders.
Such an entry can be on a majority and still be overwritten by a leader that does not have it.
It takes five nodes, and four leaders in a row that each fail in the middle of replication.""",
    source="Ongaro & Ousterhout 2014, §5.4.2 and Figure 8",
    caught_by=("invariant", "not linearizable"),
    conditions={
        "node_count": 5,
        "pre_vote": False,
        "lease_reads": False,
        # One entry at a time, as in the figure; otherwise the old entry is usually sent with the new leader's own.
        "append_bytes_max": 1,
        "inflight_count_max": 1,
        "aims": {
            "isolate a proposing leader with one other": 0.9,
            "isolate a proposing leader": 0.5,
            "cut the power of a new leader": 0.8,
            "isolate a new leader": 0.5,
            "crash a proposing leader": 0.3,
        },
    },
    first_seed=3,
    seeds_max=60,
)
class CountsOlderTerms(Raft):
    """Counts entries of any term."""

    def _may_commit(self, role: Leader, index: LogIndex) -> bool:
        return True


@_exhibit(
    name="leader-counts-itself-early",
    story="""A leader counts itself among the holders of an entry before its own write is stable.
With one follower that is a majority. If the leader loses power, only one node of three holds the entry.""",
    source="Raft thesis §10.2.1 allows the parallel write and asks for exactly this care",
    caught_by=("invariant", "not linearizable"),
    conditions=LEADER_FALLS | {"node_count": 3},
    first_seed=9,
    seeds_max=150,
)
class LeaderCountsItselfEarly(Raft):
    """Counts its own writes in flight as stable."""

    def _maybe_commit(self, role: Leader) -> bool:
        self.durable_index = self.log.last_index
        return super()._maybe_commit(role)


@_exhibit(
    name="follower-acks-before-sync",
    story="""A follower acknowledges entries that it holds only in memory.
After a power cut, an entry that was acknowledged to clients is no longer on a majority.""",
    source="Raft, Figure 2; the default of systems that acknowledge from the page cache",
    caught_by=("invariant", "not linearizable"),
    conditions={
        "node_count": 3,
        "lease_reads": False,
        "aims": {"cut a follower, then isolate the leader": 0.9},
    },
    first_seed=4,
    seeds_max=100,
)
class FollowerAcksBeforeSync(Raft):
    """Acknowledges at once."""

    def _acknowledge(self, sender: NodeId, message: AppendEntries, matched: LogIndex) -> None:
        if message.entries:
            result = AppendResult(self.term, success=True, match_index=matched, round=message.round)
            self._emit(Send(sender, result, eager=True))
        else:
            super()._acknowledge(sender, message, matched)


@_exhibit(
    name="follower-acks-beyond",
    story="""A follower acknowledges the end of its own log instead of the end of the received entries.
A tail of an old leader's entries is then taken for the new leader's, and committed without being replicated.""",
    source="Raft §5.3: matchIndex is what is known to be replicated, not what the follower has",
    caught_by=("invariant", "not linearizable"),
    conditions={"aims": {"isolate a proposing leader": 0.6, "isolate a proposing leader with one other": 0.4}},
    seeds_max=80,
)
class FollowerAcksBeyond(Raft):
    """Acknowledges its whole log."""

    def _acknowledge(self, sender: NodeId, message: AppendEntries, matched: LogIndex) -> None:
        super()._acknowledge(sender, message, self.log.last_index)


@_exhibit(
    name="truncates-on-stale-append",
    story="""A follower truncates its log to the entries of an AppendEntries, even if it already holds all of them.
A late message, overtaken by a newer one, removes entries that were acknowledged and committed.""",
    source="Raft §5.3 and Figure 2, AppendEntries step 3: only a conflict truncates",
    caught_by=("invariant", "not linearizable", "node stopped"),
    conditions={"reorder_share": 0.5, "repeat_share": 0.3, "aims": {"cut the power of a proposing leader": 0.4}},
    seeds_max=60,
)
class TruncatesOnStaleAppend(Raft):
    """Replaces everything from the first entry of a message onwards."""

    def _append_from_leader(self, entries: tuple[Entry, ...]) -> None:
        first_index = entries[0].index
        if first_index <= self.log.last_index:
            self.log.truncate(first_index)
            self._truncated_to(LogIndex(first_index - 1))
        self.log.append(entries)
        self._persist((Append(entries),), durable_index=self.log.last_index)
        self._use_configuration()


@_exhibit(
    name="commits-beyond-the-message",
    story="""A follower commits up to the leader's commit index as far as its own log reaches, not only up to the last
entry that the message covers. The rest may be the tail of another leader, which is then applied.""",
    source="Raft Figure 2, AppendEntries step 5: min(leaderCommit, index of last new entry)",
    caught_by=("invariant", "not linearizable", "node stopped", "divergence"),
    conditions={"aims": {"isolate a proposing leader": 0.6, "crash a proposing leader": 0.3}},
    seeds_max=20,
)
class CommitsBeyondTheMessage(Raft):
    """Treats its whole log as verified."""

    _heard_commit = LogIndex(0)

    def _take_entries(self, sender: NodeId, message: AppendEntries) -> None:
        self._heard_commit = message.commit_index
        super()._take_entries(sender, message)

    def _commit_from_leader(self, index: int) -> None:
        super()._commit_from_leader(max(index, min(self._heard_commit, self.log.last_index)))


@_exhibit(
    name="next-index-never-backs-up",
    story="""A leader that is refused retries with the same index again and again.
A follower whose log differs from the leader's never catches up, and one more crash stops the cluster.""",
    source="Raft §5.3: the leader decrements nextIndex and retries",
    caught_by=("no progress",),
    conditions={"aims": {"isolate a proposing leader": 0.6}, "has_operator": False},
    seeds_max=30,
)
class NextIndexNeverBacksUp(Raft):
    """Repeats the same request."""

    def _note_refusal(self, role: Leader, sender: NodeId, progress: Progress, message: AppendResult) -> None:
        progress.become_probe(progress.next_index)
        # At the next heartbeat, not at once.
        progress.phase = Probe(is_waiting=True)


@_exhibit(
    name="snapshot-over-newer-state",
    story="""A node installs every snapshot that it receives, even one that is older than its applied state.
Its state goes back in time, and committed entries are missing from it.""",
    source="Raft §7: a snapshot that describes a prefix of the log is not installed over it",
    caught_by=("node stopped", "invariant", "divergence", "not linearizable"),
    conditions={"trailing_entry_count": 0, "checkpoint_entry_count": 8},
    first_seed=5,
    seeds_max=40,
)
class SnapshotOverNewerState(Raft):
    """Installs every snapshot."""

    def _take_snapshot(self, marker: SnapshotMarker) -> None:
        self._install(marker)
