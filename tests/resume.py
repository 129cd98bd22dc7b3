"""A pytest plugin for `.ci/full`: with `--journal FILE`, a run leaves out the tests that have passed on this commit.

A journal also keeps the failures. Otherwise a test that fails now and then would pass unnoticed after enough runs.
`python -m tests.resume FILE…` prints the tests that failed before they passed.
"""

import sys
from pathlib import Path

import pytest

from tests.commits import current_commit


def _lines_of(path):
    """The text after the last line break is a line that a crash has cut."""
    return path.read_text("utf-8").split("\n")[:-1] if path.exists() else []


def _tests_in(path, outcome):
    return {line.partition(" ")[2] for line in _lines_of(path) if line.startswith(f"{outcome} ")}


def report_of(path):
    tests = _tests_in(path, "failed") & _tests_in(path, "passed")
    return [f"FAILED BEFORE IT PASSED {test}" for test in sorted(tests)]


class Journal:
    """A line with the commit, and one for each outcome. Only the process that controls the workers writes them."""

    def __init__(self, path, root):
        self._path, self._root, self._commit = path, root, current_commit(root)
        lines = _lines_of(path)
        if lines[:1] != [self._commit]:
            lines = []
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("ab") as file:
            file.truncate(sum(len(line.encode()) + 1 for line in lines))
        if not lines:
            self._append(self._commit)
        self.passed = sorted(_tests_in(path, "passed"))
        self._unpassed = set()
        self._summary = []

    def _append(self, line):
        with self._path.open("a", encoding="utf-8") as file:
            file.write(f"{line}\n")

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        """Give each worker the same list, also one that replaces a crashed worker later."""
        node.workerinput["passed"] = self.passed

    def pytest_runtest_logreport(self, report):
        if not (report.passed or report.skipped):  # also an attempt that `--repeat-real` repeats
            self._append(f"failed {report.nodeid}")
        if report.failed or (report.skipped and not hasattr(report, "wasxfail")):
            self._unpassed.add(report.nodeid)
        elif report.when == "teardown" and report.passed and report.nodeid not in self._unpassed:
            self._append(f"passed {report.nodeid}")

    def pytest_sessionfinish(self, session, exitstatus):
        self._summary = report_of(self._path)
        if current_commit(self._root) != self._commit:
            self._summary.append("The checkout has changed during the run, so its results belong to no commit.")
            self._path.unlink()
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
        elif exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self.passed:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter):
        for line in self._summary:
            terminalreporter.write_line(line)


_PASSED = pytest.StashKey[frozenset]()
_LEFT_OUT = pytest.StashKey[list]()


def passed_earlier(config):
    """Return the collected tests that this run leaves out."""
    return config.stash.get(_LEFT_OUT, [])


def pytest_addoption(parser):
    parser.addoption("--journal", type=Path, help="record outcomes in this file, and leave out the tests that passed")


def pytest_configure(config):
    if hasattr(config, "workerinput"):
        config.stash[_PASSED] = frozenset(config.workerinput.get("passed", ()))
    elif path := config.getoption("--journal"):
        config.pluginmanager.register(journal := Journal(path, config.rootpath))
        config.stash[_PASSED] = frozenset(journal.passed)


def pytest_collection_modifyitems(config, items):
    if passed := config.stash.get(_PASSED, None):
        config.stash[_LEFT_OUT] = [item for item in items if item.nodeid in passed]
        config.hook.pytest_deselected(items=passed_earlier(config))
        items[:] = [item for item in items if item.nodeid not in passed]


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for name in sys.argv[1:] for line in report_of(Path(name)))
