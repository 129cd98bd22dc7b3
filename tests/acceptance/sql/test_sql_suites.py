"""CPython's tests of `sqlite3` and SQLAlchemy's suite for dialects, on databases in an embedded store."""

import json
import os
import subprocess
import sys
from fnmatch import fnmatch
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from quorate.lab.processes.programs import NotInstalled
from tests.acceptance.suites import check_results, from_index, known_failures

pytestmark = [pytest.mark.real, pytest.mark.long]

HERE = Path(__file__).parent
# The suite is in the installed package. Only the sdist says which of its tests apply to which database.
SDIST = ("sqlalchemy==2.1.10", "fea5643722303be9cd9a9bb18924fb451046522d3a83d9b1dea118411575b182")


def test_only_known_tests_of_cpython_fail(tmp_path: Path) -> None:
    if not find_spec("test") or not find_spec("test.test_sqlite3"):
        raise NotInstalled("this Python has no tests", package="a Python with test.test_sqlite3 (built from source)")
    report = tmp_path / "report.json"
    command = [sys.executable, HERE / "cpython_suite.py", "test.test_sqlite3", report]
    subprocess.run(command, cwd=tmp_path, timeout=1800, check=True)
    # Which of these fail depends on the version.
    unchecked = known_failures(HERE / "cpython_newer.txt")
    results = json.loads(report.read_text())
    results = {name: ok for name, ok in results.items() if not any(fnmatch(name, one) for one in unchecked)}
    check_results(results, HERE / "cpython.txt", passed_count_min=400)


@pytest.mark.parametrize("driver", ["quorate", "quorate_async"])
def test_only_known_tests_of_sqlalchemy_fail(driver: str, tmp_path: Path) -> None:
    assert SDIST[0] == f"sqlalchemy=={version('sqlalchemy')}", "take the hash of the sdist from requirements.lock"
    suite, report = from_index(*SDIST, sdist=True, is_isolated=True), tmp_path / "report.xml"
    # With -s, the suite uses the installed package.
    command = [sys.executable, "-s", HERE / "alchemy_suite.py", suite / "test/dialect/test_suite.py", "-qq"]
    command += [
        f"--dburi=postgresql+{driver}:///suite?directory=:memory:",
        f"--junitxml={report}",
        "-p",
        "no:cacheprovider",
    ]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run(command, cwd=tmp_path, env=environment, timeout=3600, check=False)
    results: dict[str, bool] = {}
    for case in ET.parse(report).iter("testcase"):
        if case.find("skipped") is None:
            name = f"{case.attrib['classname'].partition('test_suite.')[2].partition('_postgresql')[0]}.{case.attrib['name']}"
            results[name] = results.get(name, True) and case.find("failure") is None and case.find("error") is None
    check_results(results, HERE / "sqlalchemy.txt", HERE / "sqlalchemy_postgresql.txt", passed_count_min=1480)
