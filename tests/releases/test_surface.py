"""Every public name, parameter, option, key, command and route of each release still exists (tools/surface.py)."""

import runpy
from pathlib import Path

import pytest

HERE = Path(__file__).parent
TOOL = runpy.run_path(str(HERE.parents[1] / "tools" / "surface.py"))


@pytest.fixture(scope="module")
def current():
    return TOOL["surface"]()


@pytest.mark.slow
@pytest.mark.parametrize("release", ["cf03c0e", "08a2ed9"])
def test_the_record_of_a_release_has_no_break(release, current):
    recorded = set((HERE / f"surface-{release}.txt").read_text(encoding="utf-8").splitlines())

    assert len(recorded) > 3_000
    assert list(TOOL["breaks"](recorded, current)) == []


@pytest.mark.parametrize(
    ("new", "found"),
    [
        ("python f(a, b=, c=)", []),
        ("python g(a, b=)", ["missing: python f"]),
        ("python f(a)", ["missing: python f takes b"]),
        ("python f(a, *, b=)", ["missing: python f takes b at 2"]),
        ("python f(a, b)", ["now requires python f: b"]),
        ("python f(a, b=) async", ["missing: python f is plain"]),
    ],
)
def test_each_kind_of_break_is_found_and_an_addition_is_allowed(new, found):
    assert list(TOOL["breaks"]({"python f(a, b=)"}, {new})) == found
