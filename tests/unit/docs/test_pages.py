"""The pages agree with the code, and nothing of one machine is in them. `make docs` checks their links."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import typer

import quorate
from quorate.cli import app
from quorate.cli.app import _COMMANDS
from quorate.client import SessionForgotten
from quorate.kernel import errors
from tools import commands_page

ROOT = Path(__file__).parents[3]
DECISION_PARTS = (
    "**Context.**",
    "**Requirements.**",
    "**Options.**",
    "**Choice.**",
    "**Consequences.**",
    "**How we would notice that it was wrong.**",
)
LOCAL = re.compile(r"(/home/|/root/|/work/|/tmp/[a-z]|/Users/|\b(?:pypi|registry|mirror)\.[a-z]+\.[a-z]+)")


PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])


def decisions() -> list[Path]:
    return sorted((ROOT / "docs" / "decisions").glob("[0-9]*.md"))


@pytest.mark.slow
@pytest.mark.real
def test_the_reference_has_the_exports_their_handles_and_the_frameworks(tmp_path: Path) -> None:
    subprocess.run([sys.executable, ROOT / "tools" / "api_reference.py", tmp_path], check=True, timeout=300)

    reference = "".join(file.read_text(encoding="utf-8") for file in tmp_path.iterdir())
    headings = set(re.findall(r"^##+ (.*)", reference, re.MULTILINE))
    assert set(quorate.__all__) - headings == {"__version__"}
    assert {"AppQueue.put", "SyncQueue.put", "Run.signal"} <= headings
    assert {"exactly_once", "QuorateBackend", "QuorateCache", "use_tickets", "race", "crash", "Card.check"} <= headings
    assert "lock(\n    name: str | bytes, *,\n    lease: Span = 15.0,\n    wait: bool = True," in reference
    assert "Write only if the key has this version" in reference


def test_every_decision_has_all_its_parts_and_is_listed() -> None:
    """Context, requirements, options, choice, consequences, and how we would notice that it was wrong."""
    index = (ROOT / "docs" / "decisions" / "README.md").read_text(encoding="utf-8")
    for page in decisions():
        text = page.read_text(encoding="utf-8")
        places = [text.find(part) for part in DECISION_PARTS]
        assert -1 not in places, page.name
        assert places == sorted(places), page.name
        assert f"({page.name})" in index, page.name


def test_every_error_stands_in_the_table_with_its_code() -> None:
    """The page on guarantees names each error that users can meet, and its word on the wire."""
    text = (ROOT / "docs" / "guarantees.md").read_text(encoding="utf-8")
    kinds = [value for value in vars(errors).values() if isinstance(value, type)]
    shown = [kind for kind in kinds if kind not in {errors.QuorateError, errors.OperationError}] + [SessionForgotten]
    for kind in shown:
        if not issubclass(kind, errors.QuorateError):
            continue
        rows = [line for line in text.splitlines() if line.startswith("|") and f"`{kind.__name__}`" in line]
        assert rows, kind.__name__
        assert f"`{kind.code}`" in rows[0], kind.__name__


def test_the_front_page_shows_a_small_picture() -> None:
    """A visitor should not wait for it."""
    for image in (ROOT / "docs" / "images").glob("*"):
        assert image.stat().st_size < 150_000, image.name


def test_no_page_tells_of_the_machine_on_which_it_was_written() -> None:
    """Paths of a machine and names of its package index help no other reader."""
    found = [
        f"{page.relative_to(ROOT)}: {match.group()}"
        for page in [*PAGES, *sorted((ROOT / "examples").glob("*.py"))]
        for match in LOCAL.finditer(page.read_text(encoding="utf-8"))
    ]
    assert found == []


def test_nothing_suggests_installing_quorate_from_an_index() -> None:
    """Quorate is not on one, so the name could belong to another project there."""
    command = re.compile(r"pip3? install ['\"]?quorate[\w-]*+(?:\[[\w,]*\])?+(?! @ git)")
    files = [*PAGES, *(ROOT / "src").rglob("*.py"), *(ROOT / "examples").rglob("*.py")]
    assert [file.name for file in files if command.search(file.read_text(encoding="utf-8"))] == []


def test_the_page_of_the_commands_is_up_to_date() -> None:
    assert commands_page.PAGE.read_text(encoding="utf-8") == commands_page.page(), "run: python tools/commands_page.py"


def test_every_command_that_a_page_shows_exists() -> None:
    """`quorate word` in quotes or behind a prompt is a command of the command line."""
    known = typer.main.get_command(app).commands  # type: ignore[attr-defined]
    groups = {name: members for name, (_, members) in _COMMANDS.items() if isinstance(members, dict)}
    shown = re.compile(r"(?:`|^\$ )quorate ([a-z][a-z-]*)(?: ([a-z][a-z-]*))?", re.MULTILINE)
    found = [
        f"{page.relative_to(ROOT)}: quorate {name} {member}"
        for page in PAGES
        for name, member in shown.findall(page.read_text(encoding="utf-8"))
        if page.name != "CHANGELOG.md"  # it names the commands that are gone
        and (name not in known or (member and name in groups and member not in groups[name]))
    ]
    assert found == []


def test_every_target_of_make_that_a_page_shows_exists() -> None:
    """`make word` in quotes or behind a prompt is a target of the Makefile."""
    targets = re.findall(r"^([a-z]+):", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE)
    shown = re.compile(r"(?:`|^\$ )make ([a-z]+)", re.MULTILINE)
    found = [
        f"{page.relative_to(ROOT)}: make {name}"
        for page in PAGES
        for name in shown.findall(page.read_text(encoding="utf-8"))
        if name not in targets
    ]
    assert found == []


def test_every_dependency_stands_in_its_decision_with_a_reason() -> None:
    """A package that is needed at run time, or by an extra, is named in 0002."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = [line for lines in project["optional-dependencies"].values() for line in lines]
    text = (ROOT / "docs" / "decisions" / "0002-dependencies.md").read_text(encoding="utf-8")
    names = [re.split(r"[^\w-]", line)[0] for line in [*project["dependencies"], *extras]]
    assert [name for name in names if not re.search(rf"\b{name}\b", text)] == []


