"""The stored data of all releases opens on any date before 2100, also on one before it was written."""

import contextlib
import time
from datetime import UTC, datetime

import pytest

from quorate.lab.processes.clocks import FakeClocks
from tests.releases.trees import HERE, ROOT, run_python


@pytest.mark.real
@pytest.mark.soak
@pytest.mark.parametrize("year", [2025, 2095])
@pytest.mark.parametrize("name", ["first_data", "growing", "pages", "services", "stored"])
def test_no_fixture_depends_on_the_date(name, year, monkeypatch, tmp_path):
    with contextlib.closing(FakeClocks()) as clocks:
        for variable, value in clocks.environment(1).items():
            monkeypatch.setenv(variable, value)
        # libfaketime breaks `time.sleep` unless it shifts the monotonic clock too.
        monkeypatch.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "0")
        monkeypatch.delenv("FAKETIME_NO_CACHE")
        clocks.set(1, datetime(year, 7, 1, tzinfo=UTC).timestamp() - time.time())
        assert int(run_python(ROOT, "-c", "import time; print(time.gmtime().tm_year)")) == year
        run_python(ROOT, "-m", "pytest", "-q", "--tb=short", f"--basetemp={tmp_path}/inner", HERE / f"test_{name}.py")
