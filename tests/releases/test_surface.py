"""Every public name, parameter, option, key, command and route of each release still exists (tools/surface.py)."""

import re
import runpy

import pytest

from tests.releases.trees import FIFTH, FIRST, FOURTH, HERE, ROOT, SECOND, SIXTH, THIRD, run_python

TOOL = runpy.run_path(str(ROOT / "tools" / "surface.py"))
SUPPORTED = set(re.findall(r"`(quorate[\w.]*)`", (ROOT / "docs" / "reference/api.md").read_text(encoding="utf-8")))


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    run_python(ROOT, TOOL["__file__"], "record", file := tmp_path_factory.mktemp("surface") / "current")
    return set(file.read_text(encoding="utf-8").splitlines())


@pytest.mark.slow
def test_every_module_that_the_manual_names_is_supported_and_recorded(current):
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.py")]
    dotted = re.compile(r"(?<!\+)\bquorate(?:\.[a-z_]+)+")  # after a plus sign, it is the permission for a command
    names = {name for page in pages for name in dotted.findall(page.read_text(encoding="utf-8"))}
    paths = {name: ROOT.joinpath("src", *name.split(".")) for name in names}
    modules = {name for name, path in paths.items() if path.is_dir() or path.with_suffix(".py").exists()}

    assert {"quorate.django.cache", "quorate.sql.alchemy"} <= modules
    # The examples that build servers of their own use released names of three internal packages.
    internal = {"quorate.node.doors.resp", "quorate.base.env", "quorate.node.store"}
    assert modules | {"quorate"} == SUPPORTED | internal
    assert {name for name in modules - internal if f"python {name}" not in current} == set()


def exported(lines):
    names = {re.split("[( ]", line)[1] for line in lines if line.startswith("python ")}
    return {name for name in names - SUPPORTED if name.rpartition(".")[0] in SUPPORTED}


@pytest.mark.slow
def test_a_supported_module_exports_a_new_name_only_if_the_manual_teaches_it(current):
    """An export is a promise forever. Other packages import an internal name from the file that defines it."""
    released = exported(line for file in HERE.glob("surface-*.txt") for line in file.read_text("utf-8").splitlines())
    pages = [page for page in (ROOT / "README.md", *ROOT.glob("docs/**/*.md")) if page.parent.name != "decisions"]
    code = [part for page in pages for part in re.findall(r"(?s)```.*?```|`[^`]+`", page.read_text("utf-8"))]
    taught = set(re.findall(r"\w+", " ".join(code)))

    assert {"quorate.connect", "quorate.sql.open"} <= exported(current) & released
    assert {name for name in exported(current) - released if name.rpartition(".")[2] not in taught} == set()


@pytest.mark.slow
@pytest.mark.parametrize("release", [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH])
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
