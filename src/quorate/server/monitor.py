"""Collects the `Overview` of a node on request. It reads only local state, so it also works without a quorum."""

from collections import Counter
from collections.abc import Iterable, Iterator
from heapq import nlargest
from itertools import islice
from typing import Final

import msgspec

from quorate.doors.http import GroupRow, Overview, RangeRow, render_metrics
from quorate.kernel import MILLISECOND
from quorate.server.config import Config
from quorate.server.event_log import recent_events
from quorate.server.node import Node
from quorate.store import queue_counts, tenure_counts

_RANGE_COUNT_MAX: Final = 50
_SLOW_COUNT_MAX: Final = 128
_UNAPPLIED_COUNT_MAX: Final = 10_000
_WORKFLOW: Final = "workflow."
# Listed one by one, so that a new setting with a secret is not reported by default.
_REPORTED_SETTINGS: Final = (
    *("node", "data", "peers", "cluster", "join", "group_count", "replication", "audit", "lease_reads", "scripts"),
    *("compress", "listen", "redis", "limits", "timing", "storage", "keyspaces", "nodes", "merges"),
)


def overview_of(node: Node, numbers: dict[str, int | float], *, has_names: bool) -> Overview:
    """Return the state of a node; the names of users' data and the log are included only with `has_names`."""
    groups = [node.audit.group] if node.audit else [replica.group for replica in node.replicas.values()]
    spaces = [replica.state.spaces[0] for replica in node.replicas.values()]
    queues = [queue for space in spaces for queue in queue_counts(space)]
    totals = {} if node.audit else _summed(replica.counters() for replica in node.replicas.values())
    totals.pop("replicas_in_sync", None)
    if not node.first.is_witness:  # it refuses all requests, which must not use the error budget
        totals |= _summed(group.request_counters() for group in groups)
    totals |= {
        "leader_changes": sum(replica.leader_change_count for replica in node.replicas.values()),
        "slow_batches": node.timings.slow_count,
        "state_bytes": sum(part.base.usage.used_bytes for part in node.parts.values()),
        "start_time_ms": node.started_ms,
    }

    def table(rows: Iterable[tuple[str, dict[str, int]]]) -> dict[str, dict[str, int]]:
        named = dict(rows)
        return named if has_names or not named else {"*": _summed(named.values())}

    overview = Overview(
        node.info(),
        numbers | totals,
        cluster=node.config.cluster,
        time_ms=node.env.clock.wall_ns() // MILLISECOND,
        ranges=list(_ranges(node)),
        histograms=[(*key, histogram) for key, histogram in node.timings.histograms.items()],
        slow=list(islice(node.timings.slow, _SLOW_COUNT_MAX)),
        has_names=has_names,
        queues=table(queue for queue in queues if not queue[0].startswith(_WORKFLOW)),
        workflows=table((name.removeprefix(_WORKFLOW), row) for name, row in queues if name.startswith(_WORKFLOW)),
        locks=table(tenure for space in spaces for tenure in tenure_counts(space)),
        events=recent_events() if has_names else [],
    )
    for group in groups:
        members, unapplied_count = group.configuration, max(0, group.commit_index - group.state.applied_index)
        overview.groups.append(GroupRow(group.group, group.leader, members.voters, members.learners, unapplied_count))
    overview.alerts = list(_alerts(overview))
    return overview


def report_of(overview: Overview, config: Config) -> bytes:
    """Return the share of one node in an incident file, as JSON."""
    settings = {name: getattr(config, name) for name in _REPORTED_SETTINGS}
    return msgspec.json.encode({"overview": overview, "metrics": render_metrics(overview).decode(), "config": settings})


def _summed(rows: Iterable[dict[str, int]]) -> dict[str, int]:
    sums: Counter[str] = Counter()
    for row in rows:
        sums.update(row)
    return dict(sums)


def _ranges(node: Node) -> Iterator[RangeRow]:
    for name, part in node.keyspaces.items():
        for one in nlargest(_RANGE_COUNT_MAX, part.ranges(), key=lambda one: (one.requests_per_s, one.size_bytes)):
            yield RangeRow(name, str(one.id), one.leader, one.voters, one.size_bytes, one.requests_per_s)


def _alerts(overview: Overview) -> Iterator[tuple[str, str, str]]:
    """Yield the alerts of `monitoring/alerts.yml` that one node can evaluate without a history."""
    info = overview.node
    if info.role != "learner" and any(group.leader is None for group in overview.groups):  # edge nodes have no leader
        yield "QuorateNoLeader", "page", "This node knows no leader."
    if info.counters["disk_is_full"]:
        yield "QuorateDiskFull", "page", "This node cannot append to its log."
    elif info.counters["disk_is_short"]:
        yield "QuorateDiskShort", "ticket", "The disk of this node is short of space."
    for peer in info.peers:
        if not peer.reachable:
            yield "QuoratePeerUnreachable", "ticket", f"Node {peer.node} does not respond."
    if any(group.unapplied_count > _UNAPPLIED_COUNT_MAX for group in overview.groups):
        yield "QuorateApplyLag", "ticket", "This node is far behind its log."
    if failed_count := sum(counts["failed"] for counts in (*overview.queues.values(), *overview.workflows.values())):
        yield "QuorateDeadLetters", "info", f"Jobs that have used all their attempts: {failed_count:,}."
