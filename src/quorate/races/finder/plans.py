"""Starts the second process, tells it what to search, and reads its results.

There may be several such processes. Each has a folder, databases and a copy of the agenda for itself. They keep those
copies equal through one file of events, which they lock while they take a target.
"""

import atexit
import contextlib
import enum
import fcntl
import functools
import math
import os
import pickle
import signal
import subprocess
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from quorate.races.finder.accepted import Accepted
from quorate.races.finder.agenda import Agenda
from quorate.races.finder.databases import PROCESS_VARIABLE, SeparateDatabases
from quorate.races.finder.needs import Usage
from quorate.races.finder.survey import SurveyCard
from quorate.races.finder.targets import Target
from quorate.races.finder.usage import USAGE_FILE

_PLAN_FILE: Final = "plan"
_RESULTS_FILE: Final = "results"
_EVENTS_FILE: Final = "events"
# While it exists, no process begins a search.
_STOP_FILE: Final = "stop"
_LOG_LINE_COUNT: Final = 30
_POLL_S: Final = 0.5


class Ending(enum.Enum):
    """How a search has ended, in the words of the report."""

    FOUND = "found something"
    HELD = "found nothing"
    NO_EFFECT = "wrote nothing"
    UNKNOWN = "not searched"
    NO_RIVAL = "its rival cannot be made"
    OUT_OF_TIME = "beyond the budget"
    ERROR = "ended by an error of Quorate"

    @property
    def is_verdict(self) -> bool:
        """Whether it settles the candidates of its target."""
        return self in (Ending.FOUND, Ending.HELD, Ending.NO_EFFECT)


class SearchPlan(NamedTuple):
    """The work of the processes that search."""

    agenda: Agenda
    # The ids of the tests that it may need, and the modules that their actions import.
    tests: Sequence[str]
    modules: Sequence[str]
    switch_count_max: int
    redis: Sequence[str]
    databases: Sequence[str] = ()
    budget_s: float = math.inf
    ignore: Sequence[str] = ()
    retries_conflicts: bool = False
    needs_one_failure: bool = False
    # The absolute path of the file of each test of the suite. If there is none, a result gets no `usage`.
    files: Mapping[str, str] = {}
    # The numbers of the targets whose search goes on to its end, also beyond the budget.
    uncut: Collection[int] = ()
    # Whether the further processes begin only after the first search has shown that the suite can be searched.
    has_trial: bool = False
    # The cures of these findings are not checked.
    accepted: Accepted = Accepted()


class SearchResult(NamedTuple):
    """What the search of one target has found."""

    # Its number in the agenda.
    number: int
    target: Target
    ending: Ending
    # Why the search is not complete, or "".
    reason: str = ""
    card: SurveyCard | None = None
    # How much of the budget its process had used by then.
    spent_s: float = 0.0
    usage: Usage | None = None
    # Whether it is that of an earlier run.
    is_remembered: bool = False
    # That of its test, if the test has failed before the target.
    traceback: str = ""


class Command(NamedTuple):
    """How to start the second process."""

    # Gets the folder of the plan.
    arguments: Callable[[Path], list[str]]
    directory: Path


class RerunFailed(Exception):
    """The second process has ended early. The message has the end of its output."""


class Stop(Exception):
    """Raised by the receiver of the results to end a plan after the searches in progress."""


def read_plan(directory: Path) -> SearchPlan:
    """Return the plan of the process that has a folder."""
    plan: SearchPlan = pickle.loads((directory.parent / _PLAN_FILE).read_bytes())
    return plan


@functools.cache
def separate_databases(directory: Path) -> SeparateDatabases:
    """Return those of the process that has a folder. The first call installs their hooks."""
    databases = SeparateDatabases(read_plan(directory).databases)
    atexit.register(databases.close)  # a conftest may connect, and then fail
    return databases