def test_the_figures_of_the_readme_are_those_of_the_benchmarks() -> None:
    """A new measurement must replace the old one in both places."""

    def rows(text: str) -> list[set[str]]:
        return [set(re.findall(r"\d[\d,]*\d", row)) for row in re.findall(r"^\|.*?\|(.*\d.*)", text, re.MULTILINE)]

    quoted = rows((ROOT / "README.md").read_text(encoding="utf-8").split("## Figures")[1].split("\n## ")[0])
    measured = rows((ROOT / "docs" / "reference/benchmarks.md").read_text(encoding="utf-8"))
    assert quoted
    assert [row for row in quoted if not any(row <= other for other in measured)] == []


def section_of_the_readme(heading: str) -> str:
    return (ROOT / "README.md").read_text(encoding="utf-8").split(f"\n## {heading}\n")[1].split("\n## ")[0]


def test_the_task_of_the_readme_is_that_of_the_tutorial() -> None:
    """Another test runs the tutorial, so the task that a visitor copies works."""
    (task,) = re.findall(r"^@task\n.*?(?=```)", section_of_the_readme("A task"), re.DOTALL | re.MULTILINE)
    assert task in (ROOT / "docs" / "start" / "replace-redis-and-celery.md").read_text(encoding="utf-8")


def test_the_readme_names_the_packages_of_each_step() -> None:
    """A reader must find each step in a listing of src/quorate."""
    cells = re.findall(r"^\| \[\d\..*\| (.*) \|$", section_of_the_readme("Three steps"), re.MULTILINE)
    steps = [set(re.findall(r"`(\w+)`", cell)) for cell in cells]
    packages = {file.parent.name for file in (ROOT / "src" / "quorate").glob("*/__init__.py")}
    assert len(steps) == 3
    assert [step for step in steps if not step or not step <= packages] == []
