"""Prints the state of a run. It only reads, so it works at any time."""

from collections import Counter
from pathlib import Path
from typing import Literal

from tests.gate.results import Journal, Unit

Verdict = Literal["GREEN", "FAILED", "INCOMPLETE"]
# More units that have not run are counted by their folder.
_NAMED_COUNT_MAX = 20


def _print_findings(name: str, journal: Journal) -> None:
    for test in journal.tests().values():
        if test.outcome == "skipped":
            print(f"SKIPPED {test.test}: {test.detail}")
        elif test.outcome == "passed" and test.detail:
            print(f"MISSED BOUND {test.test}: {test.detail}")
    for failure in dict.fromkeys(journal.failures()):
        print(f"FAILED {failure.test or name}: {failure.detail}")
    if journal.state() == "failed":
        print(f"  see {journal.log}")
    if journal.path.exists() and not journal.has_ended():
        print(f"UNFINISHED {name}")


def _print_waiting(names: list[str]) -> None:
    if len(names) > _NAMED_COUNT_MAX:
        folders = Counter("/".join(name.split("/")[:-1][:2]) or name for name in names)
        names = [f"{folder} ({count})" for folder, count in sorted(folders.items())]
    if names:
        print(f"NOT RUN {', '.join(names)}")


def report(units: list[Unit], directory: Path) -> Verdict:
    """Print each failure, skip and missed bound, what has not run, and the counts."""
    journals = {unit.name: Journal.of(directory, unit.name) for unit in units}
    states = {name: journal.state() for name, journal in journals.items()}
    for name, journal in journals.items():
        _print_findings(name, journal)
    _print_waiting([name for name, state in states.items() if state == "waiting"])

    files = Counter(states.values())
    tests = Counter(test.outcome for journal in journals.values() for test in journal.tests().values())
    print(
        f"Files and checks: {files['passed']} passed, {files['failed']} failed, {files['skipped']} skipped, "
        f"{files['unfinished']} unfinished, {files['waiting']} not run.\n"
        f"Their tests: {tests['passed']} passed, {tests['failed']} failed, {tests['skipped']} skipped, "
        f"{tests['waiting'] + tests['begun']} without a result."
    )
    if files["failed"]:
        return "FAILED"
    return "INCOMPLETE" if files["unfinished"] or files["waiting"] else "GREEN"