class SharedAgenda:
    """The agenda as one process sees it."""

    def __init__(self, directory: Path, agenda: Agenda) -> None:
        self._directory = directory
        self._agenda = agenda
        self._offset = 0

    def take(self, can_search: Callable[[Target], bool]) -> tuple[int, Target] | None:
        """Return the next target with its number, unless this process cannot search it."""
        with (self._directory.parent / _EVENTS_FILE).open("a+b") as events:
            fcntl.flock(events, fcntl.LOCK_EX)
            events.seek(self._offset)
            for line in events.read().decode().splitlines():
                number, _, name = line.partition(" ")
                if name:
                    ending = Ending[name]
                    self._agenda.learn(int(number), has_verdict=ending.is_verdict, has_finding=ending is Ending.FOUND)
                else:
                    self._agenda.begin(int(number))
            self._offset = events.tell()
            pending = self._agenda.peek()
            if pending is None or (self._directory.parent / _STOP_FILE).exists() or not can_search(pending[1]):
                return None
            events.write(f"{pending[0]}\n".encode())
            return pending

    def give(self, result: SearchResult) -> None:
        """Pass a result to the first process, and its ending to the others."""
        with (self._directory / _RESULTS_FILE).open("ab") as file:
            file.write(pickle.dumps(result))
        with (self._directory.parent / _EVENTS_FILE).open("ab") as events:
            fcntl.flock(events, fcntl.LOCK_EX)
            events.write(f"{result.number} {result.ending.name}\n".encode())


class _Process:
    def __init__(self, command: Command, directory: Path, *, notes_usage: bool) -> None:
        directory.mkdir()
        if notes_usage:
            (directory / USAGE_FILE).touch()
        self._log = directory / "log"
        self.results = (directory / _RESULTS_FILE).open("w+b")
        with self._log.open("wb") as log:
            self.child = subprocess.Popen(
                command.arguments(directory),
                cwd=command.directory,
                env=os.environ | {PROCESS_VARIABLE: directory.name},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def check(self) -> None:
        """Raise RerunFailed unless it has ended normally."""
        if status := self.child.returncode:
            lines = self._log.read_text(errors="replace").splitlines()[-_LOG_LINE_COUNT:]
            raise RerunFailed("\n".join([f"the process of the search has ended with status {status}:", *lines]))


def run_plan(
    command: Command, plan: SearchPlan, on_result: Callable[[SearchResult], None], process_count: int = 1
) -> None:
    """Report each result of a plan as it arrives. Raise RerunFailed or KeyboardInterrupt after those that exist."""
    processes: list[_Process] = []
    endings: list[Ending] = []

    def start(count: int) -> None:
        for number in range(len(processes) + 1, count + 1):
            processes.append(_Process(command, Path(name, str(number)), notes_usage=bool(plan.files)))
            files.enter_context(processes[-1].results)

    def report() -> None:
        for result in [result for process in processes for result in _new_results(process.results)]:
            endings.append(result.ending)
            try:
                on_result(result)
            except Stop:
                Path(name, _STOP_FILE).touch()

    with tempfile.TemporaryDirectory(prefix="quorate-races-") as name, contextlib.ExitStack() as files:
        Path(name, _PLAN_FILE).write_bytes(pickle.dumps(plan))
        try:
            start(1 if plan.has_trial else process_count)
            for process in processes:
                while process.child.returncode is None:
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        process.child.wait(_POLL_S)
                    report()
                    if process.child.returncode is None and any(ending.is_verdict for ending in endings):
                        start(process_count)
        except KeyboardInterrupt:
            # A terminal has sent the signal to those processes too, but `kill` has not. Each takes only the first one.
            for process in processes:
                process.child.send_signal(signal.SIGINT)
            for process in processes:
                process.child.wait()
            report()
            raise
        for process in processes:
            process.check()


def _new_results(file: BinaryIO) -> Iterator[SearchResult]:
    while True:
        offset = file.tell()
        try:
            yield pickle.load(file)
        except EOFError, pickle.UnpicklingError:  # the rest is not written yet
            file.seek(offset)
            return
