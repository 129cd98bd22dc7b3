"""The file of accepted findings.

A line begins with an *entry*: a kind of search, one or two routes, and one subject that turns out wrong. In format 1
that is all, so the line accepts every operation of its routes. Format 2 keeps such lines, and adds the operation to new
ones. No line has a line number or a test, so it stays valid when code moves, and when another test reaches the route.
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from quorate.kernel.errors import UsageError
from quorate.races.finder.prediction import KINDS
from quorate.races.finder.witnesses import Operation

_HEADERS: Final = tuple(f"# Findings that pytest --find-races accepts, format {number}" for number in (1, 2))
_WITH_OPERATION: Final = re.compile(r"(.*) \| in ([^|]*?)(?: \| changes (.*))?")
# For an operation without a function of the application, as that of a generic view.
_NO_FUNCTION: Final = "a library"


def line_of(entry: str, operation: Operation) -> str:
    """Return the line that accepts one operation."""
    line = f"{entry} | in {operation.functions or _NO_FUNCTION}"
    return f"{line} | changes {', '.join(sorted(operation.columns))}" if operation.columns else line


class Accepted:
    """The lines of a file, without its comments."""

    def __init__(self, lines: Iterable[str] = ()) -> None:
        self.lines = set(lines)
        self._operations: defaultdict[str, list[Operation]] = defaultdict(list)
        for parts in filter(None, map(_WITH_OPERATION.fullmatch, self.lines)):
            columns = frozenset(parts[3].split(", ") if parts[3] else ())
            self._operations[parts[1]].append(Operation("" if parts[2] == _NO_FUNCTION else parts[2], columns))

    def has(self, entry: str, operation: Operation) -> bool:
        """Return whether a line accepts all operations of an entry, or the same functions with all these columns."""
        return entry in self.lines or any(
            known.functions == operation.functions and known.columns >= operation.columns
            for known in self._operations.get(entry, ())
        )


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
        raise UsageError(f"{path} must begin with {_HEADERS[-1]!r}, or with format 1, got {lines[0]!r}")
    entries = [line for line in lines if not line.startswith("#")]
    for entry in entries:
        if entry.split()[0] not in KINDS or " -> " not in entry:
            raise UsageError(f"a line of {path} must look like 'race POST /buy -> shop_order', got {entry!r}")
    return Accepted(entries)


def add_accepted(path: Path, lines: Iterable[str]) -> None:
    """Append lines, and give the file format 2. Old ones stay, because this run may not have reached their requests."""
    path.parent.mkdir(parents=True, exist_ok=True)
    old = path.read_text(encoding="utf-8-sig").rstrip() if path.exists() else ""
    kept = old.replace(_HEADERS[0], _HEADERS[1], 1) or _HEADERS[1]
    path.write_text("\n".join([kept, "", *sorted(lines), ""]), encoding="utf-8")
