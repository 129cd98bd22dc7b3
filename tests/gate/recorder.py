"""The pytest plugin of a run. `--journal` records and judges each test; `--survey` describes the collected files."""

import json
import tomllib
from collections import defaultdict
from pathlib import Path

import pytest

from tests.gate.results import Event, Journal

SKIPS = "tests/gate/skips.toml"
NO_TESTS = "the file has no test in this suite"


def listed_skips(root: Path) -> set[tuple[str, str]]:
    """Return each test or file that may be skipped, with the message of its skip."""
    entries = tomllib.loads((root / SKIPS).read_text("utf-8")).get("skip", [])
    if lacking := [entry["tests"] for entry in entries if not entry.get("reason")]:
        raise pytest.UsageError(f"{SKIPS} gives no reason for {lacking}")
    return {(test, entry["message"]) for entry in entries for test in entry["tests"]}


def _skip_message(report: pytest.TestReport | pytest.CollectReport) -> str:
    if isinstance(report.longrepr, tuple):
        return report.longrepr[2].removeprefix("Skipped: ")
    return "an expected failure"


def _failure_message(report: pytest.TestReport | pytest.CollectReport) -> str:
    lines = report.longreprtext.splitlines() or [""]
    return next((line[1:] for line in lines if line.startswith("E ")), lines[-1]).strip()[:300]


class Recorder:
    """Writes each failure at once, so that it counts also if the process is stopped or crashes afterwards."""

    def __init__(self, journal: Journal, root: Path) -> None:
        self._journal, self._root, self._skips = journal, root, listed_skips(root)
        # The tests and files that have failed or were skipped.
        self._unpassed: set[str] = set()
        self._missed_bounds: list[str] = []

    def _fail(self, test: str, detail: str) -> None:
        self._unpassed.add(test)
        self._journal.record(Event("failed", test, detail))

    def _skip(self, test: str, message: str, *, is_promise: bool) -> None:
        if is_promise:
            self._fail(test, f"a test of a promise was skipped: {message}")
        elif (test, message) not in self._skips:
            self._fail(test, f"skipped, and not listed in {SKIPS}: {message}")
        else:
            self._unpassed.add(test)
            self._journal.record(Event("skipped", test, message))

    def _skip_file(self, name: str, message: str) -> None:
        """The marks of a file that was not imported are known only from its text."""
        path = self._root / name
        self._skip(name, message, is_promise=not path.is_file() or "mark.promise" in path.read_text("utf-8"))

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._fail(report.nodeid, _failure_message(report))
        elif report.skipped:
            self._skip_file(report.nodeid, _skip_message(report))

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._journal.record(*(Event("waiting", item.nodeid) for item in session.items))
        if session.testsfailed:  # then other files may not have been collected
            return
        seen = self._unpassed | {item.nodeid.partition("::")[0] for item in session.items}
        for name in session.config.args:
            if name.endswith(".py") and name not in seen:
                self._skip_file(name, NO_TESTS)

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._missed_bounds = []
        self._journal.record(Event("begun", nodeid))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._missed_bounds += getattr(report, "missed_bounds", [])
        if report.failed:
            self._fail(report.nodeid, _failure_message(report))
        elif report.skipped:
            self._skip(report.nodeid, _skip_message(report), is_promise="promise" in report.keywords)
        elif report.when == "teardown" and report.nodeid not in self._unpassed:
            self._journal.record(Event("passed", report.nodeid, "; ".join(self._missed_bounds)))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--journal", type=Path, help="append the outcome of each test to this file")
    parser.addoption("--survey", type=Path, help="write the marks and fixtures of the tests of each file to this file")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("--journal"):
        config.pluginmanager.register(Recorder(Journal(path.resolve()), config.rootpath))


def pytest_collection_finish(session: pytest.Session) -> None:
    if path := session.config.getoption("--survey"):
        files: dict[str, dict[str, list[str]]] = defaultdict(lambda: {"marks": [], "fixtures": []})
        for item in session.items:
            file = files[item.nodeid.partition("::")[0]]
            file["marks"] += {mark.name for mark in item.iter_markers()}
            file["fixtures"] += getattr(item, "fixturenames", [])
        path.write_text(json.dumps(files))
