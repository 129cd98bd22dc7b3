"""Run `make soak` and `make acceptance` in pieces, and continue a run that has stopped.

A piece is a file of tests, or a campaign of new seeds. Each has a journal and a log in `.cache/pieces/SUITE`. This
module is also a plugin of the pytest process that runs a file: it records each test, and leaves out those that passed.

Exit status 0: all selected pieces passed; 1: one failed; 2: wrong arguments; 3: some remain.
"""

import argparse
import contextlib
import fcntl
import json
import math
import random
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Generator
from dataclasses import asdict, dataclass
from pathlib import Path

import pytest

from tests.commits import current_commit

# The pieces that try new seeds, and their commands. They share the hours equally.
CAMPAIGNS = {
    "campaign": ("quorate", "sim", "--level=all", "--turns"),
    "campaign-scenarios": ("tests.sim.scenarios",),
    "campaign-tickets": ("tests.contract.tickets.generator",),
}
# The campaign's time is recorded this often, so a kill loses no more.
SLICE_S = 600
# A test that takes longer hangs. It fails, and the other pieces run.
TEST_S_MAX = 3600
# The exit status of `quorate lab sim` if no run failed but a coverage mark was missed.
MARK_MISSED = 3
# The exit status of pytest if the time limit stopped it; pytest itself does not use it.
OUT_OF_TIME = 75


@dataclass(frozen=True)
class Result:
    """One line of a journal: the outcome of a test, or of an attempt at the whole piece if `test` is empty."""

    outcome: str
    commit: str
    seconds: float = 0.0
    test: str = ""


