"""Finds the separator, the header and the cells of a CSV file that a person or another program has written."""

import csv
import itertools
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from quorate.base.runtime import read_lines
from quorate.kernel.errors import UsageError
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition

_Row = tuple[int, list[str]]
_START_LINE_COUNT: Final = 50
_CELL_LENGTH_MAX: Final = 1 << 28
# The comma is late, because numbers have it too.
_SEPARATORS: Final = "\t;,|"


def line_error(path: Path, line: int, text: str) -> UsageError:
    """Return the error that ends an import."""
    return UsageError(f"{path}, line {line}: {text}; nothing was imported")


def _key(name: str) -> str:
    return re.sub(r"[\s_-]+", "", name.casefold())


def columns_named(path: Path, line: int, names: Sequence[str], table: TableDefinition | None) -> list[ColumnDefinition]:
    """Return the columns for a header: those of a table, or else new ones."""
    existing = table.columns if table else ()
    known = {_key(one.name): one for one in existing} | {one.name: one for one in existing}
    columns: list[ColumnDefinition] = []
    for name in names:
        column = known.get(name) or known.get(_key(name)) if table else ColumnDefinition(name)
        if column is None:
            others = ", ".join(one.name for one in existing)
            raise line_error(path, line, f"the header has {name!r:.80}, but the columns of the table are {others}")
        if column.name.lower() in (one.name.lower() for one in columns):
            raise line_error(path, line, f"the header has the column {name!r} twice")
        columns.append(column)
    return columns


def _separator(start: list[str], known: set[str]) -> str:
    """Return the one that gives most lines the same number of cells. `known` has the keys of a table's columns."""

    def score(separator: str) -> tuple[int, int]:
        widths = [len(row) for row in csv.reader(start, delimiter=separator) if len(row) > 1]
        return (widths.count(widths[0]), widths[0]) if widths else (0, 0)

    def splits_header(separator: str) -> bool:
        rows = [row for row in csv.reader(start, delimiter=separator) if "".join(row).strip()]
        return bool(rows) and (len(rows[0]) > 1 or _has_title(rows, known))

    best = max(filter(splits_header, _SEPARATORS), key=score, default=",")
    return best if score(best)[0] else ","


def _has_title(rows: list[list[str]], known: set[str]) -> bool:
    """Return whether a first line of one cell is a title, and not the name of the only column."""
    header, *others = [row for row in rows if len(row) > 1] or [[]]
    if known:
        return _key(rows[0][0]) not in known or len(known.intersection(map(_key, header))) > 1
    # A line of words above a column of numbers or dates is a header.
    if not others or any(len(row) != len(header) for row in others) or any(one[:1].isdigit() for one in header):
        return False
    return any(all(cell[:1].isdigit() for cell in column) for column in zip(*others, strict=True))


def _rows(path: Path, known: set[str]) -> Iterator[_Row]:
    """Yield the rows, each with its first line."""
    csv.field_size_limit(_CELL_LENGTH_MAX)
    lines = read_lines(path)
    start = list(itertools.islice(lines, _START_LINE_COUNT))
    if named := re.fullmatch(r'"?sep=(.)"?\n', "".join(start[:1])):
        start[0] = "\n"
    separator = named[1] if named else _separator(start, known)
    is_spaced = any(name.startswith(" ") for name in next(csv.reader(start, delimiter=separator), [])[1:])
    reader = csv.reader(itertools.chain(start, lines), delimiter=separator, strict=True, skipinitialspace=is_spaced)
    line = 1
    try:
        for row in reader:
            yield line, row
            line = reader.line_num + 1
    except csv.Error as cause:
        raise UsageError(f"{path}, line {line}: the quotes of a cell do not match ({cause})") from None


def _is_filled(row: list[str]) -> bool:
    return bool("".join(row).strip().strip("\x1a"))


class Sheet:
    """The cells below the header. For a table that exists, lines above the header are a title."""

    def __init__(self, path: Path, table: TableDefinition | None) -> None:
        self.path = path
        self._known = {_key(one.name) for one in table.columns} if table else set()
        start = list(
            itertools.islice((one for one in _rows(path, self._known) if _is_filled(one[1])), _START_LINE_COUNT)
        )
        if not start:
            raise UsageError(f"{path} is empty; its first line must name the columns")
        self._line, header = start[0]
        if table:
            wide = [one for one in start if sum(map(bool, one[1])) > 1]
            headers = [one for one in wide[:1] if self._known.issuperset(map(_key, filter(None, one[1])))]
            headers += [one for one in start if one in wide or _key("".join(one[1])) in self._known]
            self._line, header = [*headers, start[0]][0]
        names = [name.strip() for name in header]
        # pandas and R write the labels of the rows first, without a name.
        self.has_row_numbers = False
        for place in range(len(list(itertools.takewhile("".__eq__, names)))):
            if any("".join(row[place : place + 1]).strip() for line, row in start if line > self._line):
                name = f"column{place + 1}"
                if table and place == 0 and name not in self._known:
                    self.has_row_numbers = True
                else:
                    names[place] = name
        self._places = [place for place, name in enumerate(names) if name]
        self.columns = columns_named(path, self._line, list(filter(None, names)), table)

    def __iter__(self) -> Iterator[_Row]:
        for line, row in _rows(self.path, self._known):
            # Writers put quotes around an only cell that is empty, to tell its row from an empty line.
            if line > self._line and (_is_filled(row) or (row == [""] and self._places == [0])):
                yield line, self._cells(line, row)

    def _cells(self, line: int, row: list[str]) -> list[str]:
        if self.has_row_numbers:
            if not row[0].strip().isdigit():
                raise line_error(
                    self.path, line, f"{row[0]!r:.80} is in a column without a name; name it in the header"
                )
            row[0] = ""
        cells = [row[place] for place in self._places if place < len(row)]
        if len(cells) < len(self._places) or "".join(row).strip() != "".join(cells).strip():
            text = f"the row has {len(row)} cells, but the header in line {self._line} names {len(self._places)}"
            raise line_error(self.path, line, text)
        return cells
