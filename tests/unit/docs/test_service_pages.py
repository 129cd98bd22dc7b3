"""Every service has one page with the same sections, and its example runs."""

import re
import runpy
from pathlib import Path

import pytest

from quorate.api.urls import _close_clients

FOLDER = Path(__file__).parents[3] / "docs" / "services"
NO_SERVICES = ("README", "beside-postgresql", "celery", "changing-workflows", "common-rules", "resilience")
PAGES = sorted(path for path in FOLDER.glob("*.md") if path.stem not in NO_SERVICES)
each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)


def teardown_function() -> None:
    """A store that a program has opened by its URL would run until the process ends."""
    _close_clients()


@each_page
def test_a_page_states_guarantees_limits_and_failures(page: Path) -> None:
    headings = re.findall(r"^## (.*)", page.read_text(encoding="utf-8"), re.MULTILINE)
    assert {"Guarantees", "Limits", "When something fails"} <= set(headings)


@each_page
@pytest.mark.slow
@pytest.mark.real
def test_the_programs_of_a_page_run(page: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A block that opens an embedded store is a complete program. A comment after `print(…)` is its output."""
    blocks = re.findall(r"^```python\n(.*?)^```", page.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE)
    programs = [block for block in blocks if '":memory:"' in block or "testing.open_sync(" in block]
    assert programs
    for program in programs:
        (tmp_path / "example.py").write_text(program, encoding="utf-8")
        runpy.run_path(str(tmp_path / "example.py"), run_name="__main__")
        printed = capsys.readouterr().out.splitlines()
        assert [line for line in re.findall(r"print\(.*\)  # (.*)", program) if line not in printed] == []
