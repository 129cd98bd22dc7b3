"""Triggers and cascades have PostgreSQL's outcomes also when their rows wait on disk."""

import pytest

from quorate.sql.concurrent import large_runs, spooled
from tests.contract.postgresql import test_routines
from tests.searches import search
from tests.sim.sql.small_limits import lower_limits

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.parametrize("name", search(list(test_routines.SCRIPTS), quick_count=3))
def test_a_script_has_the_same_outcomes(postgresql_url, monkeypatch, name):
    lower_limits(monkeypatch)
    monkeypatch.setattr(large_runs, "PART_ROW_COUNT", 100)
    monkeypatch.setattr(spooled, "MEMORY_BYTES_MAX", 0)
    assert_same_outcomes = test_routines.test_a_script_has_the_outcomes_of_postgresql
    assert_same_outcomes(postgresql_url, name)
