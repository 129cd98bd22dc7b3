"""The whole demo, as a user runs it."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.real]


@pytest.mark.parametrize(
    ("options", "status", "words"),
    [
        ([], 0, "acknowledged orders exist"),
        pytest.param(["--bug"], 1, "Orders 1 and 2 both took from a stock of 10000", marks=pytest.mark.soak),
    ],
)
@pytest.mark.parametrize(
    "rows", [[], pytest.param(["--postgresql"], marks=pytest.mark.soak)], ids=["quorate", "postgresql"]
)
def test_only_the_planted_bug_makes_the_demo_invalid(tmp_path, monkeypatch, rows, options, status, words):
    monkeypatch.setenv("QUORATE_USER", "of-another-cluster")
    monkeypatch.setenv("QUORATE_PASSWORD", "its-password")
    monkeypatch.setenv("PGSERVICE", "of-another-server")
    command = [sys.executable, "-m", "quorate", "demo", *rows, *options]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=550)
    assert result.returncode == status, result.stdout + result.stderr
    report = (tmp_path / "demo/report.html").read_text()
    for text in (words, "kill-web", "kill-worker", "lose-disk", "cut-links", "kill-leader"):
        assert text in report
    assert ("kill-rows" in report) == bool(rows)
    assert " ".join(["demo", *rows, "--serve"]) in result.stdout
