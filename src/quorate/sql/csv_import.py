"""Copies a CSV file with a header into a table. It checks the file first, and then inserts its rows."""

import ast
import re
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from itertools import groupby, islice
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

from quorate.base.common.sql_errors import SerializationFailure
from quorate.base.runtime import read_lines
from quorate.kernel.errors import UsageError
from quorate.sql.csv_cells import INFINITY, Reading, is_exact_decimal, keeps_meaning, notations
from quorate.sql.csv_exact import ExactCell, NotExactError, Numeral, exact_rows, input_text
from quorate.sql.csv_replacements import TableReplacement
from quorate.sql.csv_sheets import Sheet, columns_named, line_error
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.editor import ENTRIES
from quorate.sqlbase.core import SchemaEntry, Tokens, quoted
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition, listed

# For a new table, in this order.
_DECLARATIONS: Final = {
    "int8": "bigint",
    "numeric": "numeric",
    "date": "date",
    "timestamptz": "timestamptz",
    "text": "text",
}
_NUMBERS: Final = ("int8", "numeric")
_EXACT_TYPES: Final = ("text", "boolean", "bytea", "bigint", "numeric", "float8")
# Postal codes, telephone numbers, IP addresses, and what has more digits than a float.
_IS_CODE: Final = re.compile(r"\A(?:0\d|\+)[\d ]*$|\A\d{1,3}(?:\.[12]\d\d){3}$|\A(?=[^:]*$)(?:\D*\d){16}").match
_IS_NUMBER: Final = re.compile(r"-?\d+(?:[.,]\d+)?").fullmatch
# Bytes as the formats `csv` and `spreadsheet` have them.
_PYTHON_BYTES: Final = re.compile(r"""b(['"])(?:(?!\1)[ -\[\]-~]|\\[\\'tnr]|\\x[0-9a-f]{2})*+\1""")
_SQL_BYTES: Final = re.compile(r"X'((?:[0-9A-F]{2})*+)'")
_BATCH_ROW_COUNT: Final = 250
_ATTEMPT_COUNT_MAX: Final = 3
_OF_ONE_ROW: Final = (sqlite3.DataError, sqlite3.IntegrityError, sqlite3.ProgrammingError)


class _Content(NamedTuple):
    """A file that is ready to be inserted."""

    columns: list[ColumnDefinition]
    # The types of a new table.
    declarations: list[str]
    # Reads them, each with its line.
    rows: Callable[[], Iterator[tuple[int, list[Any]]]]


# -- files of other programs --------


