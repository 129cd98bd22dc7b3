"""Ctrl-C ends `--find-races` with a report and without a traceback, and `project` checks that no database stays."""

import os
import signal
import subprocess
import sys
import time

import pytest

from tests.contract.finder.test_find_races import project  # noqa: F401
from tests.contract.races.conftest import url  # noqa: F401
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]
# ruff: noqa: F811

MANAGE = "-m django test --settings=settings --testrunner quorate.races.runner.Runner booking_suite.Stuck"
PYTEST = "-m pytest -p quorate.pytest_plugin -p pytest_django.plugin --ds=settings booking_suite.py::Stuck"


def interrupted(project, command, send, place):
    """Return the status and the output of a command that gets SIGINT when its request has come to a place."""
    variables = {"ROWS": project.rows, "STUCK_IN": place, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    with subprocess.Popen(
        [sys.executable, *command.split(), "--find-races"],
        cwd=project.path,
        env=os.environ | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # a background job ignores it
    ) as process:
        while not project.query("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"):
            assert process.poll() is None, process.stdout.read()
            time.sleep(0.05)
        send(process.pid, signal.SIGINT)
        if place == "suite":  # Django lets the present test end
            project.query("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
        try:
            output = process.communicate(timeout=100)[0]
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise
    return process.returncode, output


CASES = [(MANAGE, os.killpg, 1), (MANAGE, os.kill, 1), (PYTEST, os.killpg, 2)]


@pytest.mark.parametrize("case", search(CASES, quick_count=1))
def test_an_interrupted_search_says_so_and_removes_its_database(project, case):
    command, send, expected_status = case

    status, output = interrupted(project, command, send, "search")

    assert "1 request not searched for races: the search was interrupted" in output, output
    assert "Traceback" not in output, output
    assert status == expected_status


@pytest.mark.long
def test_an_interrupted_suite_of_manage_py_is_not_searched(project):
    """Django ends such a suite as if it were complete."""
    status, output = interrupted(project, MANAGE, os.killpg, "suite")

    assert "Nothing was searched, because the suite has not run to its end." in output, output
    assert status == 1
