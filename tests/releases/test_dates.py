"""The stored data of all releases opens on any date before 2100, also on one before it was written."""

import contextlib
import time
from datetime import UTC, datetime

import pytest

from quorate.lab.processes.clocks import FakeClocks
from tests.releases.trees import HERE, ROOT, run_python

SELECTIONS = [
    "test_first_data.py or test_growing.py or test_pages.py or test_services.py",
    "all_data_of_the_second",
    *(f"all_data_of_the_third and {source}" for source in ("embedded", "cluster", "backup", "snapshots", "lines")),
]


@pytest.mark.real
@pytest.mark.long
@pytest.mark.parametrize("year", [2025, 2095])
@pytest.mark.parametrize("tests", SELECTIONS)
def test_no_fixture_depends_on_the_date(tests, year, monkeypatch, tmp_path):
    with contextlib.closing(FakeClocks()) as clocks:
        for variable, value in clocks.environment(1).items():
            monkeypatch.setenv(variable, value)
        # libfaketime breaks `time.sleep` unless it shifts the monotonic clock too.
        monkeypatch.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "0")
        monkeypatch.delenv("FAKETIME_NO_CACHE")
        clocks.set(1, datetime(year, 7, 1, tzinfo=UTC).timestamp() - time.time())
        assert int(run_python(ROOT, "-c", "import time; print(time.gmtime().tm_year)")) == year
        run_python(ROOT, "-m", "pytest", "-q", "--tb=short", f"--basetemp={tmp_path}/inner", HERE, "-k", tests)
