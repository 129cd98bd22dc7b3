"""Collects the `Overview` of a node on request. It reads only local state, so it also works without a quorum."""

from collections import Counter
from collections.abc import Iterable, Iterator
from heapq import nlargest
from itertools import islice
from typing import Final

import msgspec

from quorate.base.common.backend import Problem
from quorate.base.common.problems import OTHER_ALERT, meaning_of, sentence_of
from quorate.kernel import MILLISECOND
from quorate.node.doors.http import GroupRow, Overview, RangeRow, render_metrics
from quorate.node.server.config import Config
from quorate.node.server.deleting_settings import overruled_settings
from quorate.node.server.drills import Drills
from quorate.node.server.event_log import recent_events
from quorate.node.server.history import History, leader_change_count, request_totals
from quorate.node.server.node import Node
from quorate.node.server.problems import problems_of
from quorate.node.server.queue_census import WORKFLOW, QueueCensus, is_of_runs
from quorate.node.server.raft_recovery import BACKUP_TIMES
from quorate.node.store import tenure_counts

_RANGE_COUNT_MAX: Final = 50
_SLOW_COUNT_MAX: Final = 128
_SHOWN_SAMPLE_COUNT: Final = 61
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
        "leader_changes": leader_change_count(node),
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

    info = node.info()
    info.overruled_settings = list(overruled_settings(node.context, node.first.configuration.voters))
    overview = Overview(
        info,
        numbers | totals,
        cluster=node.config.cluster,
        samples=list(history.samples)[-_SHOWN_SAMPLE_COUNT:],
        drill=drills.kind if node.config.drills else None,
        time_ms=node.env.clock.wall_ns() // MILLISECOND,
        ranges=list(_ranges(node)),
        histograms=[(*key, histogram) for key, histogram in node.timings.histograms.items()],
        slow=list(islice(node.timings.slow, _SLOW_COUNT_MAX)),
        has_names=has_names,
        queues=table(queue for queue in queues if not is_of_runs(queue[0])),
        workflows=table((name.removeprefix(WORKFLOW), row) for name, row in queues if is_of_runs(name)),
        locks=table(tenure for space in spaces for tenure in tenure_counts(space)),
        events=recent_events() if has_names else [],
    )
    for group in groups:
        members, unapplied_count = group.configuration, max(0, group.commit_index - group.state.applied_index)
        overview.groups.append(GroupRow(group.group, group.leader, members.voters, members.learners, unapplied_count))
    overview.problems = problems_of(overview, list(history.samples), dict(queues))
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


def alerts_of(problems: Iterable[Problem]) -> list[tuple[str, str, str]]:
    """Return those that fail `quorate status --check`, for the console and the metrics; the most severe first."""
    alerts = [
        (one.alert or OTHER_ALERT, meaning_of(one).severity, sentence_of(one)) for one in problems if not one.is_note
    ]
    return sorted(alerts, key=lambda alert: _SEVERITIES.index(alert[1]))
