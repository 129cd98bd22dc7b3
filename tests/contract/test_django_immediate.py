"""Django's tasks without a cluster."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_tasks_run_at_once_with_the_values_that_a_worker_gets():
    command = [sys.executable, "-m", "unittest", "immediate_cases"]
    directory = Path(__file__).with_name("django_project")

    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120)

    assert done.returncode == 0, done.stderr
    assert "Ran 3 tests" in done.stderr