class Piece:
    """The files in which one piece keeps its progress."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.log = directory / "log"
        self._journal = directory / "journal"

    def record(self, result: Result) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        with self._journal.open("a") as journal:
            journal.write("\n" + json.dumps(asdict(result)))

    def results(self) -> list[Result]:
        found = []
        for line in self._journal.read_text().splitlines() if self._journal.exists() else ():
            with contextlib.suppress(json.JSONDecodeError):  # a crash can cut a line
                found.append(Result(**json.loads(line)))
        return found

    def tests(self) -> list[Result]:
        """Return the latest result of each test."""
        return list({result.test: result for result in self.results() if result.test}.values())

    def outcome(self) -> str:
        return next((result.outcome for result in reversed(self.results()) if not result.test), "waiting")

    def skipped_count(self) -> int:
        return sum(test.outcome == "skipped" for test in self.tests())

    def execute(self, *arguments: str) -> int:
        """Run a Python module with its output in the log, and return its exit status."""
        command = [sys.executable, "-u", "-m", *arguments]
        with self.log.open("a") as log:
            # In a group of its own it gets Ctrl-C only once, from here, and so has the time to stop its servers.
            child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0)
        try:
            return child.wait()
        finally:
            child.send_signal(signal.SIGINT)
            child.wait()


class Recorder:
    """The plugin for one file of tests. It starts no further test after `deadline`, a time of `time.monotonic`."""

    def __init__(self, piece: Piece, commit: str, deadline: float) -> None:
        self._piece, self._commit, self._deadline = piece, commit, deadline
        self._outcomes: set[str] = set()

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        passed = {result.test for result in self._piece.tests() if result.outcome == "passed"}
        items[:] = [item for item in items if item.nodeid not in passed]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._outcomes.add("passed" if hasattr(report, "wasxfail") else report.outcome)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: object) -> Generator[None, object, object]:
        self._outcomes, began = set(), time.monotonic()
        result = yield
        outcome = next(one for one in ("failed", "skipped", "passed") if one in self._outcomes)
        self._piece.record(Result(outcome, self._commit, time.monotonic() - began, item.nodeid))
        if nextitem and time.monotonic() > self._deadline:
            pytest.exit("the time is over", 1 if item.session.testsfailed else OUT_OF_TIME)
        return result


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--piece", help="the directory, commit and deadline of a piece, as JSON")


def pytest_configure(config: pytest.Config) -> None:
    directory, commit, deadline = json.loads(config.getoption("--piece"))
    config.pluginmanager.register(Recorder(Piece(Path(directory)), commit, deadline))


def names_of(suite: str) -> list[str]:
    """Return the pieces of a suite. The soak has the files that do more in it than in `make test-all`."""
    acceptance = set(Path("tests/acceptance").rglob("test_*.py"))
    if suite == "acceptance":
        return sorted(map(str, acceptance))
    others = set(Path("tests").rglob("test_*.py")) - acceptance
    return [
        *CAMPAIGNS,
        *sorted(str(path) for path in others if re.search(rb"soak|mark\.long|\bsearches\b", path.read_bytes())),
    ]


def run_tests(piece: Piece, path: str, deadline: float) -> None:
    commit, began = current_commit(), time.monotonic()
    piece.record(Result("begun", commit))
    plugin = ["-p", "tests.pieces", f"--piece={json.dumps([str(piece.directory), commit, deadline])}"]
    options = ["-q", "--soak", "--repeat-real", "-o", f"faulthandler_timeout={TEST_S_MAX}"]
    status = piece.execute("pytest", *plugin, *options, path)
    outcomes = {0: "passed", pytest.ExitCode.NO_TESTS_COLLECTED: "passed", OUT_OF_TIME: "begun"}
    piece.record(Result(outcomes.get(status, "failed"), commit, time.monotonic() - began))


def run_campaign(piece: Piece, command: tuple[str, ...], hours: float, deadline: float) -> None:
    """Continue a campaign. After a failure or on another commit, its time begins again, with the same seeds.

    Each slice takes the results of the earlier ones from a file, so the last one judges the coverage of all.
    """
    commit, left_s = current_commit(), hours * 3600
    for result in reversed(piece.results()):
        if result.outcome == "failed" or result.commit != commit:
            break
        left_s -= result.seconds
    piece.record(Result("begun", commit))
    if not (seed := piece.directory / "first-seed").exists():
        seed.write_text(str(random.randrange(1 << 32)))
    options = ["--seeds=0", f"--first={seed.read_text()}"]
    while piece.outcome() == "begun" and (began := time.monotonic()) < deadline:
        slice_hours = max(1, min(left_s, SLICE_S, deadline - began)) / 3600
        outcome = "begun"
        try:
            results = f"--results={piece.directory / commit}.jsonl"
            status = piece.execute(*command, *options, results, f"--hours={slice_hours}")
            left_s -= time.monotonic() - began
            if left_s <= 0 or status not in (0, MARK_MISSED):
                outcome = "failed" if status else "passed"
        finally:
            piece.record(Result(outcome, commit, time.monotonic() - began))


def describe(name: str, piece: Piece) -> str:
    outcome, tests, results = piece.outcome(), piece.tests(), piece.results()
    if not results:
        return f"{outcome:8}{name}"
    outcome = "partial" if outcome == "passed" and piece.skipped_count() else outcome
    commits = ", ".join(dict.fromkeys(result.commit for result in tests or results[-1:]))
    counts = "".join(f"{count} {kind}, " for kind, count in Counter(test.outcome for test in tests).items())
    seconds = sum(result.seconds for result in tests or results)
    return f"{outcome:8}{name}: {counts}{seconds:.0f} s on {commits}" + f"; see {piece.log}" * (outcome == "failed")


def summarize(pieces: dict[str, Piece]) -> int:
    """Print the state of each piece, and return the exit status."""
    print("", *(describe(name, piece) for name, piece in pieces.items()), sep="\n")
    for piece in pieces.values():
        failed = {result.test for result in piece.results() if result.outcome == "failed"}
        for test in sorted(failed & {result.test for result in piece.tests() if result.outcome == "passed"}):
            print(f"FAILED BEFORE IT PASSED {test}")
    counts = Counter(piece.outcome() for piece in pieces.values())
    left_count = counts["waiting"] + counts["begun"]
    if skipped_count := sum(piece.skipped_count() for piece in pieces.values()):
        print(f"{skipped_count} tests were left out; the logs of their pieces say what they need.")
    print(f"Pieces: {counts['passed']} passed, {counts['failed']} failed, {left_count} remaining.")
    return 1 if counts["failed"] else 3 if left_count else 0


def run(pieces: dict[str, Piece], *, hours: float, deadline: float, is_fresh: bool) -> None:
    if all(piece.outcome() == "passed" for piece in pieces.values()):
        print("These pieces have all passed, so a new run begins.", flush=True)
        is_fresh = True
    commit = current_commit()
    for name, piece in pieces.items():
        is_outdated = any(result.commit != commit for result in piece.results()[-1:])
        keeps_seeds = name in CAMPAIGNS and piece.outcome() != "passed"
        if piece.directory.exists() and (is_fresh or (is_outdated and not keeps_seeds)):
            shutil.rmtree(piece.directory)
    # Failed pieces come last, or runs with a time limit might never get past them.
    for name, piece in sorted(pieces.items(), key=lambda item: item[1].outcome() == "failed"):
        if (piece.outcome() != "passed" or piece.skipped_count()) and time.monotonic() < deadline:
            print(f"{name} ... ", end="", flush=True)
            if name in CAMPAIGNS:
                run_campaign(piece, CAMPAIGNS[name], hours / len(CAMPAIGNS), deadline)
            else:
                run_tests(piece, name, deadline)
            print(piece.outcome(), flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", choices=["soak", "acceptance"])
    parser.add_argument("--only", nargs="+", default=[""], help="select the pieces whose name begins with one of these")
    parser.add_argument("--hours", type=float, default=1.0, help="the length of the campaigns together")
    parser.add_argument("--minutes", type=float, default=math.inf, help="start nothing new after this time")
    parser.add_argument("--fresh", action="store_true", help="forget the results of the selected pieces")
    parser.add_argument("--status", action="store_true", help="only print the summary")
    options = parser.parse_args()
    directory, names = Path(".cache/pieces", options.suite).resolve(), names_of(options.suite)
    for start in options.only:
        if not any(name.startswith(start) for name in names):
            parser.error(f"no piece begins with {start!r}; `make {options.suite} STATUS=1` lists them")
    pieces = {name: Piece(directory / name) for start in options.only for name in names if name.startswith(start)}
    if not options.status:
        directory.mkdir(parents=True, exist_ok=True)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.default_int_handler)
        with (directory / "lock").open("w") as lock, contextlib.suppress(KeyboardInterrupt):
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                parser.error(f"`make {options.suite}` is already running in this directory")
            run(pieces, hours=options.hours, deadline=time.monotonic() + 60 * options.minutes, is_fresh=options.fresh)
    return summarize(pieces)


if __name__ == "__main__":
    sys.exit(main())
