"""The metrics of a node in the Prometheus text format.

Source: Prometheus exposition formats, text format 0.0.4.
"""

from collections import Counter
from itertools import accumulate
from typing import Final

from quorate.base.common.backend import PostgresqlInfo
from quorate.kernel import SECOND
from quorate.node.doors.http.metric_names import HELP
from quorate.node.doors.http.overview import REQUEST_KINDS, Overview
from quorate.node.replication import BUCKETS_NS, Histogram

_JOB_STATES: Final = ("ready", "delayed", "blocked", "running", "failed")
_ESCAPES: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})
_ROLES: Final = ("leader", "follower", "candidate", "learner", "witness", "edge")
_BOUNDS: Final = (*(str(bound / SECOND) for bound in BUCKETS_NS), "+Inf")
_PER_DATABASE: Final = {
    "keys": "database_keys",
    "expires": "database_expiring_keys",
    "used": "database_used_bytes",
    "maxmemory": "database_maxmemory_bytes",
}


class _Page:
    """Collects the lines of each metric, which the format requires to be adjacent."""

    def __init__(self) -> None:
        self.families: dict[str, list[str]] = {}

    def put(self, name: str, value: float, suffix: str = "", /, **labels: object) -> None:
        if f"{name}_total" in HELP:
            name += "_total"
        if name not in self.families:
            kind = "histogram" if suffix else "counter" if name.endswith("_total") else "gauge"
            self.families[name] = [f"# HELP quorate_{name} {HELP.get(name, name)}", f"# TYPE quorate_{name} {kind}"]
        pairs = ",".join(f'{label}="{str(text).translate(_ESCAPES)}"' for label, text in labels.items() if text != "")
        self.families[name].append(f"quorate_{name}{suffix}{pairs and '{' + pairs + '}'} {value}")

    def put_histogram(self, name: str, histogram: Histogram, **labels: str) -> None:
        for bound, count in zip(_BOUNDS, accumulate(histogram.counts), strict=True):
            self.put(name, count, "_bucket", **labels, le=bound)
        self.put(name, histogram.sum_ns / SECOND, "_sum", **labels)
        self.put(name, sum(histogram.counts), "_count", **labels)


def render_metrics(overview: Overview) -> bytes:
    """Return the body of `/metrics`."""
    page = _Page()
    _put_node(page, overview)
    _put_data(page, overview)
    if overview.node.postgresql is not None:
        _put_postgresql(page, overview.node.postgresql)
    for kind, keyspace, histogram in overview.histograms:
        if kind in REQUEST_KINDS:
            page.put_histogram("request_duration_seconds", histogram, kind=kind, keyspace=keyspace)
        else:
            page.put_histogram(f"{kind}_duration_seconds", histogram, keyspace=keyspace)
    return "".join(f"{line}\n" for _name, lines in sorted(page.families.items()) for line in lines).encode()


def _put_node(page: _Page, overview: Overview) -> None:
    info = overview.node
    page.put("node_id", info.node)
    page.put("build_info", 1, version=info.version)
    page.put("replicas_behind", len(info.behind))
    page.put("leader_id", info.leader or 0)
    page.put("term", info.term)
    page.put("commit_index", info.commit_index)
    page.put("applied_index", info.applied_index)
    page.put("problems", len(overview.alerts))
    for (alert, severity), count in Counter(alert[:2] for alert in overview.alerts).items():
        page.put("problems_by_alert", count, alert=alert, severity=severity)
    for role in _ROLES:
        page.put("role", int(role == info.role.removeprefix("pre_")), role=role)
    for peer in info.peers:
        page.put("peer_reachable", int(peer.reachable), peer=peer.node)
        page.put("peer_match_index", peer.match_index, peer=peer.node)
        if peer.match_index:
            page.put("peer_lag_entries", max(0, info.commit_index - peer.match_index), peer=peer.node)
    for name, value in (info.counters | overview.numbers).items():
        counted, _, database = name.partition("_db")
        if database.isdigit():
            page.put(_PER_DATABASE[counted], value, database=database)
        elif name.endswith("_ms"):
            page.put(name.removesuffix("_ms") + "_seconds", value / 1_000)
        else:
            page.put(name, value)


def _put_postgresql(page: _Page, info: PostgresqlInfo) -> None:
    page.put("postgresql_is_serving", int(info.can_commit and not info.port_refusal))
    page.put("postgresql_primary_id", info.primary)
    page.put("postgresql_epoch", info.epoch)
    page.put("postgresql_disk_is_short", int(info.is_short_of_space))
    problems = [problem for problem in info.problems if problem.alert == "QuoratePostgresqlDegraded"]
    page.put("postgresql_problems", len(problems))
    page.put("postgresql_slots_lost", len([slot for slot in info.slots if slot.loss]))
    page.put("postgresql_slots_at_risk", len(info.endangered_slots))
    page.put("postgresql_slots_forgotten", len([slot for slot in info.slots if slot.is_forgotten]))
    for slot in info.slots:
        page.put("postgresql_slot_would_survive", int(slot.would_survive), slot=slot.name)
        page.put("postgresql_slot_held_bytes", slot.held_bytes, slot=slot.name)
    if (load := info.load) is None:
        return
    page.put("postgresql_standbys_missing", len(info.missing_standbys))
    for node, lag_bytes in load.replay_lag_bytes.items():
        page.put("postgresql_standby_lag_bytes", lag_bytes, standby=node)
        page.put("postgresql_standby_lag_seconds", load.replay_lag_s[node], standby=node)
    page.put("postgresql_connections", load.connection_count)
    page.put("postgresql_connections_max", info.session_count_max)
    page.put("postgresql_oldest_transaction_seconds", load.oldest_transaction_s)
    page.put("postgresql_blocked_queries", load.blocked_count)
    page.put("postgresql_longest_block_seconds", load.longest_block_s)
    page.put("postgresql_transaction_id_age", load.transaction_id_age)
    for node, age in load.standby_xmin_age.items():
        page.put("postgresql_standby_xmin_age", age, standby=node)


def _put_data(page: _Page, overview: Overview) -> None:
    for group in overview.groups:
        page.put("group_has_leader", int(group.leader is not None), group=group.id)
        page.put("group_unapplied_entries", group.unapplied_count, group=group.id)
    for keyspace in overview.node.keyspaces:
        for name, value in keyspace.counters.items():
            page.put(f"keyspace_{name}", value, keyspace=keyspace.name)
    for row in overview.ranges:
        if row.leader == overview.node.node:
            page.put("range_size_bytes", row.size_bytes, keyspace=row.keyspace, range=row.id)
            page.put("range_requests_per_second", row.requests_per_s, keyspace=row.keyspace, range=row.id)
    for name, counts in overview.workflows.items():
        for field, count in counts.items():
            if field.startswith("runs_"):
                page.put("workflow_runs", count, workflow=name, status=field.removeprefix("runs_"))
    workflows = {f"workflow.{name}": counts for name, counts in overview.workflows.items()}
    for queue, counts in (overview.queues | workflows).items():
        for state in _JOB_STATES:
            page.put("queue_jobs", counts[state], queue=queue, state=state)
        page.put("queue_workers", counts["workers"], queue=queue)
        if overview.has_names:  # a sum falls when a queue is deleted, so it is not a counter
            page.put("queue_done", counts["done"], queue=queue)
