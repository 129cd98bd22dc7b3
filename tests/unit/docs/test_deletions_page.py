"""Each automatic deletion names a test that exists."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.mark.slow
def test_the_named_tests_exist():
    named = set(re.findall(r"`(test_\w+)`", (ROOT / "docs/contributing/automatic-deletions.md").read_text()))
    sources = (path.read_text() for path in (ROOT / "tests").rglob("*.py"))
    defined = {name for source in sources for name in re.findall(r"def (test_\w+)", source)}
    assert named
    assert named <= defined
