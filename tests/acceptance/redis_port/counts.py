"""The tables of docs/redis/compatibility.md say which parts of a suite run, and how many of their tests must pass."""

import re
from pathlib import Path

import pytest

PAGE = Path(__file__).parents[3] / "docs" / "redis" / "compatibility.md"
# These parts also run in `make test-all`.
SHORT = ("test_scripting", "test_pipeline", "scripting", "tracking", "pubsub", "bitfield")


def parts(heading: str) -> list[object]:
    """Return each part in the table below a heading with its number of passed tests, as test parameters."""
    section = PAGE.read_text().split(f"## {heading}\n")[1].partition("\n## ")[0]
    rows = re.findall(r"^\| `(.+)` \| (\d+) \| (\d+) \|$", section, re.MULTILINE)
    assert rows, f"no table below {heading}"
    total = f"| total | {sum(int(row[1]) for row in rows)} | {sum(int(row[2]) for row in rows)} |"
    assert total in section, f"the table below {heading} should end with {total}"
    return [
        pytest.param(name, int(count), id=name, marks=() if name in SHORT else pytest.mark.long)
        for name, count, _ in rows
    ]
