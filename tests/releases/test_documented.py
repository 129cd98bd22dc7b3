"""What the manual of the last release shows still exists, apart from the intended breaks (tools/documented)."""

import re
import subprocess
import sys

import pytest

from tests.releases.trees import HERE, ROOT, run_python
from tools.documented.lines import breaks

RECORD, BREAKS = HERE / "documented-f1fe693.txt", HERE / "intended-breaks.txt"
SUPPORTED = set(re.findall(r"`(quorate[\w.]*)`", (ROOT / "docs" / "reference/api.md").read_text(encoding="utf-8")))


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    file = tmp_path_factory.mktemp("documented") / "current"
    run_python(ROOT, "-m", "tools.documented", "record", file, cwd=ROOT)
    return set(file.read_text(encoding="utf-8").splitlines())


def checked(record, intended):
    command = [sys.executable, "-m", "tools.documented", "check", record, intended]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout.splitlines()[:-1], done.stderr


@pytest.mark.slow
def test_the_last_release_has_only_the_intended_breaks():
    assert len(RECORD.read_text(encoding="utf-8").splitlines()) > 4_000
    assert checked(RECORD, BREAKS) == (0, [], "")


@pytest.mark.slow
def test_a_name_that_is_gone_fails_the_check_unless_it_is_listed(tmp_path):
    gone = ["cli quorate status --gone", "config file.limits.gone", "http /gone", "python quorate.gone(a)"]
    (tmp_path / "record").write_text(
        "\n".join([*gone, "cli quorate status", "cli quorate listed", "cli quorate listed -x"])
    )
    (tmp_path / "breaks").write_text("cli quorate listed  # Use another command")
    status, found, _ = checked(tmp_path / "record", tmp_path / "breaks")

    assert (status, [line.partition("  # ")[0] for line in found]) == (1, gone)


def test_each_intended_break_has_its_upgrade_step():
    newest = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")[1]
    listed = [line for line in BREAKS.read_text(encoding="utf-8").splitlines() if line and not line.startswith("#")]

    assert [line for line in listed if not (step := line.partition("# ")[2]) or step not in newest] == []


@pytest.mark.slow
def test_every_module_that_the_manual_names_is_supported():
    manual = [page for page in ROOT.glob("docs/**/*.md") if page.parent.name != "older"]
    pages = [ROOT / "README.md", *manual, *ROOT.glob("examples/**/*.py")]
    dotted = re.compile(r"(?<!\+)\bquorate(?:\.[a-z_]+)+")  # after a plus sign, it is the permission for a command
    names = {name for page in pages for name in dotted.findall(page.read_text(encoding="utf-8"))}
    paths = {name: ROOT.joinpath("src", *name.split(".")) for name in names}
    modules = {name for name, path in paths.items() if path.is_dir() or path.with_suffix(".py").exists()}

    assert {"quorate.django.cache", "quorate.sql.alchemy"} <= modules
    # The examples that build servers of their own use names of three internal packages.
    internal = {"quorate.node.doors.resp", "quorate.base.env", "quorate.node.store"}
    assert modules | {"quorate"} == SUPPORTED | internal


def exported(lines):
    names = {re.split("[( ]", line)[1] for line in lines if line.startswith("python ")}
    return {name for name in names - SUPPORTED if name.rpartition(".")[0] in SUPPORTED}


@pytest.mark.slow
def test_a_supported_module_exports_a_new_name_only_if_the_manual_teaches_it(current):
    """An export is a promise. Other packages import an internal name from the file that defines it."""
    released = exported(RECORD.read_text("utf-8").splitlines())
    pages = [page for page in (ROOT / "README.md", *ROOT.glob("docs/**/*.md")) if page.parent.name != "decisions"]
    code = [part for page in pages for part in re.findall(r"(?s)```.*?```|`[^`]+`", page.read_text("utf-8"))]
    taught = set(re.findall(r"\w+", " ".join(code)))

    assert {"quorate.connect", "quorate.sql.open"} <= exported(current) & released
    assert {name for name in exported(current) - released if name.rpartition(".")[2] not in taught} == set()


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
    assert list(breaks({"python f(a, b=)"}, {new})) == found
