"""What is wrong with a node, in words. `base/common/problems.py` joins these lists, and says what each problem means.

It has the findings of `/health`, and those rules of `monitoring/alerts.yml` that one node can evaluate. The rules that
compare nodes are in `cli/problems.py`. A condition counts at once here, whereas Prometheus waits for it to last.

To add a problem, yield it from `node/doors/http/health.py` if `/health` should name it too, and otherwise from this
file.
"""

from collections.abc import Iterator, Mapping, Sequence
from statistics import linear_regression
from typing import Final

from quorate.base.common.backend import NodeInfo, Problem
from quorate.kernel import MILLISECOND
from quorate.node.doors.http import Overview, Sample, effect_of_absence, health_findings
from quorate.node.server.backup_writer import FORKED
from quorate.node.server.deadlines import deadline_alerts
from quorate.node.server.history import SAMPLE_INTERVAL_S

_MINUTE_S: Final = 60
_HOUR_S: Final = 3_600
_DAY_S: Final = 86_400
_LAG_COUNT_MAX: Final = 10_000
_ERROR_BUDGET: Final = 0.001
_ARCHIVE_WAL_PERCENT_MAX: Final = 25


def problems_of(overview: Overview, samples: Sequence[Sample], queues: Mapping[str, dict[str, int]]) -> list[Problem]:
    """Return the problems of a node, each text once.

    Args:
        overview: The state of the node.
        samples: Its whole history, oldest first. The overview has only the last two minutes.
        queues: The counts of each queue and workflow. The overview may have only their sums.
    """
    info = overview.node
    numbers = info.counters | overview.numbers
    now_s = overview.time_ms / 1_000
    found = (
        *health_findings(info),
        *_of_replication(overview),
        *_of_settings(overview, numbers, now_s),
        *_of_backups(info, numbers, now_s),
        *(info.postgresql.problems if info.postgresql else ()),
        *_of_applications(info, numbers, queues),
        *_of_requests(numbers, samples),
        *_of_trends(numbers, samples),
    )
    by_text: dict[str, Problem] = {}
    for problem in found:
        by_text.setdefault(problem.text, problem)
    return list(by_text.values())


def _of_replication(overview: Overview) -> Iterator[Problem]:
    info = overview.node
    if info.leader is not None:  # otherwise `/health` gives the reason
        for group in overview.groups:
            if group.leader is None:
                yield Problem(f"no leader of group {group.id} is known", "QuorateNoLeader")
    if info.tolerated_failure_count == 0 and any(len(group.voters) == 2 for group in overview.groups):
        text = "only two nodes vote; add a third"
        yield Problem(text, is_of_cluster=True, effect="writes go on; the loss of either node stops them")
    if info.counters.get("history_is_split"):
        yield Problem("acknowledged writes are missing from each of two committed histories", "QuorateHistorySplit")
    if info.counters.get("data_is_damaged") or info.counters.get("is_rejoining"):
        yield Problem("data is lost or damaged, and is not repaired yet", "QuorateDataDamaged")
    if info.counters.get("disk_is_slow"):
        yield Problem("syncs of the log are slow or hang", "QuorateSlowDisk")
    lag_count = max([info.commit_index - info.applied_index, *(group.unapplied_count for group in overview.groups)])
    if lag_count > _LAG_COUNT_MAX and info.role != "witness":
        yield Problem(f"it is {lag_count:,} entries behind its log", "QuorateApplyLag")
    for peer in info.peers:
        if peer.obstacle:
            yield Problem(peer.obstacle, "QuoratePeerUnreachable", effect=effect_of_absence(info))
        if peer.match_index and (missing_count := info.commit_index - peer.match_index) > _LAG_COUNT_MAX:
            yield Problem(f"node {peer.node} lacks {missing_count:,} committed entries", "QuorateReplicaBehind")


def _of_settings(overview: Overview, numbers: Mapping[str, float], now_s: float) -> Iterator[Problem]:
    info = overview.node
    for alert, _severity, text in deadline_alerts(numbers, now_s):
        yield Problem(text, alert)
    for text in info.login_problems:
        yield Problem(text, "QuorateLoginsDiffer")
    for text in info.overruled_settings:
        yield Problem(text, effect="the setting in this node's file has no effect")
    for text in info.alert_problems:
        yield Problem(text, effect="the site works, but you may not be told of its problems")
    if overview.drill:
        yield Problem(f"the drill {overview.drill} ends in {numbers['drill_remaining_seconds']} s", "QuorateDrill")


