"""The file of accepted findings.

A line begins with an *entry*: a kind of search, one or two routes, and one subject that turns out wrong. In format 1
that is all, so the line accepts every operation of its routes. Format 2 adds the operation. Format 3 adds the symptoms,
and has lines for the requests that may stay without a verdict. Each format keeps the lines of the earlier ones. No line
has a line number or a test, so it stays valid when code moves, and when another test reaches the route.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from quorate.kernel.errors import UsageError
from quorate.races.finder.targets import KINDS
from quorate.races.finder.witnesses import Operation

_HEADERS: Final = tuple(f"# Findings that pytest --find-races accepts, format {number}" for number in (1, 2, 3))
_LINE: Final = re.compile(r"(.*?)(?: \| in ([^|]*?)(?: \| changes ([^|]*?))?(?: \| wrong: (.*))?)?")
_UNSEARCHED: Final = "unsearched"
# For an operation without a function of the application, as that of a generic view.
_NO_FUNCTION: Final = "a library"


def line_of(entry: str, operation: Operation, symptoms: Collection[str]) -> str:
    """Return the line that accepts some symptoms of one operation."""
    parts = [entry, f"in {operation.functions or _NO_FUNCTION}"]
    if operation.columns:
        parts.append(f"changes {', '.join(sorted(operation.columns))}")
    if symptoms:
        parts.append(f"wrong: {', '.join(sorted(symptoms))}")
    return " | ".join(parts)


def unsearched_line(title: str, statements: str) -> str:
    """Return the line that lets a request or a pair stay without a verdict, until its statements change."""
    return f"{_UNSEARCHED} {title} | statements {statements}"


class _Line(NamedTuple):
    text: str
    # None if the line has an older format, and so accepts all.
    operation: Operation | None
    symptoms: frozenset[str] | None

    def accepts(self, operation: Operation, symptoms: frozenset[str]) -> bool:
        if self.operation is None:
            return True
        if self.operation.functions != operation.functions or not self.operation.columns >= operation.columns:
            return False
        return self.symptoms is None or self.symptoms >= symptoms


class Accepted:
    """The lines of a file, without its comments."""

    def __init__(self, lines: Iterable[str] = ()) -> None:
        self.lines = set(lines)
        # Those of the formats 1 and 2.
        self.old_lines: set[str] = set()
        self._by_entry: defaultdict[str, list[_Line]] = defaultdict(list)
        for parts in filter(None, map(_LINE.fullmatch, self.lines)):
            entry, functions, columns, symptoms = parts.groups()
            operation = None
            if functions is not None:
                operation = Operation("" if functions == _NO_FUNCTION else functions, _names_in(columns))
            self._by_entry[entry].append(_Line(parts[0], operation, _names_in(symptoms) if symptoms else None))
            if not symptoms:
                self.old_lines.add(parts[0])

    def lines_for(self, entry: str, operation: Operation, symptoms: frozenset[str]) -> set[str]:
        """Return the lines that accept a finding."""
        return {line.text for line in self._by_entry.get(entry, ()) if line.accepts(operation, symptoms)}


def _names_in(text: str | None) -> frozenset[str]:
    return frozenset(text.split(", ") if text else ())


def read_accepted(path: Path) -> Accepted:
    """Read a file, which need not exist. Raise UsageError."""
    try:
        # Editors of Windows begin a file with a byte order mark.
        lines = [line.strip() for line in path.read_text(encoding="utf-8-sig").splitlines() if line.strip()]
    except FileNotFoundError:
        return Accepted()
    except (OSError, UnicodeError) as error:
        raise UsageError(f"cannot read the accepted findings in {path}, which must be in UTF-8: {error}") from None
    if lines and lines[0] not in _HEADERS:
        raise UsageError(f"{path} must begin with {_HEADERS[-1]!r}, or with format 1 or 2, got {lines[0]!r}")
    entries = [line for line in lines if not line.startswith("#")]
    for entry in entries:
        if entry.split()[0] != _UNSEARCHED and (entry.split()[0] not in KINDS or " -> " not in entry):
            raise UsageError(f"a line of {path} must look like 'race POST /buy -> shop_order', got {entry!r}")
    return Accepted(entries)


def add_accepted(path: Path, lines: Collection[str], replacements: Mapping[str, Collection[str]] = {}) -> None:
    """Append lines, replace some old ones in their places, and give the file the present format.

    The other old lines stay, because this run may not have reached their requests.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    old = path.read_text(encoding="utf-8-sig").strip() if path.exists() else ""
    kept = [_HEADERS[-1]]
    for line in old.splitlines()[1:]:
        kept += sorted(replacements.get(line.strip(), [line]))
    path.write_text("\n".join([*kept, *(["", *sorted(lines)] if lines else []), ""]), encoding="utf-8")
