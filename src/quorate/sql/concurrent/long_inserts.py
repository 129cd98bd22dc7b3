"""Shortens an INSERT with many rows for the planner, which would otherwise take longer than SQLite."""

import re
from typing import Final

GAP: Final = "/*quorate_rows*/"
_LENGTH_MIN: Final = 2_000
# Only rows without comments, queries and IN are left out. They name no table, and so cannot affect the plan.
_ITEM: Final = r"""[\s,?.+*|]++|'[^']*+'|-(?!-)|(?!select\b|in\b)\w++"""
_DEPTH_MAX: Final = 5
_ROW: Final = rf"\((?:{_ITEM}|" * _DEPTH_MAX + rf"\((?:{_ITEM})*+\)" + r")*+\)" * _DEPTH_MAX
_HEAD: Final = r"""insert\s(?:[\s,.()]++|"[^"]*+"|(?!values\b|select\b|with\b)\w++)*+values"""
_INSERT: Final = re.compile(rf"{_HEAD}\s*+{_ROW}((?:,\s*+{_ROW}(?=,))++)", re.IGNORECASE)


def without_middle_rows(text: str) -> tuple[str, str] | None:
    """Return a statement that has GAP in place of most rows, and these rows."""
    if len(text) < _LENGTH_MIN or GAP in text or (found := _INSERT.match(text)) is None:
        return None
    return text[: found.start(1)] + GAP + text[found.end(1) :], found[1]
