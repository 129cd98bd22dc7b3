"""A date in the future does not hide that backups or restore tests have stopped."""

import json
import subprocess

import pytest

from quorate.lab.processes.programs import program
from tests.contract.test_monitoring_real import MONITORING

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.parametrize(
    ("alert", "metric", "values", "count"),
    [
        ("BackupStale", "backup", "2600000x5 -100000x15", 1),
        ("BackupStale", "backup", "2600000x5 300x15", 0),
        ("BackupStale", "backup", "2600000x20", 1),
        ("BackupStale", "backup_log", "2600000x20", 1),
        ("RestoreUntested", "restore_test", "2600000x20", 1),
    ],
)
def test_alerts_do_not_believe_it(tmp_path, alert, metric, values, count):
    query = f'count(ALERTS{{alertname="Quorate{alert}",alertstate="firing"}}) or vector(0)'
    test = {
        "interval": "1m",
        "input_series": [{"series": f'quorate_{metric}_time_seconds{{job="quorate"}}', "values": values}],
        "promql_expr_test": [{"expr": query, "eval_time": "20m", "exp_samples": [{"labels": "{}", "value": count}]}],
    }
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": [str(MONITORING / "alerts.yml")], "tests": [test]}))
    command = [program("promtool", package="prometheus"), "test", "rules", tmp_path / "test.yml"]
    assert subprocess.run(command, timeout=120, check=False).returncode == 0
