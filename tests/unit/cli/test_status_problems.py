"""`quorate status` has words for every alert and every finding of `/health`."""

import json
import re
import time
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from typer.testing import CliRunner

from quorate.base.common.backend import NodeInfo, PeerInfo
from quorate.base.common.problems import MEANINGS, meaning_of
from quorate.cli.access import Access
from quorate.cli.app import app
from quorate.cli.problems import find_problems
from quorate.kernel.errors import Refused, Unreachable
from quorate.node.doors.http import GroupRow, Overview, Sample, probe
from quorate.node.server.backup_writer import FORKED
from quorate.node.server.postgresql import describe_postgresql
from quorate.node.server.problems import problems_of
from quorate.node.server.queue_census import _FailedRuns
from quorate.postgresql.channel import Report, SlotReport
from quorate.postgresql.record import Entry, Record

ALERTS = re.findall(r"alert: Quorate(\w+)", (Path(__file__).parents[3] / "monitoring/alerts.yml").read_text())
NOW_S, DAY_S = int(time.time()), 86_400
PEER = PeerInfo(node=2, address="", reachable=True, match_index=5)
AWAY = msgspec.structs.replace(PEER, reachable=False)


def info_of(**fields):
    plain = {"node": 1, "role": "leader", "leader": 1, "leader_address": None, "term": 1, "peers": [PEER]}
    return NodeInfo(**plain | {"commit_index": 5, "applied_index": 5, "counters": {}, "version": "9.0.0"} | fields)


def history(count=1, *, falling_bytes=0, **fields):
    quiet = dict.fromkeys(("time_ms", "request_count", "failed_count", "pending_count", "request_ns", "sync_ns"), 0)
    return [Sample(**quiet | fields, free_bytes=10**9 - falling_bytes * step) for step in range(count)]


def status(*, numbers=None, samples=(), queue=None, groups=(), drill=None, **fields):
    """Return the reply of a node of this release."""
    overview = Overview(info_of(**fields), numbers or {}, time_ms=NOW_S * 1_000, groups=list(groups), drill=drill)
    queues = {"private": {"ready": 0, "workers": 0, "failed": 0} | (queue or {})}
    problems = problems_of(overview, samples, queues)
    return json.loads(msgspec.json.encode(msgspec.structs.asdict(overview.node) | {"problems": problems}))


def events(**counts):
    return status(samples=history(events=counts))


def ago(span_s, *names, **counters):
    return status(counters=counters, numbers={f"{name}_time_ms": (NOW_S - span_s) * 1_000 for name in names})


def never_tested(day_count):
    return status(numbers={"backup_time_ms": NOW_S * 1_000, "start_time_ms": (NOW_S - day_count * DAY_S) * 1_000})


def expiry(name, day_count):
    return status(numbers={f"{name}_expiry_time_seconds": NOW_S + day_count * DAY_S})


def postgresql(*, entry=None, record=None, lags=None, slot=None, notes=(), has_majority=True, **load):
    """Return the reply of the primary of three members."""
    entries = dict.fromkeys((1, 2, 3), Entry("", "", **entry or {})) | dict.fromkeys((2, 3), Entry("", ""))
    fields = {"primary": 1, "is_serving": True, "has_served": True, "members": (1, 2, 3), "nodes": entries}
    lags = {2: 0, 3: 0} if lags is None else lags
    load = json.dumps(load | {"replay_lag_s": lags, "replay_lag_bytes": dict.fromkeys(lags, 0)})
    slots = (SlotReport(name="feed", database="shop", **slot),) if slot else ()
    stored = SimpleNamespace(
        last_known=lambda: Record(secret="", **fields | (record or {})),
        removed=tuple,
        report=Report(
            activity="primary", is_listening=True, session_count_max=200, load=load, slots=slots, notes=list(notes)
        ),
    )
    config = SimpleNamespace(node=1, postgresql=SimpleNamespace(listen="db:5432", read_listen=""))
    return status(postgresql=describe_postgresql(stored, config, has_majority=has_majority))


