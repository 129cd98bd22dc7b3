"""The cure on a card fits the write that raced."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from sqlalchemy import create_engine

from quorate.races import race
from tests.sim.races.test_requests import RACES


@pytest.mark.long
@pytest.mark.parametrize(
    "write",
    [
        "DELETE FROM t WHERE id = %s",
        "INSERT INTO t VALUES (%s + 2, 1) ON CONFLICT DO NOTHING",
        "UPDATE t SET n = 0 WHERE id = %s",
    ],
)
def test_deletes_upserts_and_write_skew_are_cured_by_a_lock(tmp_path, write):
    engine = create_engine(f"postgresql+quorate:///cures?directory={tmp_path}")
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER)")
        connection.exec_driver_sql("INSERT INTO t VALUES (1, 1), (2, 1)")

    def request(number):
        with engine.begin() as connection:
            if connection.exec_driver_sql("SELECT sum(n) FROM t").scalar() == 2:
                connection.exec_driver_sql(write, (number,))

    card = str(race(lambda: request(1), lambda: request(2)))
    engine.dispose()
    assert "in both, first lock a common row" in card


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.long
def test_each_cure_for_keys_caches_tasks_and_crashes_ends_its_failure_and_keeps_the_application_working(tmp_path):
    command = [sys.executable, "-m", "django", "test", f"--pythonpath={RACES}", "--settings=settings", "cured_examples"]
    environment = os.environ | {"MARKET_DATABASE": f"quorate:///market?directory={tmp_path}"}

    done = subprocess.run(
        command, cwd=Path(__file__).parent, env=environment, capture_output=True, text=True, timeout=500
    )

    assert done.returncode == 0, done.stdout + done.stderr
    assert "Ran 11 tests" in done.stderr
