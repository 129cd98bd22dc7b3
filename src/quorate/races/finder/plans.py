"""Starts the second process of pytest, tells it what to search, and reads its results."""

import contextlib
import enum
import math
import pickle
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Literal, NamedTuple

import pytest

from quorate.races.finder.survey import SurveyCard
from quorate.races.finder.watch import Position

PLAN_FILE: Final = "plan"
RESULTS_FILE: Final = "results"
_LOG_LINE_COUNT: Final = 30

Kind = Literal["race", "crash"]
KINDS: Final[tuple[Kind, ...]] = ("race", "crash")


class Ending(enum.Enum):
    """How the search of a request has ended, in the words of the report."""

    REFUTED = "refuted"
    HELD = "held"
    NO_EFFECT = "wrote nothing"
    OUTSIDE = "skipped for outside effects"
    UNKNOWN = "without a verdict"
    OUT_OF_TIME = "beyond the budget"


class Target(NamedTuple):
    """A request to search."""

    position: Position
    name: str
    kinds: tuple[Kind, ...] = KINDS


class SearchPlan(NamedTuple):
    """The work of one process."""

    targets: Sequence[Target]
    switch_count_max: int
    redis: Sequence[str]
    budget_s: float = math.inf
    ignore: Sequence[str] = ()
    needs_one_failure: bool = False


class SearchResult(NamedTuple):
    """What one kind of search has found for one request."""

    target: Target
    kind: Kind
    ending: Ending
    # Why the search is not complete, or "".
    reason: str = ""
    card: SurveyCard | None = None
    # How much of the budget its process had used by then.
    spent_s: float = 0.0


class RerunFailed(Exception):
    """The second process has ended early. The message has the end of its output."""


def run_plan(config: pytest.Config, plan: SearchPlan, results: list[SearchResult]) -> None:
    """Append the results of a plan. Raise RerunFailed, after appending those that exist."""
    with tempfile.TemporaryDirectory(prefix="quorate-races-") as name:
        directory = Path(name)
        (directory / PLAN_FILE).write_bytes(pickle.dumps(plan))
        (directory / RESULTS_FILE).touch()
        # The arguments of the suite may choose its settings and plugins. `rerun` overrides those that do not apply.
        command = [sys.executable, "-m", "pytest", "-p", "quorate.races.finder.rerun", f"--races-plan={directory}"]
        if config.pluginmanager.hasplugin("pytest_cov"):
            command.append("--no-cov")
        if config.pluginmanager.hasplugin("cacheprovider"):
            command.append(f"--override-ini=cache_dir={directory / 'cache'}")
        command += map(str, config.invocation_params.args)
        with (directory / "log").open("wb") as log:
            process = subprocess.Popen(
                command, cwd=config.invocation_params.dir, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        # Ctrl-C reaches that process too. It then removes its databases, and its results so far are reported.
        with contextlib.suppress(KeyboardInterrupt):
            process.wait()
        status = process.wait()
        with (directory / RESULTS_FILE).open("rb") as file, contextlib.suppress(EOFError):
            while True:
                results.append(pickle.load(file))
        if status:
            lines = (directory / "log").read_text(errors="replace").splitlines()[-_LOG_LINE_COUNT:]
            raise RerunFailed("\n".join([f"the process of the search has ended with status {status}:", *lines]))
