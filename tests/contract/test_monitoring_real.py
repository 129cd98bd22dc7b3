"""Monitoring with real nodes and promtool. Prometheus and Chromium run in tests/acceptance/monitoring."""

import json
import re
import signal
import subprocess
from pathlib import Path

import httpx
import pytest
from typer.testing import CliRunner

from quorate.cli.app import app
from quorate.lab.processes.programs import program

pytestmark = pytest.mark.real

MONITORING = Path(__file__).parents[2] / "monitoring"
# Alert: a series, its values per minute that must and must not fire, and the other series that the rule needs.
CASES = {
    "NoLeader": ("quorate_group_has_leader{}", "0x60", "1x59 0", {}),
    "MajorityDown": ("up{}", "0x60", "1x60", {'up{instance="b",}': "0x60", 'up{instance="c",}': "1x60"}),
    "FastErrorBurn": (
        "quorate_requests_failed_total{}",
        "0+7x60",
        "0+99x20 1980x40",
        {"quorate_requests_total{}": "0+1000x60"},
    ),
    "SlowErrorBurn": ("quorate_requests_failed_total{}", "0+30x60", "0+9x60", {"quorate_requests_total{}": "0+2e4x60"}),
    "SqlBlocked": ("quorate_sql_oldest_blocker_seconds{}", "0x58 45 0", "20x60", {}),
    "DiskFull": ("quorate_disk_is_full{}", "1x60", "0x60", {}),
    "DataDamaged": ("quorate_data_is_damaged{}", "1x60", "0x60", {"quorate_last_admission{}": "3x60"}),
    "HistorySplit": ("quorate_history_is_split{}", "1x60", "0x60", {}),
    "DiskShort": ("quorate_disk_free_bytes{}", "1000-1x60", "2000-1x60", {}),
    "PeerUnreachable": ("quorate_peer_reachable{}", "0x60", "1x57 0x3", {"quorate_leader_id{}": "1x60"}),
    "ScrapeFailed": ("up{}", "0x60", "1x50 0x10", {}),
    "ReplicaBehind": ("quorate_replicas_behind{}", "1x60", "0x60", {"quorate_peer_lag_entries{}": "10000x60"}),
    "QueueUnattended": ("quorate_queue_workers{}", "0x60", "1x60", {'quorate_queue_jobs{state="ready",}': "5x60"}),
    "MixedVersions": ('quorate_build_info{version="1",}', "1x130", "1x99", {'quorate_term{instance="b",}': "1x130"}),
    "BackupForked": ("quorate_backup_is_forked{}", "1x60", "0x60", {}),
    "AccessDenied": ("quorate_requests_denied_total{}", "0+5x60", "0+3x60", {}),
    "CertificateCritical": ("quorate_certificate_expiry_time_seconds{}", "170000x60", "180000x60", {}),
    "CertificateExpiring": ("quorate_certificate_expiry_time_seconds{}", "1200000x60", "1220000x60", {}),
    "RevocationListExpiring": ("quorate_revocation_list_expiry_time_seconds{}", "170000x60", "180000x60", {}),
    "QuotaNearlyUsed": ("quorate_quota_used_percent{}", "90x60", "89x60", {}),
    "ConnectionsNearlyUsed": ("quorate_connections_used_percent{}", "90x60", "89x60", {}),
    "ReloadFailed": ("quorate_tls_reload_failed{}", "1x60", "1x50 0x10", {"quorate_config_reload_failed{}": "0x60"}),
    "BackupStale": ("quorate_backup_log_time_seconds{}", "0x60", "0+60x60", {"quorate_backup_time_seconds{}": "0x60"}),
    "ArchiveBehind": ("quorate_backup_log_time_seconds{}", "0x60", "0+60x60", {"quorate_backup_problems{}": "0x60"}),
    "RestoreUntested": ("quorate_restore_test_time_seconds{}", "-780000x60", "-700000x60", {}),
    "UpgradeNotFinalized": (
        "quorate_format_version{}",
        "2x130",
        "1x130",
        {"quorate_cluster_format_version{}": "1x130"},
    ),
    "TrailIncomplete": ("quorate_trail_lost_total{}", "0x30 1x30", "1x60", {}),
    "Drill": ("quorate_drill_remaining_seconds{}", "9x60", "9x58 0x2", {}),
    "BackgroundFailure": ("quorate_background_failing{}", "1x60", "0x60", {}),
    "ClockWrong": (
        "quorate_clock_error_seconds{}",
        "-5x60",
        "-5x50 0x10",
        {"quorate_log_time_ahead_seconds{}": "2x60"},
    ),
    "LeaderFlapping": ("quorate_groups{}", "1x60", "4x60", {"quorate_leader_changes_total{}": "0+1x60"}),
    "ApplyLag": ("quorate_group_unapplied_entries{}", "10001x60", "10000x60", {}),
    "RunsPaused": ('quorate_workflow_runs{status="paused",}', "1x60", "0x60", {}),
    "RunsFailed": ('quorate_workflow_runs{status="failed",}', "9x90 2x10 3x130", "0x9 9x90 2x130", {}),
    "LoginsDiffer": ("quorate_login_problems{}", "1x60", "0x55 1x5", {}),
    "TicketsWaiting": ("quorate_oldest_ticket_seconds{}", "61x60", "60x60", {}),
    "PostgresqlDown": (
        "quorate_postgresql_is_serving{}",
        "0x60",
        "1x60",
        {'quorate_postgresql_is_serving{instance="b",}': "0x60"},
    ),
    "PostgresqlDiskShort": ("quorate_postgresql_disk_is_short{}", "1x60", "0x60", {}),
    "PostgresqlWraparound": ("quorate_postgresql_transaction_id_age{}", "1000000001x60", "1000000000x60", {}),
    "PostgresqlStandbyBehind": (
        "quorate_postgresql_standby_lag_seconds{}",
        "61x60",
        "60x60",
        {"quorate_postgresql_standbys_missing{}": "0x57 1x3"},
    ),
    "PostgresqlConnections": (
        "quorate_postgresql_connections{}",
        "180x60",
        "179x60",
        {"quorate_postgresql_connections_max{}": "200x60"},
    ),
    "PostgresqlLongTransaction": ("quorate_postgresql_oldest_transaction_seconds{}", "3601x60", "3600x60", {}),
    "PostgresqlBlocked": ("quorate_postgresql_longest_block_seconds{}", "0x58 45 0", "20x60", {}),
    "PostgresqlSlotLost": ("quorate_postgresql_slots_lost{}", "0x59 1x1", "0x60", {}),
    "PostgresqlSlotAtRisk": ("quorate_postgresql_slots_at_risk{}", "1x60", "0x50 1x10", {}),
    "PostgresqlSlotForgotten": ("quorate_postgresql_slots_forgotten{}", "1x60", "0x60", {}),
    "PostgresqlDegraded": ("quorate_postgresql_problems{}", "1x60", "0x50 1x10", {}),
    "DeadLetters": ('quorate_queue_jobs{state="failed",}', "1x60", "0x60", {}),
    "WorkUndone": ("quorate_overdue_streams{}", "1x60", "0x60", {"quorate_undelivered_tickets{}": "0x60"}),
    "Restarted": ("quorate_start_time_seconds{}", "1x50 2x10", "1x30 2x30", {}),
}
for alert, kind in {"SlowRequests": "request", "SlowDisk": "sync"}.items():
    fast, *slow = (f'quorate_{kind}_duration_seconds_bucket{{le="{bound}",}}' for bound in ("0.1", "1.0", "+Inf"))
    CASES[alert] = (fast, "0+950x60", "0+995x60", dict.fromkeys(slow, "0+1000x60"))


