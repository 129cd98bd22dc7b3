"""Collects the `Overview` of a node on request. It reads only local state, so it also works without a quorum."""

from collections import Counter
from collections.abc import Iterable, Iterator
from heapq import nlargest
from itertools import islice
from typing import Final

import msgspec

from quorate.doors.http import GroupRow, Overview, RangeRow, render_metrics
from quorate.kernel import MILLISECOND
from quorate.server.backup_writer import FORKED
from quorate.server.config import Config
from quorate.server.deadlines import deadline_alerts
from quorate.server.drills import Drills
from quorate.server.event_log import recent_events
from quorate.server.history import History, request_totals
from quorate.server.node import Node
from quorate.server.queue_census import WORKFLOW, QueueCensus
from quorate.server.raft_recovery import BACKUP_TIMES
from quorate.store import tenure_counts

_RANGE_COUNT_MAX: Final = 50
_SLOW_COUNT_MAX: Final = 128
_UNAPPLIED_COUNT_MAX: Final = 10_000
_SHOWN_SAMPLE_COUNT: Final = 61
_JUDGED_SAMPLE_COUNT: Final = 5
_NAMED_COUNT_MAX: Final = 100
_SEVERITIES: Final = ("page", "ticket", "info")
# Listed one by one, so that a new setting with a secret is not reported by default.
_REPORTED_SETTINGS: Final = (
    *("node", "data", "peers", "cluster", "join", "group_count", "replication", "audit", "lease_reads", "scripts"),
    *("compress", "listen", "redis", "limits", "timing", "storage", "keyspaces", "nodes", "merges", "drills", "log"),
    "eviction",
)


def overview_of(
    node: Node,
    numbers: dict[str, int | float],
    history: History,
    drills: Drills,
    census: QueueCensus,
    *,
    has_names: bool,
) -> Overview:
    """Return the state of a node; the names of users' data and the log are included only with `has_names`."""
    groups = [node.audit.group] if node.audit else [replica.group for replica in node.replicas.values()]
    spaces = [replica.state.spaces[0] for replica in node.replicas.values()]
    queues = census.rows().items()
    totals = {} if node.audit else _summed(replica.counters() for replica in node.replicas.values())
    totals.pop("replicas_in_sync", None)
    totals |= {
        **request_totals(node),
        **(node.sql.numbers() if node.sql else {}),
        "drill_remaining_seconds": drills.remaining_s,
        "leader_changes": sum(replica.news.leader_change_count for replica in node.replicas.values()),
        "slow_batches": node.timings.slow_count,
        "state_bytes": sum(part.base.usage.used_bytes for part in node.parts.values()),
        "start_time_ms": node.started_ms,
    }
    for key in BACKUP_TIMES:
        if isinstance(time := node.members.query([b"GET", key]), bytes) and time.isdigit() and int(time[:19]):
            totals[f"{key.decode().removeprefix('backup:')}_time_ms"] = int(time[:19])

    def table(rows: Iterable[tuple[str, dict[str, int]]]) -> dict[str, dict[str, int]]:
        named = dict(rows)
        if len(named) > (count_max := _NAMED_COUNT_MAX * len(spaces)):
            rest = sorted(named, key=lambda name: (name != "*", _urgency(named[name])), reverse=True)[count_max:]
            named["*"] = _summed(map(named.pop, rest))
        return named if has_names or not named else {"*": _summed(named.values())}

    overview = Overview(
        node.info(),
        numbers | totals,
        cluster=node.config.cluster,
        samples=list(history.samples)[-_SHOWN_SAMPLE_COUNT:],
        drill=drills.kind if node.config.drills else None,
        time_ms=node.env.clock.wall_ns() // MILLISECOND,
        ranges=list(_ranges(node)),
        histograms=[(*key, histogram) for key, histogram in node.timings.histograms.items()],
        slow=list(islice(node.timings.slow, _SLOW_COUNT_MAX)),
        has_names=has_names,
        queues=table(queue for queue in queues if not queue[0].startswith(WORKFLOW)),
        workflows=table((name.removeprefix(WORKFLOW), row) for name, row in queues if name.startswith(WORKFLOW)),
        locks=table(tenure for space in spaces for tenure in tenure_counts(space)),
        events=recent_events() if has_names else [],
    )
    for group in groups:
        members, unapplied_count = group.configuration, max(0, group.commit_index - group.state.applied_index)
        overview.groups.append(GroupRow(group.group, group.leader, members.voters, members.learners, unapplied_count))
    overview.alerts = sorted((*_alerts(overview), *_trends(overview)), key=lambda one: _SEVERITIES.index(one[1]))
    return overview