# Alert, words, and the replies of the nodes; None for one that is down.
CASES = [
    ("NoLeader", "no leader is known", [status(leader=None, role="candidate")]),
    ("NoLeader", "no leader of group 2", [status(groups=[GroupRow(2, None, (), (), 0)])]),
    ("MajorityDown", "no status from 1 of the 2", [status(), None]),
    ("ScrapeFailed", "no status from 1 of the 3", [status(), status(), None]),
    ("FastErrorBurn", "2 of the last 100", [status(samples=history(request_count=100, failed_count=2))]),
    (
        "SlowErrorBurn",
        "600 of 300,000 requests",
        [status(numbers={"requests_failed": 600}, samples=history(300, request_count=1_000, failed_count=2))],
    ),
    ("DiskFull", "no space", [status(counters={"disk_is_full": 1})]),
    ("DiskFull", "most disks are short", [status(write_refusal="most disks are short")]),
    ("DiskShort", "short of space", [status(counters={"disk_is_short": 1})]),
    ("DiskShort", "full within a day", [status(samples=history(1_800, falling_bytes=30_000))]),
    ("HistorySplit", "two committed histories", [status(counters={"history_is_split": 1})]),
    ("CertificateCritical", "within two days", [expiry("certificate", 1)]),
    ("CertificateExpiring", "in 9 days", [expiry("certificate", 9)]),
    ("RevocationListExpiring", "revocation list", [expiry("revocation_list", 1)]),
    ("PeerUnreachable", "node 2 is not reachable", [status(peers=[AWAY])]),
    ("DataDamaged", "lost or damaged", [status(counters={"is_rejoining": 1})]),
    ("DataDamaged", "has lost its data", [events(last_admission=1)]),
    ("BackgroundFailure", "the timer fails", [status(failures=["the timer fails"])]),
    ("ClockWrong", "9 s ahead", [status(clock_problems=["9 s ahead"])]),
    ("ClockWrong", "has jumped", [events(clock_jumps=1)]),
    ("LeaderFlapping", "changed 5 times", [events(leader_changes=5)]),
    ("SlowRequests", "over 500 ms", [status(samples=history(2, request_ns=10**9))]),
    ("SlowDisk", "over 100 ms", [status(samples=history(2, sync_ns=10**9))]),
    ("SlowDisk", "slow or hang", [status(counters={"disk_is_slow": 1})]),
    ("ApplyLag", "10,001 entries behind", [status(commit_index=10_006, peers=[])]),
    ("ReplicaBehind", "node 2 is not in sync", [status(behind=(2,))]),
    ("ReplicaBehind", "node 2 lacks 10,001", [status(commit_index=10_006, applied_index=10_006)]),
    ("QueueUnattended", "no workers: 1", [status(queue={"ready": 7})]),
    ("MixedVersions", "different versions", [status(), status(version="8.0.0")]),
    ("UpgradeNotFinalized", "rollout finalize", [status(format=4, format_max=5)]),
    ("AccessDenied", "21 logins have failed", [events(failed_logins=21)]),
    ("AccessDenied", "21 requests were denied", [events(requests_denied_total=21)]),
    ("LoginsDiffer", "lost its password", [status(login_problems=["it has lost its password"])]),
    ("TrailIncomplete", "lost 3 security events", [events(trail_lost_total=3)]),
    ("QuotaNearlyUsed", "used to 95 %", [status(counters={"quota_used_percent": 95})]),
    ("ConnectionsNearlyUsed", "90 % of the connections", [status(counters={"connections_used_percent": 90})]),
    ("ReloadFailed", "refused a new configuration", [status(numbers={"config_reload_failed": 1})]),
    ("BackupForked", f"backups: {FORKED}", [status(backup_problems=[FORKED])]),
    ("BackupStale", "27 hours old", [ago(27 * 3_600, "backup")]),
    ("BackupStale", "archived for 16 minutes", [ago(16 * 60, "backup_log")]),
    ("ArchiveBehind", "archived for 16 minutes", [ago(16 * 60, "backup_log", backup_problems=0)]),
    ("ArchiveBehind", "a quarter of its room", [ago(180, "backup_log", archive_wal_used_percent=25)]),
    ("RestoreUntested", "nine days", [ago(10 * DAY_S, "restore_test")]),
    ("RestoreUntested", "nine days", [never_tested(10)]),
    ("RestoreUntested", "in the future", [ago(-DAY_S, "restore_test")]),
    ("RunsPaused", "wait for a person: 2", [status(queue={"runs_paused": 2})]),
    ("RunsFailed", "failed recently: 2", [status(queue={"recently_failed": 2})]),
    ("TicketsWaiting", "has waited", [status(tickets=["has waited"], counters={"oldest_ticket_ms": 61_000})]),
    ("SqlBlocked", "open for 31 s", [status(numbers={"sql_oldest_blocker_ms": 31_000})]),
    ("PostgresqlDown", "will serve when", [postgresql(record={"is_serving": False})]),
    ("PostgresqlDiskShort", "node 1 is short", [postgresql(entry={"is_short_of_space": True})]),
    ("PostgresqlWraparound", "a billion", [postgresql(transaction_id_age=10**9 + 1)]),
    ("PostgresqlStandbyBehind", "node 3 does not replicate", [postgresql(lags={2: 0})]),
    ("PostgresqlStandbyBehind", "node 2 is over a minute", [postgresql(lags={2: lag_s, 3: 0}) for lag_s in (61, 62)]),
    ("PostgresqlConnections", "its 200 connections", [postgresql(connection_count=180)]),
    ("PostgresqlLongTransaction", "process 7", [postgresql(oldest_transaction_s=3_601, oldest_transaction_pid=7)]),
    ("PostgresqlBlocked", "behind a prepared", [postgresql(longest_block_s=31)]),
    ("PostgresqlSlotLost", "feed is lost: why", [postgresql(slot={"loss": "why", "exists": False})]),
    ("PostgresqlSlotLost", "feed was lost and created again", [postgresql(slot={"loss": "why"})]),
    ("PostgresqlSlotAtRisk", "feed, because why", [postgresql(slot={"risk": "why", "has_failover": True})]),
    ("PostgresqlSlotForgotten", "feed has not advanced", [postgresql(slot={"is_forgotten": True})]),
    ("PostgresqlDegraded", "lacks the extension", [postgresql(entry={"lacks": "the extension"})]),
    ("PostgresqlDegraded", "only the nodes [2]", [postgresql(record={"settings_of_nodes": {2: {}}})]),
    ("PostgresqlDegraded", "only node 1 has a copy", [postgresql(record={"members": (1,)}, lags={})]),
    ("Drill", "isolate ends in 9 s", [status(drill="isolate", numbers={"drill_remaining_seconds": 9})]),
    ("DeadLetters", "all their attempts: 4", [status(queue={"failed": 4})]),
    ("WorkUndone", "a week behind: 2", [status(counters={"overdue_streams": 2})]),
    ("WorkUndone", "no worker knows: 2", [status(counters={"unknown_tasks": 2})]),
    ("WorkUndone", "reached no run: 3", [status(counters={"undelivered_tickets": 3})]),
    ("Restarted", "has restarted", [events(restarts=1)]),
]


