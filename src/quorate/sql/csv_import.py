"""Copies a CSV file with a header into a table. It reads the file twice: to check it, and to insert its rows."""

import csv
import itertools
import re
import sqlite3
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from quorate.kernel.errors import UsageError
from quorate.runtime import read_lines
from quorate.sql.csv_cells import Reading, notations
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.editor import ENTRIES
from quorate.sql.typed.schema.model import ColumnDefinition, TableDefinition, listed
from quorate.sqlcore import SchemaEntry, quoted

_Row = tuple[int, list[str]]
_START_LINE_COUNT: Final = 50
_CELL_LENGTH_MAX: Final = 1 << 28
# For a new table, in this order.
_DECLARATIONS: Final = {
    "int8": "bigint",
    "numeric": "numeric",
    "date": "date",
    "timestamptz": "timestamptz",
    "text": "text",
}
# Postal codes, telephone numbers, IP addresses, and what has more digits than a float.
_IS_CODE: Final = re.compile(r"\A(?:0\d|\+)[\d ]*$|\A\d{1,3}(?:\.[12]\d\d){3}$|\A(?=[^:]*$)(?:\D*\d){16}").match


def _separator(start: list[str]) -> str:
    """Return the one that gives most lines the same number of cells. The comma is last, because numbers have it too."""

    def score(separator: str) -> tuple[int, int]:
        widths = [len(row) for row in csv.reader(start, delimiter=separator) if len(row) > 1]
        return (widths.count(widths[0]), widths[0]) if widths else (0, 0)

    best = max("\t;,|", key=score)
    return best if score(best)[0] else ","


def _rows(path: Path) -> Iterator[_Row]:
    """Yield the rows that are not empty, each with its first line."""
    csv.field_size_limit(_CELL_LENGTH_MAX)
    start, line = list(itertools.islice(lines := read_lines(path), _START_LINE_COUNT)), 1
    if named := re.fullmatch(r'"?sep=(.)"?\n', "".join(start[:1])):
        start[0] = "\n"
    separator = named[1] if named else _separator(start)
    is_spaced = f"{separator} " in "".join(start[:1])
    reader = csv.reader(itertools.chain(start, lines), delimiter=separator, strict=True, skipinitialspace=is_spaced)
    try:
        for row in reader:
            if "".join(row).strip().strip("\x1a"):
                yield line, row
            line = reader.line_num + 1
    except csv.Error as cause:
        raise UsageError(f"{path}, line {line}: the quotes of a cell do not match ({cause})") from None


def _key(name: str) -> str:
    return re.sub(r"[\s_-]+", "", name.casefold())


class _Sheet:
    """The cells below the header. For a table that exists, lines above the header are a title."""

    def __init__(self, path: Path, table: TableDefinition | None) -> None:
        self._path, columns = path, table.columns if table else ()
        known = {_key(one.name): one for one in columns} | {one.name: one for one in columns}
        if not (start := list(itertools.islice(_rows(path), _START_LINE_COUNT))):
            raise UsageError(f"{path} is empty; its first line must name the columns")
        below_title = next(
            (one for one in start if sum(map(bool, one[1])) > 1 or _key("".join(one[1])) in known), start[0]
        )
        self._line, header = below_title if table else start[0]
        self._places = [place for place, name in enumerate(header) if name.strip()]
        self.columns: list[ColumnDefinition] = []
        for name in (header[place].strip() for place in self._places):
            column = known.get(name) or known.get(_key(name)) if table else ColumnDefinition(name)
            if column is None:
                names = ", ".join(one.name for one in columns)
                raise self.error(self._line, f"the header has {name!r:.80}, but the columns of the table are {names}")
            if column.name.lower() in (one.name.lower() for one in self.columns):
                raise self.error(self._line, f"the header has the column {name!r} twice")
            self.columns.append(column)

    def error(self, line: int, text: str) -> UsageError:
        return UsageError(f"{self._path}, line {line}: {text}; nothing was imported")

    def __iter__(self) -> Iterator[_Row]:
        for line, row in _rows(self._path):
            if line > self._line:
                cells = [row[place] for place in self._places if place < len(row)]
                if len(cells) < len(self._places) or (
                    len(row) > len(cells) and "".join(row).strip() != "".join(cells).strip()
                ):
                    raise self.error(
                        line,
                        f"the row has {len(row)} cells, but the header in line {self._line} names {len(self._places)}",
                    )
                yield line, cells