def report_of(overview: Overview, config: Config, history: History) -> bytes:
    """Return the share of one node in an incident file, as JSON."""
    overview.samples = list(history.samples)
    settings = {name: getattr(config, name) for name in _REPORTED_SETTINGS}
    return msgspec.json.encode({"overview": overview, "metrics": render_metrics(overview).decode(), "config": settings})


def _urgency(counts: dict[str, int]) -> tuple[bool, int]:
    is_stuck = counts.get("failed") or counts.get("paused") or (counts.get("ready") and not counts.get("workers"))
    return bool(is_stuck), counts.get("ready", 0)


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
        yield "QuorateNoLeader", "page", f"This node knows no leader: {info.why_no_leader or 'in one of its groups'}."
    if info.counters["disk_is_full"]:
        yield "QuorateDiskFull", "page", "This node cannot append to its log."
    elif info.counters["disk_is_short"]:
        yield "QuorateDiskShort", "ticket", "The disk of this node is short of space."
    if info.counters.get("history_is_split"):
        yield "QuorateHistorySplit", "page", "The cluster has two committed histories; `quorate status` shows both."
    if info.counters.get("data_is_damaged") or info.counters.get("is_rejoining"):
        yield "QuorateDataDamaged", "ticket", "Data is lost or damaged; `quorate status` shows the repair."
    if info.counters.get("disk_is_slow"):
        yield "QuorateSlowDisk", "ticket", "The disk of this node is slow or hangs."
    for problem in (*info.failures, *info.recent_failures):
        yield "QuorateBackgroundFailure", "ticket", f"On this node, {problem}."
    for problem in info.backup_problems:
        alert = "QuorateBackupForked" if problem.startswith(FORKED) else "QuorateBackupStale"
        yield alert, "ticket", f"Backups: {problem}."
    for problem in info.clock_problems:
        yield "QuorateClockWrong", "ticket", f"On this node, {problem}."
    for problem in info.login_problems:
        yield "QuorateLoginsDiffer", "ticket", f"Node {info.node}: {problem}."
    for peer in info.peers:
        if not peer.reachable:
            yield "QuoratePeerUnreachable", "ticket", f"Node {peer.node} does not respond."
    for node in info.behind:
        yield "QuorateReplicaBehind", "ticket", f"Node {node} is not in sync, so it cannot take over."
    numbers = info.counters | overview.numbers
    yield from deadline_alerts(numbers, overview.time_ms / 1_000)
    if (age_s := numbers.get("sql_oldest_blocker_ms", 0) / 1_000) > 30:
        yield "QuorateSqlBlocked", "ticket", f"SQL transactions wait for one that has been open for {age_s:.0f} s."
    if (age_s := numbers.get("oldest_ticket_ms", 0) / 1_000) > 60:
        yield "QuorateTicketsWaiting", "ticket", f"A ticket in PostgreSQL has waited for {age_s:.0f} s."
    if overview.drill:
        yield "QuorateDrill", "info", f"{overview.drill} ends in {overview.numbers['drill_remaining_seconds']} s."
    if any(group.unapplied_count > _UNAPPLIED_COUNT_MAX for group in overview.groups):
        yield "QuorateApplyLag", "ticket", "This node is far behind its log."
    if failed_count := sum(counts["failed"] for counts in (*overview.queues.values(), *overview.workflows.values())):
        yield "QuorateDeadLetters", "info", f"Jobs that have used all their attempts: {failed_count:,}."
    if paused_count := sum(counts["paused"] for counts in overview.workflows.values()):
        yield "QuorateRunsPaused", "ticket", f"Runs of workflows that wait for a person: {paused_count:,}."


def _trends(overview: Overview) -> Iterator[tuple[str, str, str]]:
    """Yield the alerts on rates. They have the thresholds of the rules, but cover only the last ten seconds."""
    recent = overview.samples[-_JUDGED_SAMPLE_COUNT:]
    failed_count, request_count = sum(one.failed_count for one in recent), sum(one.request_count for one in recent)
    if failed_count > 0.0144 * request_count:
        yield "QuorateFastErrorBurn", "page", f"{failed_count:,} of the last {request_count:,} requests failed."
    if sum(one.request_ns > 500 * MILLISECOND for one in recent) > 1:
        yield "QuorateSlowRequests", "ticket", "More than 1 % of requests take over 500 ms."
    if sum(one.sync_ns > 100 * MILLISECOND for one in recent) > 1:
        yield "QuorateSlowDisk", "ticket", "More than 1 % of log syncs take over 100 ms."
