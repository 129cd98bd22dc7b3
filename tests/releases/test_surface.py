"""Every public name, parameter, option, key, command and route of each release still exists (tools/surface.py)."""

import re
import runpy

import pytest

from tests.releases.trees import FIRST, HERE, ROOT, SECOND, THIRD, run_python

TOOL = runpy.run_path(str(ROOT / "tools" / "surface.py"))


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    run_python(ROOT, TOOL["__file__"], "record", file := tmp_path_factory.mktemp("surface") / "current")
    return set(file.read_text(encoding="utf-8").splitlines())


@pytest.mark.slow
def test_every_module_that_the_manual_names_is_recorded(current):
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.py")]
    names = {
        name for page in pages for name in re.findall(r"\bquorate(?:\.[a-z_]+)+", page.read_text(encoding="utf-8"))
    }
    paths = {name: ROOT.joinpath("src", *name.split(".")) for name in names}
    modules = {name for name, path in paths.items() if path.is_dir() or path.with_suffix(".py").exists()}

    assert {"quorate.django.cache", "quorate.sql.alchemy"} <= modules
    assert {name for name in modules if f"python {name}" not in current} == set()


@pytest.mark.slow
@pytest.mark.parametrize("release", [FIRST, SECOND, THIRD])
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
