"""The probes of a node: is it alive, can it serve requests, and what is wrong with it.

These probes use only what the node knows, so they answer at once and with a reason, also without a quorum. That is
why they are separate from QUORATE.PROBE, a linearizable read that clients time to find a slow node. Measured in the
simulator on a follower that is cut off: `/ready` fails after 0.5 to 0.6 s, whereas that read takes the whole request
timeout, which is longer than a load balancer waits. Both take the ailments of the node from `Healer`. The etcd port
has probes of its own (`node/doors/etcd/probes.py`), because etcd's tools expect its checks, options and texts.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from quorate.base.common.backend import Problem
from quorate.node.store import NodeInfo
from quorate.postgresql.record import MEMBER_COUNT_MAX

_LAG_COUNT_MAX: Final = 10_000
"""A node that is more entries behind is not ready."""
_LAG_BYTES_MAX: Final = 16 << 20
"""Commits would wait noticeably for a standby that is further behind."""
_STOPPED: Final = "this node has stopped; its log has the reason"


def probe(path: str, info: NodeInfo) -> tuple[int, str] | None:
    """Return the status and text of a probe; None if the path is not a probe."""
    fine = "ok"
    if path == "/live":  # never depends on peers: restarting a node does not restore a quorum
        problem = None
    elif path == "/health":
        problem = _joined(_faults(info)) or _joined(islice(_obstacles(info), 1))
        risks = _joined([*_risks(info), *_refusing_port(info), *_failing_backups(info)])
        fine += risks and f", but {risks}"
    elif path == "/ready":
        problem = _readiness_problem(info)
    elif path == "/in-sync":
        problem = _readiness_problem(info) or _copy_problem(info)
    elif path.startswith("/ready/"):
        problem = _keyspace_problem(info, path.removeprefix("/ready/"))
    elif path == "/postgresql/ready":
        problem = _port_problem(info)
    elif path == "/postgresql/primary":
        problem = _port_problem(info) or _primary_problem(info)
    else:
        return None
    if info.has_stopped:
        problem = _STOPPED
    return (503, problem) if problem else (200, fine)


def health_findings(info: NodeInfo) -> list[Problem]:
    """Return all that `/health` can say. The probe itself gives only the first kind of reason that it finds."""
    stopped = [Problem(_STOPPED, effect="clients must use other nodes")] if info.has_stopped else []
    return [*stopped, *_faults(info), *_obstacles(info), *_risks(info)]


def _joined(problems: Iterable[Problem]) -> str:
    return "; ".join(problem.text for problem in problems)


def _faults(info: NodeInfo) -> Iterator[Problem]:
    """Yield what is broken on the node itself."""
    for text in info.failures:
        yield Problem(text, "QuorateBackgroundFailure")
    for text in info.ailments:
        yield Problem(text, effect="clients use other nodes")


def _obstacles(info: NodeInfo) -> Iterator[Problem]:
    """Yield why a node cannot do the work of its role."""
    refusal = None if info.role == "witness" else info.write_refusal  # a witness always refuses writes
    if info.counters.get("disk_is_full") and not refusal:
        yield Problem("no space is left on this node's disk", "QuorateDiskFull")
    if info.role != "edge" and (text := quorum_problem(info)):
        yield Problem(text, "QuorateNoLeader")
    if refusal:
        yield Problem(refusal, "" if info.has_stopped else "QuorateDiskFull", effect="this node refuses writes")


def _risks(info: NodeInfo) -> Iterator[Problem]:
    """Yield what does not keep a node from working."""
    if info.counters.get("disk_is_short"):
        yield Problem("the disk is short of space", "QuorateDiskShort")
    for text in info.repairs:
        yield Problem(text, effect="the cluster has less reserve until that is repaired")
    for text in info.clock_problems:
        yield Problem(text, "QuorateClockWrong")
    for text in info.recent_failures:
        yield Problem(text, "QuorateBackgroundFailure")
    for peer in info.peers:
        if not peer.reachable:
            yield Problem(
                f"node {peer.node} is not reachable", "QuoratePeerUnreachable", effect=effect_of_absence(info)
            )
    for node in info.behind:
        yield Problem(f"node {node} is not in sync, so it cannot take over", "QuorateReplicaBehind")


def effect_of_absence(info: NodeInfo) -> str:
    """Return what it means for the site that some peers are not reachable."""
    if info.tolerated_failure_count is None:
        return ""
    if info.tolerated_failure_count < 0:
        return "this node has no majority, so it serves no writes"
    return "writes go on" if info.tolerated_failure_count else "writes go on; one more failure stops them"


def _failing_backups(info: NodeInfo) -> Iterator[Problem]:
    """A restart would not help. The cause is left out, because a probe needs no password."""
    for text in info.backup_problems:
        yield Problem(f"backups: {text.partition(':')[0]}")


def _refusing_port(info: NodeInfo) -> Iterator[Problem]:
    """The node's other ports work meanwhile. `health_findings` leaves this to the problems of PostgreSQL."""
    if info.postgresql is not None and info.postgresql.port_refusal:
        yield Problem(f"the port of PostgreSQL refuses connections, because {info.postgresql.port_refusal}")


