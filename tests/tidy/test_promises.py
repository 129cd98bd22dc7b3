"""Each promise of the three steps has a test that names it with the mark `promise`, and that `.ci/run` runs."""

import importlib
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests import tiers

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
STEPS = ("Races", "Tickets", "PostgreSQL")


def promises_of(step):
    section = (ROOT / "docs/guarantees.md").read_text("utf-8").split(f"\n## {step}\n")[1].split("\n## ")[0]
    titles = re.findall(r"(?m)^- \*\*(.+?)\.?\*\*", section)
    assert titles, step
    return {re.sub(r"\[(.*?)\]\(.*?\)", r"\1", title) for title in titles}


def marks_of(holder):
    marks = getattr(holder, "pytestmark", [])
    return marks if isinstance(marks, list) else [marks]


def is_run_by_ci(test_id, marks):
    item = SimpleNamespace(nodeid=test_id, get_closest_marker={mark.name: mark for mark in marks}.get)
    has_quick_case = all(
        any(pytest.mark.long not in getattr(case, "marks", ()) for case in mark.args[1])
        for mark in marks
        if mark.name == "parametrize"
    )
    return has_quick_case and (tiers.TEST.has(item) or tiers.CI.has(item))


def named_promises():
    """Yield each title that a test names, and whether `.ci/run` runs that test."""
    for file in ROOT.glob("tests/**/test_*.py"):
        if re.search(r"(?m)^@pytest\.mark\.promise", file.read_text("utf-8")):
            path = file.relative_to(ROOT)
            module = importlib.import_module(".".join(path.with_suffix("").parts))
            for name in [name for name in vars(module) if name.startswith("test_")]:
                marks = marks_of(module) + marks_of(getattr(module, name))
                titles = [title for mark in marks if mark.name == "promise" for title in mark.args]
                yield from ((title, is_run_by_ci(f"{path}::{name}", marks)) for title in titles)


def test_each_promise_is_tested_for_every_change_and_each_named_one_is_made():
    promised, named = set().union(*map(promises_of, STEPS)), list(named_promises())

    assert promised - {title for title, is_run in named if is_run} == set()
    assert {title for title, _ in named} - promised == set()


def test_a_long_test_and_one_outside_the_tiers_do_not_count():
    only_long = pytest.mark.parametrize("seed", [pytest.param(1, marks=pytest.mark.long)])

    assert is_run_by_ci("tests/tidy/test_a.py::test_a", [])
    assert not is_run_by_ci("tests/tidy/test_a.py::test_a", [pytest.mark.long])
    assert not is_run_by_ci("tests/tidy/test_a.py::test_a", [only_long])
    assert not is_run_by_ci("tests/perf/test_a.py::test_a", [])
