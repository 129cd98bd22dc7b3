"""Checks the state that a Raft machine derives from its log, where errors may stay invisible to clients for long."""

from collections.abc import Mapping

from quorate.kernel import LogIndex
from quorate.lab.campaigns.options import Failed
from quorate.protocols.ordering import CONFIGURATION, CONFIGURATIONS, Entry, Replicator
from quorate.protocols.quorums import JointQuorum
from quorate.protocols.raft import Leader, Raft


def check_marker(machine: Raft, committed: Mapping[LogIndex, Entry]) -> None:
    """Compare the configuration in a checkpoint's marker with the committed log; raise Failed.

    Complexity: O(entries since the last change of members).
    """
    marker = machine.log.snapshot
    for index in range(marker.index, 0, -1):
        entry = committed.get(LogIndex(index))
        if entry is not None and entry.kind == CONFIGURATION:
            _compare(
                machine,
                "the configuration at the checkpoint",
                marker.configuration,
                CONFIGURATIONS.decode(entry.payload),
            )
            return


def check_derived(machine: Replicator) -> None:
    """Compare term, quorum, a leader's peers and its count of uncommitted bytes with the log; raise Failed.

    Complexity: O(entries kept).
    """
    if not isinstance(machine, Raft):
        return
    log = machine.log
    newest = next((entry for entry in reversed(log.entries) if entry.kind == CONFIGURATION), None)
    configuration = log.snapshot.configuration
    if newest is not None and newest.index > log.snapshot.index:
        configuration = CONFIGURATIONS.decode(newest.payload)
    if machine.term < log.last_term:
        raise Failed("invariant", f"node {machine.node} is in term {machine.term} and holds entries of {log.last_term}")
    if machine.quorum != JointQuorum(configuration.voters, configuration.outgoing):
        raise Failed(
            "invariant",
            f"node {machine.node} counts votes of {machine.quorum.voters}, but its log contains {configuration}",
        )
    role = machine.role
    if isinstance(role, Leader):
        peers = [peer for peer in configuration.members if peer != machine.node]
        _compare(machine, "the peers of the leader", list(role.progress), peers)
        uncommitted = log.slice(max(machine.commit_index, log.base_index) + 1, log.last_index)
        uncommitted_bytes = sum(len(entry.payload) for entry in uncommitted)
        _compare(machine, "the count of uncommitted bytes", role.uncommitted_bytes, uncommitted_bytes)


def _compare(machine: Raft, what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failed("invariant", f"node {machine.node}: {what} is {found}, but its log implies {expected}")
