"""The benchmark of the PostgreSQL that the nodes run."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


def test_every_fault_and_route_gets_a_row():
    sizes = ["--failovers=1", "--rounds=1", "--seconds=1", "--scale=1"]
    command = [sys.executable, "-m", "benchmarks", "postgresql", *sizes]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, timeout=550)
    assert done.returncode == 0, done.stderr
    rows = [line.split(" | ")[0] for line in done.stdout.splitlines() if line.startswith("| ")]
    assert rows[1:5] == ["| kill", "| freeze", "| partition", "| switchover"]
    assert rows[6:] == ["| Django's transaction"] * 6 + ["| Django's page"] * 6 + ["| pgbench"] * 5
    assert "\n0 of " in done.stdout


def test_the_cost_of_the_port_has_a_row_for_both_ports():
    command = [sys.executable, "-m", "benchmarks", "port", "16 clients", "--rounds=1", "--size=0.2"]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, timeout=550)
    assert done.returncode == 0, done.stderr
    assert [line.split(" | ")[1] for line in done.stdout.splitlines()[-2:]] == [
        "the primary's port",
        "a standby's port",
    ]


def test_a_clone_and_a_rewind_under_writes_each_take_one_attempt():
    command = [sys.executable, "-m", "benchmarks", "repairs", "--size-mb=100", "--slot-mb=256"]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, timeout=550)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "\n0 of " in done.stdout and "have the same rows" in done.stdout
