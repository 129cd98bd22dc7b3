"""The safety properties of a Raft group (Figure 3), checked over all its nodes.

Simulators call these checks after every step, so each check only covers the changes since the previous one.
"""

from collections.abc import Sequence

import msgspec

from quorate.kernel import LogIndex, NodeId
from quorate.protocols.ordering import Entry, InvariantBroken
from quorate.protocols.raft.roles import Leader
from quorate.protocols.raft.state import RaftState


class Seen(msgspec.Struct):
    """How far the log of one node has been checked."""

    # Compared by identity: a restarted node has a new machine, whose commit index may be lower.
    machine: RaftState
    last_index: LogIndex
    last_term: int
    commit_index: LogIndex


class ClusterHistory(msgspec.Struct):
    """Leaders and entries of a group over a whole run; grows with its log."""

    # Term → leader.
    leaders: dict[int, NodeId] = msgspec.field(default_factory=dict)
    # Index → committed entry.
    committed: dict[LogIndex, Entry] = msgspec.field(default_factory=dict)
    last_committed: LogIndex = LogIndex(0)
    # (index, term) → (term of the previous entry, entry). By induction, equal pairs mean equal logs up to that index.
    lineage: dict[tuple[LogIndex, int], tuple[int, Entry]] = msgspec.field(default_factory=dict)
    seen: dict[NodeId, Seen] = msgspec.field(default_factory=dict)


def check_cluster(machines: Sequence[RaftState], history: ClusterHistory) -> None:
    """Check the five safety properties over the running nodes, and update the history.

    Args:
        machines: the running nodes; crashed nodes are checked after their restart.
        history: history of this group since the start of the run; updated.

    Raises:
        InvariantBroken: a property is violated.

    Complexity: O(nodes + new entries per node + newly committed entries).
    Source: Ongaro & Ousterhout 2014, Figure 3.
    """
    for machine in machines:
        seen = history.seen.get(machine.node)
        if seen is None or seen.machine is not machine:
            seen = Seen(machine, LogIndex(0), 0, LogIndex(0))
            history.seen[machine.node] = seen
        _check_log_matching(machine, seen, history)
        _check_committed(machine, seen, history)
    for machine in machines:
        if isinstance(machine.role, Leader):
            _check_election_safety(machine, history)
            _check_leader_completeness(machine, history)


def _check_election_safety(machine: RaftState, history: ClusterHistory) -> None:
    first = history.leaders.setdefault(machine.term, machine.node)
    if first != machine.node:
        raise InvariantBroken(f"election safety: {first} and {machine.node} both lead term {machine.term}")


def _check_log_matching(machine: RaftState, seen: Seen, history: ClusterHistory) -> None:
    log = machine.log
    first = LogIndex(log.base_index + 1)
    if first <= seen.last_index and log.has(seen.last_index, seen.last_term):
        # The last checked entry is still in the log, so no earlier entry was replaced.
        first = LogIndex(seen.last_index + 1)
    if first <= log.last_index:
        before = log.term_at(first - 1)
        assert before is not None, "the base of a log has a term"
        for entry in log.slice(first, log.last_index):
            known = history.lineage.setdefault((entry.index, entry.epoch), (before, entry))
            if known != (before, entry):
                raise InvariantBroken(
                    f"log matching: node {machine.node} has {entry!r} after term {before}, but another node "
                    f"had {known[1]!r} after term {known[0]}"
                )
            before = entry.epoch
    seen.last_index, seen.last_term = log.last_index, log.last_term


def _check_committed(machine: RaftState, seen: Seen, history: ClusterHistory) -> None:
    """Check state machine safety, and that a committed prefix never changes or shrinks."""
    log = machine.log
    if machine.commit_index < seen.commit_index:
        raise InvariantBroken(f"commit index of node {machine.node} fell from {seen.commit_index}")
    if log.last_index < machine.commit_index:
        raise InvariantBroken(
            f"node {machine.node} has commit index {machine.commit_index}, but its log ends at {log.last_index}"
        )
    first = max(seen.commit_index, log.base_index) + 1
    if first <= machine.commit_index:
        for entry in log.slice(first, machine.commit_index):
            agreed = history.committed.setdefault(entry.index, entry)
            if agreed != entry:
                raise InvariantBroken(
                    f"state machine safety: node {machine.node} committed {entry!r}, but {agreed!r} was committed there"
                )
    base = history.committed.get(log.base_index)
    if base is not None and base.epoch != log.base_term:
        raise InvariantBroken(
            f"node {machine.node} was compacted at {log.base_index} with term {log.base_term}, not {base.epoch}"
        )
    seen.commit_index = machine.commit_index
    history.last_committed = max(history.last_committed, machine.commit_index)


def _check_leader_completeness(machine: RaftState, history: ClusterHistory) -> None:
    """Check that a leader has all committed entries; by log matching, checking the last one is enough."""
    last = history.committed.get(history.last_committed)
    if last is None or machine.term < last.epoch or last.index <= machine.log.base_index:
        return
    if not machine.log.has(last.index, last.epoch):
        raise InvariantBroken(
            f"leader completeness: node {machine.node} leads term {machine.term} without the committed entry {last!r}"
        )