def _readiness_problem(info: NodeInfo) -> str | None:
    lag_count = info.commit_index - info.applied_index + info.counters.get("entries_missing", 0)
    slow = f"{lag_count} entries behind" if lag_count > _LAG_COUNT_MAX else None
    # The commit index of such a node is as old as its state.
    late = "it is receiving a snapshot" if info.counters.get("snapshots_receiving") else None
    # With a full disk, this node misses committed entries, and linearizable reads wait for them.
    full = info.write_refusal if info.counters.get("disk_is_full") else None
    return "; ".join(info.ailments) or _problem(info) or full or late or slow


def _copy_problem(info: NodeInfo) -> str | None:
    """Return why commits could not rely on this node's PostgreSQL if another node stopped now."""
    own = info.postgresql
    if own is None or not (own.is_listening or own.port_refusal):  # the node has no [postgresql]
        return None
    if not own.activity:
        return "the supervisor of its PostgreSQL is starting"
    # An update that adds PostgreSQL must reach a majority before that is created.
    needs_no_copy = not own.version or info.standing == "spare" or len(own.members) == MEMBER_COUNT_MAX
    if info.node not in own.members:
        return None if needs_no_copy else f"its copy of PostgreSQL does not count yet ({own.activity})"
    if not own.is_serving or own.load is None:
        return "PostgreSQL has no primary that answers this node"
    if own.primary == info.node:
        return _primary_problem(info)
    if (lag_bytes := own.load.replay_lag_bytes.get(info.node)) is None or own.activity != "standby":
        return f"its copy of PostgreSQL does not stream ({own.activity})"
    return f"its copy of PostgreSQL is {lag_bytes:,} bytes behind" if lag_bytes > _LAG_BYTES_MAX else None


def _port_problem(info: NodeInfo) -> str | None:
    """A port that holds connections for the next primary is ready: a proxy without any ready port would fail them."""
    if refusal := _joined(_refusing_port(info)):
        return refusal
    return None if info.postgresql and info.postgresql.is_listening else "this node has no port for PostgreSQL"


def _primary_problem(info: NodeInfo) -> str | None:
    own = info.postgresql
    if own is None or not own.is_serving:
        return "PostgreSQL has no primary now"
    if own.primary != info.node:
        return f"the primary is on node {own.primary}"
    return None if own.activity == "primary" else f"the server of this node is {own.activity}"


def _problem(info: NodeInfo) -> str | None:
    """Return why a node cannot serve requests now, or None if it can."""
    if info.role == "edge":
        return "an edge node serves only multi-leader keyspaces; use /ready/KEYSPACE"
    return "a witness serves no clients; use /health" if info.role == "witness" else quorum_problem(info)


def quorum_problem(info: NodeInfo) -> str | None:
    """Return why a node has no contact with a leader, or None if it has."""
    if info.lacks_quorum:
        return f"no quorum: nodes {[peer.node for peer in info.peers if not peer.reachable]} are not reachable"
    if info.leader is None:
        if info.why_no_leader:
            return f"no leader is known to this node: {info.why_no_leader}"
        return f"no leader is known (this node is {info.role} in term {info.term})"
    if info.role != "leader" and info.peers:
        leader = next((peer for peer in info.peers if peer.node == info.leader), None)
        if leader is not None and not leader.reachable:
            return f"the leader, node {info.leader}, is not reachable from this node"
    return None


def _keyspace_problem(info: NodeInfo, name: str) -> str | None:
    """Return why a node cannot serve a keyspace now, or None if it can. Leaderless keyspaces need no leader."""
    keyspace = next((one for one in info.keyspaces if one.name == name), None)
    if keyspace is None:
        return f"there is no keyspace {name!r}"
    if not keyspace.is_leaderless:
        return _problem(info)
    return None if keyspace.counters.get("topology_version") else "this node does not yet know which nodes hold it"
