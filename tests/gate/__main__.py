"""Run a suite, or continue its run on this commit, and print the results.

Exit status 0: green; 1: a failure; 2: wrong arguments; 3: incomplete. A rotation is always incomplete, and ends with 0.
"""

import argparse
import fcntl
import math
import shutil
import signal
import sys
import threading
import time
from pathlib import Path

from tests import tiers
from tests.commits import current_commit
from tests.gate import runner, suites
from tests.gate.report import report
from tests.gate.results import Plan, Unit


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.gate", description=__doc__)
    parser.add_argument("suite", choices=["full", "rotation", "bounds", "acceptance", "soak"])
    parser.add_argument("--only", nargs="*", default=[], help="the beginnings of the names of units, or `steps`")
    parser.add_argument("--hours", type=float, default=1.0, help="the length of the campaigns of a new soak")
    parser.add_argument("--minutes", type=float, help="end within this time, and cut the units that still run")
    parser.add_argument("--results", type=Path, help="the folder of the run; by default .cache/runs/SUITE/COMMIT")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--fresh", action="store_true", help="delete the run, and begin a new one")
    action.add_argument("--status", action="store_true", help="only print the results")
    return parser


def _new_units(options: argparse.Namespace, directory: Path) -> list[Unit]:
    if options.suite == "rotation":
        return suites.rotation(directory, current_commit(), options.minutes and 60 * options.minutes)
    if options.suite == "soak":
        return suites.soak(directory, options.hours)
    return {"full": suites.full, "bounds": suites.bounds, "acceptance": suites.acceptance}[options.suite](directory)


def _is_in(unit: Unit, place: str) -> bool:
    if place == "steps":
        return unit.name.startswith("checks/") or tiers.STEPS.may_have(unit.name)
    return unit.name.startswith(place)


def _selected(plan: Plan, places: list[str]) -> list[Unit]:
    for place in places or [""]:
        if not any(_is_in(unit, place) for unit in plan.units):
            _parser().error(f"no unit of this suite begins with {place!r}")
    return [unit for unit in plan.units if any(_is_in(unit, place) for place in places or [""])]


def _run(options: argparse.Namespace, directory: Path) -> None:
    stop_at = math.inf if options.minutes is None else time.monotonic() + 60 * options.minutes - runner.STOP_S
    directory.parent.mkdir(parents=True, exist_ok=True)
    with directory.with_name(f"{directory.name}.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            _parser().error(f"the run in {directory} is in progress")
        if options.fresh and Plan.load(directory):
            shutil.rmtree(directory)
        if (plan := Plan.load(directory)) is None:
            directory.mkdir(exist_ok=True)
            plan = Plan(current_commit(), _new_units(options, directory))
            plan.save(directory)
        if plan.commit != current_commit():
            _parser().error(f"the run in {directory} belongs to {plan.commit}, but the checkout has {current_commit()}")
        is_stopped = threading.Event()
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: is_stopped.set())
        runner.run(_selected(plan, options.only), directory, lambda: is_stopped.is_set() or time.monotonic() > stop_at)


def main() -> int:
    options = _parser().parse_args()
    directory = (options.results or Path(".cache/runs", options.suite, current_commit())).resolve()
    if not options.status:
        _run(options, directory)
    if (plan := Plan.load(directory)) is None:
        _parser().error(f"no run has begun in {directory}")
    units = _selected(plan, options.only)
    verdict = report(units, directory)
    scope = f", only {len(units)} of {len(plan.units)} files and checks" if units != plan.units else ""
    print(f"{verdict}: {options.suite} on {plan.commit}{scope}")
    return {"GREEN": 0, "FAILED": 1, "INCOMPLETE": 0 if options.suite == "rotation" else 3}[verdict]


if __name__ == "__main__":
    sys.exit(main())
