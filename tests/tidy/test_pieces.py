"""`make soak` and `make acceptance` continue where they stopped, and never call a piece passed that did not pass."""

import math
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests import pieces
from tests.tidy.test_resume import commit

TESTS = """
import os, pathlib, signal, time, pytest

@pytest.mark.parametrize("name", {names})
def test_for_the_soak(name):
    with open("ran", "a") as ran:
        ran.write(name)
    exec(os.environ.get(name, ""))
"""
OPTION = """
def pytest_addoption(parser):
    parser.addoption("--repeat-real", action="store_true")
    parser.addoption("--soak", action="store_true")
"""


@pytest.fixture
def soak(tmp_path):
    """Return a function that runs two pieces, and returns the exit status, the tests that ran, and the output."""

    def run(*options, **statements):
        (ran := tmp_path / "ran").write_text("")
        variables = {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **statements}
        command = [sys.executable, "-m", "tests.pieces", "soak", "--only=tests", *options]
        done = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True)
        return done.returncode, ran.read_text(), done.stdout + done.stderr

    (tmp_path / "tests").mkdir()
    (tmp_path / "tests" / "conftest.py").write_text(OPTION)
    for names in ("abc", "d"):
        (tmp_path / "tests" / f"test_{names}.py").write_text(TESTS.format(names=list(names)))
    return run


@pytest.mark.real
@pytest.mark.slow
def test_a_run_continues_after_an_interruption_a_crash_and_a_failure(soak):
    assert soak(b="os.kill(os.getppid(), signal.SIGTERM); time.sleep(60)")[:2] == (3, "ab")
    assert soak(b="assert False", d="os._exit(9)")[:2] == (1, "bcd")
    status, ran, output = soak("--status")
    assert (status, ran) == (1, "")
    assert "failed  tests/test_abc.py: 2 passed, 1 failed" in output
    status, ran, output = soak(d="pytest.skip()")
    assert (status, ran, "partial tests/test_d.py: 1 skipped" in output) == (0, "bd", True)
    assert "FAILED BEFORE IT PASSED tests/test_abc.py::test_for_the_soak[b]" in output
    status, ran, output = soak("--only=tests/test_d")
    assert (status, ran, "a new run begins" in output) == (0, "d", True)


@pytest.mark.real
@pytest.mark.slow
def test_a_time_limit_stops_a_run_and_a_fresh_run_forgets_it(soak):
    assert soak("--minutes=0.02", a="time.sleep(1.2)")[:2] == (3, "a")
    assert soak("--only=tests/test_typo")[:2] == (2, "")
    assert soak("--fresh")[:2] == (0, "abcd")


@pytest.mark.real
@pytest.mark.slow
def test_a_later_commit_runs_the_passed_tests_again(soak, tmp_path):
    assert soak(b="assert False")[:2] == (1, "abcd")
    commit(tmp_path)
    assert soak()[:2] == (0, "abcd")


def test_the_time_of_the_campaign_adds_up_until_it_fails_or_the_commit_changes(tmp_path, monkeypatch):
    def attempt(status, *, limit_s=math.inf, commit="one"):
        def simulate(*arguments):
            seeds.update(one for one in arguments if one.startswith("--first="))
            spans.append(round(3600 * float(arguments[-1].removeprefix("--hours="))))
            return status

        spans, piece = [], pieces.Piece(tmp_path)
        piece.execute = simulate
        monkeypatch.setattr(pieces, "time", SimpleNamespace(monotonic=lambda: sum(spans)))
        monkeypatch.setattr(pieces, "current_commit", lambda: commit)
        pieces.run_campaign(piece, pieces.CAMPAIGNS["campaign"], 0.25, limit_s)
        return piece.outcome(), spans

    seeds = set()
    assert attempt(pieces.MARK_MISSED, limit_s=700) == ("begun", [600, 100])
    assert attempt(pieces.MARK_MISSED) == ("failed", [200])
    assert attempt(1) == ("failed", [600])
    assert attempt(0, limit_s=800) == ("begun", [600, 200])
    assert attempt(0, commit="two") == ("passed", [600, 300])
    assert len(seeds) == 1
