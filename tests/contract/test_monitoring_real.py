"""Monitoring with real nodes. The soak tests need Debian's packages prometheus and chromium."""

import json
import signal
import subprocess
from pathlib import Path

import httpx
import pytest
import yaml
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
    "SlowErrorBurn": ("quorate_requests_failed_total{}", "0+3x60", "0+1x60", {"quorate_requests_total{}": "0+2000x60"}),
    "DiskFull": ("quorate_disk_is_full{}", "1x60", "0x60", {}),
    "DiskShort": ("quorate_disk_free_bytes{}", "1000-1x60", "2000-1x60", {}),
    "PeerUnreachable": ("quorate_peer_reachable{}", "0x60", "1x57 0x3", {}),
    "LeaderFlapping": ("quorate_groups{}", "1x60", "4x60", {"quorate_leader_changes_total{}": "0+1x60"}),
    "ApplyLag": ("quorate_group_unapplied_entries{}", "10001x60", "10000x60", {}),
    "DeadLetters": ('quorate_queue_jobs{state="failed",}', "1x60", "0x60", {}),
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
    result = CliRunner().invoke(app, ["incident", str(file), "--at", first.redis, "--admin-password", "tests"])
    assert f"no report from {cluster.nodes[2].redis}" in result.output
    for part in ("leads in term", "QuoratePeerUnreachable", "voters [1, 2]", "election_timeout_ms", "quorate_term"):
        assert part in file.read_text()
    assert "hidden" not in file.read_text()
    with httpx.Client(base_url=f"http://{first.http}", timeout=120, trust_env=False) as http:
        assert http.get("/overview").json()["events"] == []
        assert http.get("/overview", headers={"Authorization": "Bearer hidden"}).json()["events"]
        assert "default-src 'self'" in http.get("/").headers["Content-Security-Policy"]


@pytest.mark.soak
def test_each_alert_fires_only_when_it_should(tmp_path):
    rules, tests = MONITORING / "alerts.yml", []
    for name in filter(None, (rule.get("alert") for rule in yaml.safe_load(rules.read_text())["groups"][0]["rules"])):
        series, bad, good, others = CASES[name.removeprefix("Quorate")]
        query = f'count(ALERTS{{alertname="{name}",alertstate="firing"}})'
        for values, expected in ((bad, [{"labels": "{}", "value": 1}]), (good, [])):
            given = {series: values} | others
            inputs = [{"series": one.replace("}", 'job="quorate"}'), "values": given[one]} for one in given]
            check = {"expr": query, "eval_time": "60m", "exp_samples": expected}
            tests.append({"interval": "1m", "input_series": inputs, "promql_expr_test": [check]})
    for panel in json.loads((MONITORING / "dashboard.json").read_text())["panels"]:
        query = panel["targets"][0]["expr"].replace("$__rate_interval", "1m")
        tests[0]["promql_expr_test"].append({"expr": query, "exp_samples": []})
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(rules)], "tests": tests}))
    promtool("test", "rules", tmp_path / "tests.yml")


@pytest.mark.soak
def test_promtool_accepts_the_metrics_and_chromium_shows_markup_as_text(make_cluster, tmp_path):
    cluster = make_cluster(1, cluster="<b>")
    cluster.start()
    url = f"http://{cluster.wait_for_leader().http}/"
    promtool("check", "metrics", text=httpx.get(url + "metrics", timeout=120, trust_env=False).text)
    options = ["--headless", "--no-sandbox", f"--user-data-dir={tmp_path}", "--virtual-time-budget=1000", "--dump-dom"]
    page = subprocess.check_output([program("chromium", package="chromium"), *options, url], text=True, timeout=120)
    assert '"place">&lt;b&gt;' in page
    assert "No locks." in page
