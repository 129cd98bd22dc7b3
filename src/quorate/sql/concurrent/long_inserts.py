"""Shortens an INSERT with many rows for the planner, which would otherwise take longer than SQLite."""

import re
from functools import cache
from typing import Final

GAP: Final = "/*quorate_rows*/"
_LENGTH_MIN: Final = 2_000
_DEPTH_MAX: Final = 6


@cache
def _pattern() -> re.Pattern[str]:
    """It accepts only rows without comments, queries and IN, so they name no table and cannot affect the plan."""
    item = r"""[\s,?.+*|]++|'[^']*+'|-(?!-)|(?!select\b|in\b)\w++"""
    row = rf"\((?:{item})*+\)"
    for _ in range(_DEPTH_MAX):
        row = rf"\((?:{item}|{row})*+\)"
    head = r"""insert\s(?:[\s,.()]++|"[^"]*+"|(?!values\b|select\b|with\b)\w++)*+values"""
    return re.compile(rf"{head}\s*+{row}((?:,\s*+{row}(?=,))++)", re.IGNORECASE)


def without_middle_rows(text: str) -> tuple[str, str] | None:
    """Return a statement that has GAP in place of most rows, and these rows."""
    if len(text) < _LENGTH_MIN or GAP in text or (found := _pattern().match(text)) is None:
        return None
    return text[: found.start(1)] + GAP + text[found.end(1) :], found[1]