def _of_backups(info: NodeInfo, numbers: Mapping[str, float], now_s: float) -> Iterator[Problem]:
    def problem(text: str, alert: str = "QuorateBackupStale") -> Problem:
        return Problem(f"backups: {text}", alert, is_of_cluster=True)

    def age_s(time_ms: float | None) -> float:
        return now_s - time_ms / 1_000 if time_ms else 0

    if info.restored_copy:
        yield Problem(info.restored_copy, is_of_cluster=True, is_note=True)
    if info.lacks_backups:
        text = "backups: this cluster has none; under [backups], set `repository`, or declare `wanted = false`"
        yield Problem(text, is_of_cluster=True, effect="the site works, but nothing could be restored")
    for text in info.backup_problems:
        yield problem(text, "QuorateBackupForked") if text.startswith(FORKED) else problem(text)
    backup_age_s = age_s(numbers.get("backup_time_ms", info.restorable_ms))
    if backup_age_s > 26 * _HOUR_S:
        yield problem(f"the last backup is {backup_age_s // _HOUR_S:,.0f} hours old")
    log_age_s, is_configured = age_s(numbers.get("backup_log_time_ms")), "backup_problems" in numbers
    text = f"the log has not been archived for {log_age_s // _MINUTE_S:,.0f} minutes"
    if is_configured and log_age_s > 15 * _MINUTE_S:
        yield problem(text, "QuorateArchiveBehind")
    elif log_age_s > 2 * _MINUTE_S and numbers.get("archive_wal_used_percent", 0) >= _ARCHIVE_WAL_PERCENT_MAX:
        yield problem(f"{text}, and the waiting WAL has used over a quarter of its room", "QuorateArchiveBehind")
    elif 15 * _MINUTE_S < log_age_s < 7 * _DAY_S:  # after a week, `backup follow` is taken to have ended on purpose
        yield problem(text)
    # Without any test, it counts from the start of this node, because each new backup would reset its own age.
    untested_s = max(backup_age_s, age_s(numbers.get("start_time_ms"))) if "backup_time_ms" in numbers else 0
    test_age_s = age_s(numbers.get("restore_test_time_ms")) or untested_s
    if test_age_s > 9 * _DAY_S:
        yield problem("no restore test has passed for nine days", "QuorateRestoreUntested")
    elif "restore_test_time_ms" in numbers and test_age_s < -15 * _MINUTE_S:
        yield problem("the last restore test is dated in the future", "QuorateRestoreUntested")


def _of_applications(
    info: NodeInfo, numbers: Mapping[str, float], queues: Mapping[str, dict[str, int]]
) -> Iterator[Problem]:
    """Yield counts but no names of queues or workflows, because every user may see the problems."""
    for command in info.long_commands:
        yield Problem(
            f"{command.name} has been running in group {command.group} for {command.age_s} s; waiting requests: "
            f"{command.waiting_count}. To end it, run `quorate cluster kill-command`",
            effect="other requests to that group wait",
        )
    if (age_s := numbers.get("sql_oldest_blocker_ms", 0) / 1_000) > 30:
        yield Problem(f"SQL transactions wait for one that has been open for {age_s:.0f} s", "QuorateSqlBlocked")
    if info.needs_owner:
        yield Problem(
            "several projects share their workflows, queues, streams and locks. To separate them, name the one that "
            "keeps what is stored: `quorate cluster owner PROJECT`"
        )
    for text in info.tickets:
        if numbers.get("oldest_ticket_ms", 0) > _MINUTE_S * 1_000:
            yield Problem(text, "QuorateTicketsWaiting")
        else:
            yield Problem(text, is_note=True)
    if count := int(numbers.get("overdue_streams", 0)):
        text = f"streams with a group that is more than a week behind: {count:,}; repair or remove that group"
        yield Problem(text, "QuorateWorkUndone", is_of_cluster=True)
    if count := int(numbers.get("undelivered_tickets", 0)):
        text = f"signals and starts that have committed, but reached no run: {count:,}; see `quorate cluster tickets`"
        yield Problem(text, "QuorateWorkUndone", is_of_cluster=True)
    if count := int(numbers.get("unknown_tasks", 0)):
        text = f"names of waiting Celery tasks that no worker knows: {count:,}; the logs of the workers have them"
        yield Problem(text, "QuorateWorkUndone", is_of_cluster=True)
    rows = queues.values()
    for alert, what, count, command_line in (
        (
            "QuorateQueueUnattended",
            "queues and workflows that have jobs and no workers",
            len([row for row in rows if row["ready"] and not row["workers"]]),
            "queues",
        ),
        ("QuorateDeadLetters", "jobs that have used all their attempts", sum(row["failed"] for row in rows), "queues"),
        (
            "QuorateRunsPaused",
            "paused runs of workflows, which wait for a person",
            sum(row.get("runs_paused", 0) for row in rows),
            "workflows list --status paused",
        ),
        (
            "QuorateRunsFailed",
            "runs of workflows that have failed recently",
            sum(row.get("recently_failed", 0) for row in rows),
            "workflows list --status failed",
        ),
    ):
        if count:
            yield Problem(f"{what}: {count:,}; see `quorate {command_line}`", alert, is_of_cluster=True)


