"""`.ci/full` continues where it stopped, and never takes a test for passed that did not pass."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.commits import current_commit

pytestmark = [pytest.mark.real, pytest.mark.slow]

ROOT = Path(__file__).parents[2]
TESTS = """
import os, pytest

@pytest.fixture
def fixture(name):
    yield
    exec(os.environ.get(f"after_{name}", ""))

@pytest.mark.parametrize("name", "abcde")
def test_one(name, fixture):
    with open("ran", "a") as ran:
        ran.write(name)
    exec(os.environ.get(name, ""))
"""


def commit(directory):
    (directory / ".gitignore").write_text("ran\nnew\n*cache*\n")
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    for arguments in (["init"], ["add", "."], [*identity, "commit", "--allow-empty", "--message=next"]):
        subprocess.run(["git", *arguments], cwd=directory, capture_output=True, check=True)


@pytest.fixture
def run(tmp_path):
    """Return a function that returns the exit status, the tests that ran, and those that failed before they passed."""

    def run(*options, **statements):
        (ran := tmp_path / "ran").write_text("")
        variables = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **statements}
        command = [sys.executable, "-m", "pytest", "-p", "tests.resume", "--journal=new/journal", *options]
        done = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, timeout=300)
        reported = re.findall(r"FAILED BEFORE IT PASSED .*\[(.)\]", done.stdout.decode())
        return done.returncode, ran.read_text(), "".join(reported)

    (tmp_path / "test_it.py").write_text(TESTS)
    commit(tmp_path)
    return run


@pytest.mark.parametrize(
    ("options", "failed"), [([], "bd"), (["-p", "xdist", "-n", "1"], "bde")], ids=["alone", "with workers"]
)
def test_only_the_tests_that_have_not_passed_run_again_and_failures_are_kept(run, tmp_path, options, failed):
    """Without workers, a crash looks like an interruption."""
    faults = {"b": "assert False", "c": "pytest.skip()", "after_d": "assert False", "e": "os._exit(1)"}
    assert run(*options, **faults) == (1, "abcde", "")
    with (tmp_path / "new" / "journal").open("a") as journal:
        journal.write("passed test_it.py::test_one[e]")
    assert run(*options) == (0, "bcde", failed)
    assert run(*options) == (0, "", failed)


def test_a_journal_counts_only_for_its_own_source(run, tmp_path):
    assert run(b="assert False") == (1, "abcde", "")
    commit(tmp_path)
    assert run() == (0, "abcde", "")
    for name, text in [("test_it.py", f"{TESTS}# edited"), ("added.py", "1"), ("added.py", "2")]:
        (tmp_path / name).write_text(text)
        assert run() == (0, "abcde", "")
    commit(tmp_path)
    assert run(c="os.remove('added.py')") == (1, "abcde", "")


def test_a_continued_run_does_not_try_the_next_seed(tmp_path):
    test = "tests/sim/services/test_key_copies.py::test_no_copy_is_staler_than_the_bound"
    journal = tmp_path / "journal"
    journal.write_text(f"{current_commit(ROOT)}\npassed {test}[1-default]\n")
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--long", f"--journal={journal}", test]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300, check=True)

    assert re.findall(r"\[(\d+-\w+)\]", done.stdout) == ["1-ranges"]
