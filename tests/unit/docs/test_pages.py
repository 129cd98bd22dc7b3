"""The pages hold together: links lead somewhere, tables are whole, and nothing of one machine is in them."""

import re
import runpy
import tomllib
from pathlib import Path
from typing import Any

import pytest
import typer

import quorate
from quorate.cli import app
from quorate.cli.app import _GROUPS
from quorate.client import SessionForgotten
from quorate.kernel import errors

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


@pytest.fixture(scope="module")
def site() -> dict[str, Any]:
    return runpy.run_path(str(ROOT / "tools" / "build_docs.py"), run_name="build_docs")


def decisions() -> list[Path]:
    return sorted((ROOT / "docs" / "decisions").glob("[0-9]*.md"))


def test_every_link_between_pages_leads_to_a_file_and_a_heading(site: dict[str, Any]) -> None:
    """A page that was renamed takes its links along."""
    assert site["broken_links"]() == []


def test_the_index_leads_to_every_page(site: dict[str, Any]) -> None:
    """Directly, or through the README of the page's own folder."""

    def linked(page: Path) -> set[Path]:
        return {
            (page.parent / link.partition("#")[0]).resolve() for link in site["links"](site["parse"](page.read_text()))
        }

    docs = ROOT / "docs"
    found = linked(docs / "index.md")
    found |= {
        page for readme in found if readme.name == "README.md" and docs in readme.parents for page in linked(readme)
    }
    assert sorted(page for page in docs.rglob("*.md") if page not in found) == [docs / "index.md"]


def test_a_link_to_nowhere_is_found(site: dict[str, Any], tmp_path: Path) -> None:
    """The checker checks: a missing file and a missing heading are told, what exists is not."""
    (tmp_path / "docs").mkdir()
    (tmp_path / "README.md").write_text("# A\n[b](docs/b.md#part) [c](docs/c.md) [d](docs/b.md#no) [e](#a)\n")
    (tmp_path / "docs" / "b.md").write_text("# B\n## Part\n[x](https://example.org/none)\n")

    found = site["broken_links"](tmp_path)

    assert found == ["README.md: docs/c.md", "README.md: docs/b.md#no (no such heading)"]


@pytest.mark.slow
def test_the_site_is_built_and_its_own_links_hold(site: dict[str, Any], tmp_path: Path) -> None:
    """Every page becomes one of the site, and every link and image in it exists there."""
    count = site["build"](tmp_path)

    files = sorted(tmp_path.rglob("*.html"))
    broken = [
        f"{file.relative_to(tmp_path)}: {target}"
        for file in files
        for target in re.findall(r'(?:href|src)="([^"#]+)', file.read_text(encoding="utf-8"))
        if not re.match(r"[a-z]+:", target) and not (file.parent / target).exists()
    ]
    assert len(files) == count
    assert broken == []
    assert 'href="api/quorate.sync.html"' in (tmp_path / "api.html").read_text(encoding="utf-8")
    reference = "".join(file.read_text(encoding="utf-8") for file in (tmp_path / "api").iterdir())
    assert [name for name in quorate.__all__ if f">{name}</h2>" not in reference] == ["__version__"]
    assert [name for name in ("AppQueue.put", "SyncQueue.put", "Run.signal") if f">{name}</h3>" not in reference] == []
    assert "lock(name: str | bytes, *, lease: Span = 15.0, wait: bool = True)" in reference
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


def test_no_page_tells_of_the_machine_on_which_it_was_written(site: dict[str, Any]) -> None:
    """Paths of a machine and names of its package index help no other reader."""
    found = [
        f"{page.relative_to(ROOT)}: {match.group()}"
        for page in [*site["pages"](), *sorted((ROOT / "examples").glob("*.py"))]
        for match in LOCAL.finditer(page.read_text(encoding="utf-8"))
    ]
    assert found == []


def test_nothing_suggests_installing_quorate_from_an_index(site: dict[str, Any]) -> None:
    """Quorate is not on one, so the name could belong to another project there."""
    command = re.compile(r"pip3? install ['\"]?quorate[\w-]*+(?:\[[\w,]*\])?+(?! @ git)")
    files = [*site["pages"](), *(ROOT / "src").rglob("*.py"), *(ROOT / "examples").rglob("*.py")]
    assert [file.name for file in files if command.search(file.read_text(encoding="utf-8"))] == []


def test_every_command_that_a_page_shows_exists(site: dict[str, Any]) -> None:
    """`quorate word` in quotes or behind a prompt is a command of the command line."""
    known = typer.main.get_command(app).commands  # type: ignore[attr-defined]
    shown = re.compile(r"(?:`|^\$ )quorate ([a-z][a-z-]*)(?: ([a-z][a-z-]*))?", re.MULTILINE)
    found = [
        f"{page.relative_to(ROOT)}: quorate {name} {member}"
        for page in site["pages"]()
        for name, member in shown.findall(page.read_text(encoding="utf-8"))
        if name not in known
        or (known[name].hidden and page.name not in ("CHANGELOG.md", "deprecated-names.md"))
        or (member and name in _GROUPS and member not in _GROUPS[name])
    ]
    assert found == []


def test_every_target_of_make_that_a_page_shows_exists(site: dict[str, Any]) -> None:
    """`make word` in quotes or behind a prompt is a target of the Makefile."""
    targets = re.findall(r"^([a-z]+):", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE)
    shown = re.compile(r"(?:`|^\$ )make ([a-z]+)", re.MULTILINE)
    found = [
        f"{page.relative_to(ROOT)}: make {name}"
        for page in site["pages"]()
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
