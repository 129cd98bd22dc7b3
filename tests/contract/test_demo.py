"""The whole demo, as a user runs it."""

import re
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.real]


@pytest.mark.parametrize(
    ("options", "status", "words"),
    [
        ([], 0, "acknowledged orders exist"),
        pytest.param(["--bug"], 1, "Orders 1 and 2 both took from a stock of 10000", marks=pytest.mark.long),
    ],
)
@pytest.mark.parametrize(
    ("rows", "faults"),
    [
        ([], {"lose-disk", "cut-links"}),
        pytest.param(["--postgresql"], {"kill-rows", "lose-disk", "cut-links"}, marks=pytest.mark.long),
        (["--run-postgresql"], {"switchover", "wipe-standby", "kill-primary", "cut-primary"}),
    ],
    ids=["quorate", "postgresql", "run-postgresql"],
)
def test_only_the_planted_bug_makes_the_demo_invalid(tmp_path, monkeypatch, rows, faults, options, status, words):
    """Under root, the user of PostgreSQL cannot enter `tmp_path`."""
    monkeypatch.setenv("QUORATE_USER", "of-another-cluster")
    monkeypatch.setenv("QUORATE_PASSWORD", "its-password")
    monkeypatch.setenv("PGSERVICE", "of-another-server")
    command = [sys.executable, "-m", "quorate", "demo", *rows, *options]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=550)
    assert result.returncode == status, result.stdout + result.stderr
    report = (tmp_path / "demo/report.html").read_text()
    assert words in report
    assert set(re.findall(r'"fault":"([a-z-]+)"', report)) == {"kill-web", "kill-worker", "kill-leader", *faults}
    assert bool(re.search(r"switchover +from node \d: 0 of \d\d+ requests failed", result.stdout)) == (
        "switchover" in faults
    ), result.stdout
    assert " ".join(["demo", *rows, "--serve"]) in result.stdout