def _last(samples: Sequence[Sample], span_s: int) -> Sequence[Sample]:
    return samples[-(span_s // SAMPLE_INTERVAL_S) :]


def _of_requests(numbers: Mapping[str, float], samples: Sequence[Sample]) -> Iterator[Problem]:
    """Yield the alerts on rates. They have the thresholds of the rules, but cover shorter times."""
    recent = _last(samples, 10)
    failed_count = sum(sample.failed_count for sample in recent)
    request_count = sum(sample.request_count for sample in recent)
    if failed_count > 14.4 * _ERROR_BUDGET * request_count:
        yield Problem(f"{failed_count:,} of the last {request_count:,} requests failed", "QuorateFastErrorBurn")
    if len([sample for sample in recent if sample.request_ns > 500 * MILLISECOND]) > 1:
        yield Problem("more than 1 % of requests take over 500 ms", "QuorateSlowRequests")
    if len([sample for sample in recent if sample.sync_ns > 100 * MILLISECOND]) > 1:
        yield Problem("more than 1 % of log syncs take over 100 ms", "QuorateSlowDisk")
    # The rule needs a long and a short time to fail, and assumes one request per second for three days. Here, these
    # times are the life of the process and the last hour.
    failed_count = sum(sample.failed_count for sample in samples)
    request_count = sum(sample.request_count for sample in samples)
    has_used_budget = numbers.get("requests_failed", 0) > _ERROR_BUDGET * max(numbers.get("requests", 0), 3 * _DAY_S)
    if has_used_budget and failed_count > _ERROR_BUDGET * max(request_count, _HOUR_S):
        text = f"{failed_count:,} of {request_count:,} requests failed within the last hour"
        yield Problem(text, "QuorateSlowErrorBurn")


def _of_trends(numbers: Mapping[str, float], samples: Sequence[Sample]) -> Iterator[Problem]:
    def count(event: str, span_s: int) -> int:
        return sum(sample.events.get(event, 0) for sample in _last(samples, span_s))

    if (change_count := count("leader_changes", 15 * _MINUTE_S)) > 4 * numbers.get("groups", 1):
        yield Problem(f"the leader has changed {change_count:,} times within 15 minutes", "QuorateLeaderFlapping")
    for event, what in (("failed_logins", "logins have failed"), ("requests_denied_total", "requests were denied")):
        if (refused_count := count(event, 5 * _MINUTE_S)) > 20:
            yield Problem(f"{refused_count:,} {what} within 5 minutes; see ACL LOG", "QuorateAccessDenied")
    if lost_count := count("trail_lost_total", _HOUR_S):
        yield Problem(f"the trail has lost {lost_count:,} security events within an hour", "QuorateTrailIncomplete")
    if _fills_disk_within_a_day(samples):
        yield Problem("at the rate of the last hour, the disk will be full within a day", "QuorateDiskShort")
    if count("clock_jumps", 15 * _MINUTE_S):
        yield Problem("the wall clock has jumped within the last 15 minutes", "QuorateClockWrong", is_note=True)
    if count("last_admission", 15 * _MINUTE_S):
        yield Problem("a member has lost its data within the last 15 minutes", "QuorateDataDamaged", is_note=True)
    if count("restarts", 15 * _MINUTE_S):
        yield Problem("it has restarted within the last 15 minutes", "QuorateRestarted", is_note=True)


def _fills_disk_within_a_day(samples: Sequence[Sample]) -> bool:
    if len(samples) * SAMPLE_INTERVAL_S < _HOUR_S:  # a single import would decide a shorter time
        return False
    by_minute = [sample.free_bytes for sample in samples[:: _MINUTE_S // SAMPLE_INTERVAL_S]]
    bytes_per_minute = linear_regression(range(len(by_minute)), by_minute).slope
    return samples[-1].free_bytes + bytes_per_minute * (_DAY_S // _MINUTE_S) < 0
