"""The examples on the reference pages and in the docstrings of kernel and parts run and print what they show."""

import doctest
import importlib
import pkgutil
import re
from pathlib import Path

import pytest

PARTS = ["clocks", "crdt", "placement", "sketches"]
DOCS = Path(__file__).parents[3] / "docs" / "parts"
PAGES = [DOCS / f"{part}.md" for part in PARTS]
MODULES = [
    module.name
    for package in ["kernel", *PARTS]
    for module in pkgutil.iter_modules(importlib.import_module(f"quorate.{package}").__path__, f"quorate.{package}.")
]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_the_examples_of_a_page_run(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    source = "\n".join(re.findall(r"^```python\n(.*?)^```", text, re.DOTALL | re.MULTILINE))
    test = doctest.DocTestParser().get_doctest(source, {}, page.name, str(page), 0)
    outcome = doctest.DocTestRunner(verbose=False).run(test)
    assert outcome.failed == 0 < outcome.attempted


@pytest.mark.parametrize("name", MODULES)
def test_the_examples_of_a_module_run(name: str) -> None:
    assert doctest.testmod(importlib.import_module(name)).failed == 0


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_every_page_has_the_same_sections(page: Path) -> None:
    headings = re.findall(r"^## (.*)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    assert headings == ["Choose a type", "Limits and deviations", "Measured"]