def problems_in(replies):
    return find_problems([reply for reply in replies if reply], silent_count=replies.count(None))


def test_every_alert_has_words():
    """A new rule needs its condition in `node/server/problems.py` or `cli/problems.py`, and a case here."""
    assert {alert for alert, _words, _replies in CASES} == set(ALERTS) == MEANINGS.keys()


@pytest.mark.parametrize(("alert", "words", "replies"), CASES, ids=[case[0] for case in CASES])
def test_the_condition_of_an_alert_gives_one_problem(alert, words, replies):
    (problem,) = problems_in(replies)
    assert problem.alert == f"Quorate{alert}"
    assert words in problem.text
    assert "private" not in problem.text
    assert meaning_of(problem).effect


def test_what_stays_within_the_limits_of_the_rules_is_no_problem():
    for reply in (
        status(queue={"ready": 7, "workers": 1, "runs_failed": 3}),
        status(role="witness", write_refusal="a witness serves no clients"),
        status(role="edge", leader=None, groups=[GroupRow(1, None, (), (), 0)]),
        status(samples=history(1_800, falling_bytes=10_000)),
        status(samples=history(60, falling_bytes=10**7)),
        status(samples=history(events={"leader_changes": 9}) + history(450)),
        events(leader_changes=4, failed_logins=20),
        ago(25 * 3_600, "backup", "restore_test"),
        ago(8 * DAY_S, "backup_log"),
        never_tested(8),
        ago(10 * DAY_S, "start"),
        ago(14 * 60, "backup_log", backup_problems=0, archive_wal_used_percent=24),
        ago(60, "backup_log", backup_problems=0, archive_wal_used_percent=50),
        postgresql(lags={2: 60, 3: 0}, connection_count=179, oldest_transaction_s=3_600, longest_block_s=30),
    ):
        assert problems_in([reply]) == []