def _readings(sheet: _Sheet, *, is_new: bool, **options: Any) -> list[Reading]:
    """Return how each column is read."""
    kinds = [list(_DECLARATIONS) if is_new else [one.type.name] for one in sheet.columns]
    candidates = [[Reading(kind, notations(kind, **options)) for kind in some] for some in kinds]
    filled, codes, chosen = set(), set(), []
    for line, cells in sheet:
        for place, cell in enumerate(map(str.strip, cells)):
            if cell:
                filled.add(place)
                if is_new and _IS_CODE(cell):
                    codes.add(place)
                for one in candidates[place]:
                    one.note(line, cell)
    for place, (column, some) in enumerate(zip(sheet.columns, candidates, strict=True)):
        fitting = [one for one in some if not one.misfit and place in filled - codes] or some[-1:]
        if misfit := fitting[0].misfit:
            raise sheet.error(
                misfit[0],
                f"{misfit[1]!r:.80} is not a value of {column.name!r} ({column.type}), or changes the notation",
            )
        for one in fitting:
            if one.doubt:
                option = (
                    "--dates dmy or --dates mdy"
                    if one.kind.startswith(("date", "time"))
                    else "--decimal . or --decimal ,"
                )
                raise sheet.error(one.doubt[0], f"{one.doubt[1]!r} in {column.name!r} has two meanings; give {option}")
        chosen.append(fitting[0])
    return chosen


def _value(cell: str, column: ColumnDefinition, reading: Reading) -> str | None:
    if reading.kind in {"text", "bpchar", "dynamic"}:
        return cell or (None if column.is_nullable else "")
    if not cell.strip():
        return None
    if reading.kind == "timestamptz" and (moment := datetime.fromisoformat(reading.value(cell))).tzinfo:
        return str(moment.astimezone(UTC).replace(tzinfo=None))
    return reading.value(cell)


def _insert(table: str, columns: list[ColumnDefinition], values: list[str | None]) -> tuple[str, list[str | None]]:
    """Return the statement for a row. An empty cell leaves a generated value to the database."""
    pairs = zip(columns, values, strict=True)
    given = {one.name: value for one, value in pairs if value is not None or not (one.identity or one.generated)}
    return f"INSERT INTO {quoted(table)} {listed(given)} VALUES ({', '.join('?' * len(given))})", [*given.values()]


def import_csv(
    connection: Any,
    path: Path,
    name: str,
    *,
    replace: bool = False,
    decimal: str = "",
    dates: str = "",
    report: Callable[[str], object] = str,
) -> int:
    """Add the rows of a file to a table in one transaction, and return their number.

    Args:
        connection: One without an open transaction.
        path: A file that can be read twice.
        name: The table. If it does not exist, its columns get the types that all their cells have.
        replace: Whether the rows that the table has are deleted.
        decimal: "." or ",", if the file does not show which one is the decimal mark.
        dates: "dmy" or "mdy", if the file does not show the order.
        report: Gets the definition of a new table.
    """
    if path.exists() and not path.is_file():
        raise UsageError(f"{path} is not a regular file; save the CSV first, because it is read twice")
    catalog = Catalog(map(SchemaEntry._make, connection.execute(ENTRIES.format("main"))))
    table = catalog.describe(name)
    sheet, count = _Sheet(path, table), 0
    readings = _readings(
        sheet, is_new=table is None, points=decimal or ".,", orders=(dates,) if dates else ("dmy", "mdy")
    )
    names = [quoted(one.name) for one in sheet.columns]
    rows = ((line, list(map(_value, cells, sheet.columns, readings))) for line, cells in sheet)
    connection.execute("PRAGMA foreign_keys = ON")
    connection.execute("BEGIN IMMEDIATE")
    with connection:
        if table is None:
            spelled = _DECLARATIONS if connection._typed else _DECLARATIONS | {"timestamptz": "datetime"}
            declared = (f"{column} {spelled[one.kind]}" for column, one in zip(names, readings, strict=True))
            connection.execute(definition := f"CREATE TABLE {quoted(name)} ({', '.join(declared)})")
            report(definition)
        elif replace:
            for child, key in catalog.referrers(name):
                if key.on_delete not in {"no action", "restrict"} and child.name != table.name:
                    raise UsageError(f"--replace would also change {child.name!r}; delete the rows with SQL first")
            connection.execute(f"DELETE FROM {quoted(name)}")
        for line, values in rows:
            try:
                count += connection.execute(*_insert(name, sheet.columns, values)).rowcount
            except (sqlite3.DataError, sqlite3.IntegrityError) as cause:
                raise sheet.error(line, str(cause)) from None
    return count
