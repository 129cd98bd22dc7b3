"""A pytest plugin for `.ci/full`: with `--journal FILE`, a run leaves out the tests that earlier runs have passed."""

from pathlib import Path

import pytest


class Journal:
    """The ids of passed tests, one in each line. Only the process that controls the workers writes them."""

    def __init__(self, path):
        self._path = path
        # The text after the last line break is a line that a crash has cut.
        self.passed = path.read_text("utf-8").split("\n")[:-1] if path.exists() else []
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("ab") as file:
            file.truncate(sum(len(line.encode()) + 1 for line in self.passed))
        self._unpassed = set()

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        """Give each worker the same list, also one that replaces a crashed worker later."""
        node.workerinput["passed"] = self.passed

    def pytest_runtest_logreport(self, report):
        if report.failed or (report.skipped and not hasattr(report, "wasxfail")):
            self._unpassed.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid not in self._unpassed:
            with self._path.open("a", encoding="utf-8") as file:
                file.write(f"{report.nodeid}\n")

    def pytest_sessionfinish(self, session, exitstatus):
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self.passed:
            session.exitstatus = pytest.ExitCode.OK


_PASSED = pytest.StashKey[frozenset]()


def pytest_addoption(parser):
    parser.addoption("--journal", type=Path, help="record passed tests in this file, and leave out those that it has")


def pytest_configure(config):
    if hasattr(config, "workerinput"):
        config.stash[_PASSED] = frozenset(config.workerinput.get("passed", ()))
    elif path := config.getoption("--journal"):
        config.pluginmanager.register(journal := Journal(path))
        config.stash[_PASSED] = frozenset(journal.passed)


def pytest_collection_modifyitems(config, items):
    if passed := config.stash.get(_PASSED, None):
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in passed])
        items[:] = [item for item in items if item.nodeid not in passed]
