"""`.ci/full` continues where it stopped, and never takes a test for passed that did not pass."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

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


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["-p", "xdist", "-n", "1"]], ids=["alone", "with workers"])
def test_only_the_tests_that_have_not_passed_run_again(tmp_path, options):
    def run(**statements):
        (ran := tmp_path / "ran").write_text("")
        variables = {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **statements}
        command = [sys.executable, "-m", "pytest", "-p", "tests.resume", "--journal=new/journal", *options]
        done = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, timeout=300)
        return done.returncode, ran.read_text()

    (tmp_path / "test_it.py").write_text(TESTS)
    assert run(b="assert False", c="pytest.skip()", after_d="assert False", e="os._exit(1)") == (1, "abcde")
    with (tmp_path / "new" / "journal").open("a") as journal:
        journal.write("test_it.py::test_one[e]")
    assert run() == (0, "bcde")
    assert run() == (0, "")