def promtool(*args, text=None):
    command = [program("promtool", package="prometheus"), *args]
    done = subprocess.run(command, input=text, text=True, capture_output=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_an_incident_file_is_written_without_a_quorum_and_has_no_secrets(make_cluster, tmp_path):
    cluster, file = make_cluster(2), tmp_path / "incident.md"
    for node in cluster.nodes.values():
        node.path.write_text('password = "hidden"\nhttp_password = "hidden"\n' + node.path.read_text())
    cluster.start()
    first = cluster.nodes[1]
    cluster.wait(lambda: "leads in term" in first.text(), "a leader", 120)
    cluster.nodes[2].end(signal.SIGKILL)
    cluster.wait(lambda: "lost the link" in first.text(), "the event", 120)
    event = {"time": "2999-01-01T00:00:00.000+00:00", "node": 7, "level": "INFO", "source": "", "message": "as JSON"}
    other = tmp_path / "other.log"
    other.write_text(f'prefix {json.dumps(event)}\n{{"time": torn\n2001-01-01T00:00:00.000+00:00 INFO old: hidden\n')
    logs = [f"--log={path}" for path in (first.log, cluster.nodes[2].log, other)]
    result = CliRunner().invoke(
        app, ["cluster", "incident", str(file), "--at", first.redis, "--admin-password", "tests", *logs]
    )
    for line in ("node 1 of cluster", "node 2 of cluster", "node 7 INFO as JSON"):
        assert file.read_text().count(line) == 1
    assert re.search(r"free MiB\n +\d\d:\d\d( +[\d,.]+){6}\n", file.read_text())
    assert f"no report from {cluster.nodes[2].redis}" in result.output
    for part in ("leads in term", "QuoratePeerUnreachable", "voters [1, 2]", "election_timeout_ms", "quorate_term"):
        assert part in file.read_text()
    assert "hidden" not in file.read_text()
    with httpx.Client(base_url=f"http://{first.http}", timeout=120, trust_env=False) as http:
        assert http.get("/overview").json()["events"] == []
        assert http.get("/overview", headers={"Authorization": "Bearer hidden"}).json()["events"]
        assert "default-src 'self'" in http.get("/").headers["Content-Security-Policy"]
        assert http.get("/overview", headers={"Host": "attacker.test"}).status_code == 403
        promtool("check", "metrics", text=http.get("/metrics").text)


@pytest.mark.slow
def test_each_alert_fires_only_when_it_should(tmp_path):
    """Each case is a job of its own, so this also shows that one cluster does not affect the alerts of another."""
    rules, inputs, checks = MONITORING / "alerts.yml", [], []
    for name in re.findall(r"alert: Quorate(\w+)", rules.read_text()):
        series, bad, good, others = CASES[name]
        for values, expected in ((bad, [{"labels": "{}", "value": 1}]), (good, [])):
            job, given = f'job="quorate-{len(checks)}"', {series: values} | others
            inputs += [{"series": one.replace("}", job + "}"), "values": given[one]} for one in given]
            query = f'count(ALERTS{{alertname="Quorate{name}",alertstate="firing",{job}}})'
            checks.append({"expr": query, "eval_time": "130m" if "x130" in bad else "60m", "exp_samples": expected})
    for panel in json.loads((MONITORING / "dashboard.json").read_text())["panels"]:
        checks += [{"expr": re.sub(r"\$__\w+", "1m", f"({one['expr']}) > 0")} for one in panel.get("targets", ())]
    tests = [{"interval": "1m", "input_series": inputs, "promql_expr_test": checks}]
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(rules)], "tests": tests}))
    promtool("test", "rules", tmp_path / "tests.yml")