def _readings(
    sheet: Sheet, report: Callable[[str], object], *, is_new: bool, is_typed: bool, **options: Any
) -> list[list[Reading]]:
    """Return the ways in which each column can be read, with the narrowest type first."""
    kinds = [list(_DECLARATIONS) if is_new else [one.type.name] for one in sheet.columns]
    candidates = [[Reading(kind, notations(kind, **options)) for kind in some] for some in kinds]
    filled_counts, number_counts = Counter[int](), Counter[int]()
    codes, chosen = set(), []
    for line, cells in sheet:
        for place, cell in enumerate(map(str.strip, cells)):
            if cell:
                filled_counts[place] += 1
                if is_new and _IS_NUMBER(cell):
                    number_counts[place] += 1
                if is_new and _IS_CODE(cell) and not is_exact_decimal(cell, has_decimals=is_typed):
                    codes.add(place)
                for one in candidates[place]:
                    one.note(line, cell)
    for place, (column, some) in enumerate(zip(sheet.columns, candidates, strict=True)):
        fitting = [one for one in some if not one.misfit and place in filled_counts.keys() - codes] or some[-1:]
        is_mostly_numbers = 2 * number_counts[place] > filled_counts[place]
        if is_mostly_numbers and (word := next(reading for reading in some if reading.kind == "numeric").misfit):
            report(f"note: {column.name!r} stays text, because {word[1]!r:.80} in line {word[0]} is not a number")
        if misfit := fitting[0].misfit:
            raise line_error(
                sheet.path,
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
                raise line_error(
                    sheet.path, one.doubt[0], f"{one.doubt[1]!r} in {column.name!r} has two meanings; give {option}"
                )
        chosen.append(fitting)
    return chosen


def _value(cell: str, column: ColumnDefinition, reading: Reading) -> str | bytes | float | None:
    if reading.kind in {"text", "bpchar", "dynamic"}:
        return cell or (None if column.is_nullable else "")
    if not cell.strip():
        return None
    if reading.kind in {"float4", "float8"} and INFINITY.fullmatch(cell.strip()):
        return float(cell)  # SQLite would store the text
    if reading.kind == "timestamptz" and (moment := datetime.fromisoformat(reading.value(cell))).tzinfo:
        return str(moment.astimezone(UTC).replace(tzinfo=None))
    if reading.kind == "bytea" and _PYTHON_BYTES.fullmatch(cell):
        return bytes(ast.literal_eval(cell))
    if reading.kind == "bytea" and (found := _SQL_BYTES.fullmatch(cell)):
        return bytes.fromhex(found[1])
    return input_text(reading.kind, reading.value(cell))


def _drop_lossy(
    sheet: Sheet, candidates: list[list[Reading]], guessed: set[str], report: Callable[[str], object]
) -> None:
    """Remove those of the `guessed` types that would change a code. The last candidate of each column is text."""
    for line, cells in sheet:
        for column, some, cell in zip(sheet.columns, candidates, cells, strict=True):
            while (one := some[0]).kind in guessed and cell.strip():
                if keeps_meaning(one.kind, cell, one.value(cell)):
                    break
                del some[0]
                if some[0].kind == "text":
                    option = "--decimal" if one.kind in _NUMBERS else "--dates"
                    report(
                        f"note: {column.name!r} stays text, to keep {cell!r:.80} in line {line}; {option} converts it"
                    )


def _sheet_content(
    sheet: Sheet, *, is_new: bool, is_typed: bool, decimal: str, dates: str, report: Callable[[str], object]
) -> _Content:
    orders = (dates,) if dates else ("dmy", "mdy")
    candidates = _readings(sheet, report, is_new=is_new, is_typed=is_typed, points=decimal or ".,", orders=orders)
    declarations = []
    if is_new:
        guessed: set[str] = set()
        if not decimal:
            guessed.update(_NUMBERS)
        if not dates:
            guessed.update(("date", "timestamptz"))
        _drop_lossy(sheet, candidates, guessed, report)
        spelled = _DECLARATIONS if is_typed else _DECLARATIONS | {"timestamptz": "datetime"}
        declarations = [spelled[some[0].kind] for some in candidates]
    readings = [some[0] for some in candidates]
    if sheet.has_row_numbers:
        report("note: the first column has no name, so its numbers are left out")

    def rows() -> Iterator[tuple[int, list[Any]]]:
        return ((line, list(map(_value, cells, sheet.columns, readings))) for line, cells in sheet)

    return _Content(sheet.columns, declarations, rows)


# -- exact-csv --------


def _exact_rows(path: Path) -> Iterator[tuple[int, list[ExactCell]]]:
    """Yield the header, and the rows."""
    width = 0
    try:
        for line, cells in exact_rows(read_lines(path, keeps_ends=True)):
            width = width or len(cells)
            if len(cells) != width:
                raise line_error(path, line, f"the row has {len(cells)} cells, but the header names {width}")
            yield line, cells
    except NotExactError as cause:
        raise line_error(path, *cause.args) from None
    if not width:
        raise UsageError(f"{path} is empty; its first line must name the columns")


def _native(cell: ExactCell) -> Any:
    """Return a number as an integer or a float of SQLite if that prints the same, and otherwise as text."""
    if not isinstance(cell, Numeral):
        return cell
    if len(cell) <= 20 and cell.lstrip("-").isdigit() and -(2**63) <= int(cell) < 2**63:
        return int(cell)
    return float(cell) if repr(float(cell)) == cell else str(cell)


def needs_types(path: Path) -> bool:
    """Return whether a file of `exact-csv` has truth values or decimals, which SQLite's dialect would not give back."""
    cells = (cell for _, row in _exact_rows(path) for cell in row if isinstance(cell, bool | Numeral))
    return path.is_file() and any(isinstance(_native(cell), bool | str) for cell in cells)


def _types_for(cell: ExactCell) -> set[str]:
    """Return the types of PostgreSQL that give a cell back."""
    if cell is None:
        return set(_EXACT_TYPES)
    if not isinstance(cell, Numeral):
        return {{bool: "boolean", bytes: "bytea", str: "text"}[type(cell)]}
    found = {{int: "bigint", float: "float8", str: "numeric"}[type(_native(cell))]}
    if "e" not in cell and cell not in ("inf", "-inf", "-0.0"):
        found.add("numeric")
    return found


def _exact_types(path: Path, columns: list[ColumnDefinition]) -> list[str]:
    possible = [set(_EXACT_TYPES) for _ in columns]
    for line, cells in islice(_exact_rows(path), 1, None):
        for column, types, cell in zip(columns, possible, cells, strict=True):
            types.intersection_update(_types_for(cell))
            if not types:
                raise line_error(path, line, f"{column.name!r} has values of several types; create the table first")
    return [min(types, key=_EXACT_TYPES.index) for types in possible]


def _exact_value(cell: ExactCell, kind: str) -> Any:
    if kind == "dynamic":
        return _native(cell)
    return input_text(kind, str(cell)) if isinstance(cell, str) else cell


def _exact_content(path: Path, table: TableDefinition | None, *, is_typed: bool) -> _Content:
    line, names = next(_exact_rows(path))
    if any(type(name) is not str for name in names):
        raise line_error(path, line, "the first line must name the columns, in quotes")
    columns = columns_named(path, line, list(map(str, names)), table)
    if not is_typed:  # a column of SQLite without a type converts nothing
        declarations = [""] * len(columns)
        kinds = ["dynamic"] * len(columns)
    elif table is None:
        declarations = _exact_types(path, columns)
        kinds = declarations
    else:
        declarations = []
        kinds = [one.type.name for one in columns]

    def rows() -> Iterator[tuple[int, list[Any]]]:
        return ((line, list(map(_exact_value, cells, kinds))) for line, cells in islice(_exact_rows(path), 1, None))

    return _Content(columns, declarations, rows)


# -- the table --------


def _insertion(
    connection: Any, table: str, columns: list[ColumnDefinition], values: list[Any]
) -> tuple[str, list[Any]]:
    """Return the statement for a row. The database computes its generated columns, and an id that is missing."""
    given = {
        one.name: value
        for one, value in zip(columns, values, strict=True)
        if not one.generated and (value is not None or not one.identity)
    }
    overriding = "OVERRIDING SYSTEM VALUE" if connection._typed else ""
    rows = f"{listed(given)} {overriding} VALUES ({', '.join('?' * len(given))})" if given else "DEFAULT VALUES"
    return f"INSERT INTO {quoted(table)} {rows}", [*given.values()]


def _maybe_insert_together(connection: Any, statements: list[tuple[str, list[Any]]]) -> int | None:
    """Insert rows with few requests for locks. Return their number, or None if one is refused and none was inserted."""
    connection.execute("SAVEPOINT quorate_rows")
    count: int | None = None
    try:
        alike = groupby(statements, itemgetter(0))
        count = sum(connection.executemany(text, map(itemgetter(1), rows)).rowcount for text, rows in alike)
    except _OF_ONE_ROW:
        connection.execute("ROLLBACK TO quorate_rows")
    connection.execute("RELEASE quorate_rows")
    return count


def _insert_rows(connection: Any, path: Path, table: str, content: _Content, *, in_batches: bool) -> int:
    count = 0
    rows = content.rows()
    while batch := list(islice(rows, _BATCH_ROW_COUNT if in_batches else 1)):
        statements = [_insertion(connection, table, content.columns, values) for _, values in batch]
        if in_batches and (added := _maybe_insert_together(connection, statements)) is not None:
            count += added
            continue
        for (line, _), statement in zip(batch, statements, strict=True):
            try:
                count += connection.execute(*statement).rowcount
            except _OF_ONE_ROW as cause:
                raise line_error(path, line, str(cause)) from None
    return count


def _may_roll_back(catalog: Catalog) -> bool:
    """Return whether a refused row may end the transaction. Its line could then not be found by a second try."""
    return any("rollback" in Tokens(one.sql).words for one in catalog.entries if "rollback" in one.sql.lower())


def _fill_table(
    connection: Any,
    path: Path,
    name: str,
    catalog: Catalog,
    content: _Content,
    *,
    replacement: TableReplacement | None,
    report: Callable[[str], object],
) -> int:
    """Run the transaction of an import."""
    table = catalog.describe(name)
    has_level = connection.isolation is not None
    connection.execute("BEGIN ISOLATION LEVEL READ COMMITTED" if has_level else "BEGIN IMMEDIATE")
    with connection, ExitStack() as stack:
        if table is None:
            pairs = zip(content.columns, content.declarations, strict=True)
            declared = (f"{quoted(one.name)} {kind}".rstrip() for one, kind in pairs)
            connection.execute(definition := f"CREATE TABLE {quoted(name)} ({', '.join(declared)})")
            report(definition)
        elif replacement is not None:
            stack.enter_context(replacement.emptied(report))
        if table and any(child.name == table.name for child, _ in catalog.referrers(name)):
            connection.execute("PRAGMA defer_foreign_keys = ON")  # a row may come before its parent
        return _insert_rows(connection, path, name, content, in_batches=has_level and not _may_roll_back(catalog))


def import_csv(
    connection: Any,
    path: Path,
    name: str,
    *,
    replace: bool = False,
    is_exact: bool = False,
    decimal: str = "",
    dates: str = "",
    report: Callable[[str], object] = str,
) -> int:
    """Add the rows of a file to a table in one transaction, and return their number.

    Args:
        connection: One without an open transaction. Without an isolation level, it locks the database.
        path: A file that can be read twice.
        name: The table. If it does not exist, its columns get the types that all their cells have.
        replace: Whether the rows that the table has are deleted.
        is_exact: Whether the file has the format `exact-csv`.
        decimal: "." or ",", if the file does not show which one is the decimal mark.
        dates: "dmy" or "mdy", if the file does not show the order.
        report: Gets the definition of a new table, and notes.
    """
    if path.exists() and not path.is_file():
        raise UsageError(f"{path} is not a regular file; save the CSV first, because it is read twice")
    catalog = Catalog(map(SchemaEntry._make, connection.execute(ENTRIES.format("main"))))
    table = catalog.describe(name)
    is_typed = bool(connection._typed)
    if is_exact:
        content = _exact_content(path, table, is_typed=is_typed)
    else:
        sheet = Sheet(path, table)
        content = _sheet_content(
            sheet, is_new=table is None, is_typed=is_typed, decimal=decimal, dates=dates, report=report
        )
    for column in content.columns:
        if column.generated:
            report(f"note: the table computes {column.name!r}, so its cells are left out")
    replacement = None
    if table is not None and replace:
        for child, key in catalog.referrers(name):
            if key.on_delete not in {"no action", "restrict"} and child.name != table.name:
                raise UsageError(f"--replace would also change {child.name!r}; delete the rows with SQL first")
        names = [one.name for one in content.columns]
        replacement = TableReplacement(connection, table.name, names, map(itemgetter(1), content.rows()))
    connection.execute("PRAGMA foreign_keys = ON")
    fill = partial(_fill_table, connection, path, name, catalog, content, replacement=replacement, report=report)
    for _ in range(_ATTEMPT_COUNT_MAX - 1):
        try:
            return fill()
        except SerializationFailure as cause:  # such as a deadlock with another writer
            report(f"note: the import begins again: {cause}")
    return fill()