@pytest.mark.parametrize(
    "fields",
    [
        {"has_stopped": True},
        {"failures": ["one"], "ailments": ["two"]},
        {"lacks_quorum": True, "peers": [AWAY]},
        {"role": "follower", "leader": 2, "peers": [AWAY]},
        {"role": "witness", "counters": {"disk_is_full": 1}},
        {"role": "edge", "leader": None, "write_refusal": "no space"},
        {"repairs": ["one"], "recent_failures": ["two"], "clock_problems": ["three"], "behind": (2,)},
    ],
)
def test_every_finding_of_health_is_a_problem(fields):
    _code, text = probe("/health", info_of(**fields))
    said = "; ".join(problem.text.removeprefix("node 1: ") for problem in problems_in([status(**fields)]))
    assert set(text.removeprefix("ok, but ").split("; ")) <= set(said.split("; "))


def test_a_primary_without_standbys_is_down_although_the_record_says_that_it_serves():
    assert "QuoratePostgresqlDown" in [problem.alert for problem in problems_in([postgresql(lags={})])]


def test_without_a_majority_postgresql_is_not_called_serving():
    reply = postgresql(lags={}, has_majority=False)
    assert not reply["postgresql"]["is_serving"]
    assert "no majority" in str([one.text for one in problems_in([reply]) if one.alert == "QuoratePostgresqlDown"])


def test_health_names_failing_backups_without_their_cause_and_does_not_fail():
    info = info_of(backup_problems=["the log is not archived on node 2: s3://private refuses the key"])
    assert probe("/health", info) == (200, "ok, but backups: the log is not archived on node 2")


def test_a_problem_of_the_cluster_is_shown_once():
    replies = [status(node=node, queue={"failed": 1}, counters={"disk_is_short": 1}) for node in (1, 2)]
    assert [problem.text[:6] for problem in problems_in(replies)] == ["node 1", "jobs t", "node 2"]


def test_a_failed_run_is_recent_for_an_hour_or_until_it_is_restarted():
    runs = _FailedRuns()
    counts = [(2, 0), (2, 60), (2, 61), (3, 500), (3, 501), (2, 502), (3, 503)]
    assert [runs.count_recent(count, minute) for count, minute in counts] == [2, 2, 0, 1, 1, 0, 1]


def run_status(monkeypatch, reply, *options):
    def ask(_access, *args, timeout):
        if reply is None:
            raise Unreachable("it is down")
        if args != (b"STATUS",) and "problems" not in reply:
            raise Refused("wrong number of arguments for 'quorate.status' command")
        return json.dumps(reply)

    monkeypatch.setattr(Access, "ask", ask)
    return CliRunner().invoke(app, ["status", *options])


@pytest.mark.parametrize(
    ("reply", "exit_codes", "words"),
    [
        (status(), [0, 0], "leader"),
        (events(restarts=1), [0, 0], "node 1: it has restarted"),
        (postgresql(notes=["18.2 is installed, but 18.1 still runs"]), [0, 0], "node 1: PostgreSQL: 18.2 is installed"),
        (status(write_refusal="no space"), [0, 1], "node 1: no space [QuorateDiskFull]"),
        (status(counters={"history_is_split": 1}), [1, 1], "histories"),
        (None, [1, 1], "it is down"),
    ],
)
def test_only_check_fails_for_a_problem(monkeypatch, reply, exit_codes, words):
    results = [run_status(monkeypatch, reply, *options) for options in ([], ["--check"])]
    assert [result.exit_code for result in results] == exit_codes
    assert all(words in result.output for result in results)


@pytest.mark.parametrize(
    "reply", [status(version="0.5.0", format=5, format_max=5), {"node": 1}], ids=["0.5.0", "older"]
)
def test_a_node_that_is_too_old_gets_the_advice_to_stop_the_cluster(monkeypatch, reply):
    result = run_status(monkeypatch, reply, "--check")
    assert (result.exit_code, "Stop all nodes, install" in result.output) == (1, True)
