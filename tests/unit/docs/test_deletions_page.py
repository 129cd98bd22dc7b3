"""Each automatic deletion and each verdict names a test that exists."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.mark.slow
@pytest.mark.parametrize("page", ["automatic-deletions.md", "verdicts.md"])
def test_the_named_tests_exist(page):
    named = set(re.findall(r"`(test_\w+)`", (ROOT / "docs/contributing" / page).read_text()))
    sources = (path.read_text() for path in (ROOT / "tests").rglob("*.py"))
    defined = {name for source in sources for name in re.findall(r"def (test_\w+)", source)}
    assert named
    assert named <= defined
