"""The formats in which the rows of a query are printed."""

import csv
import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final

from quorate.sql.csv_exact import exact_cell, exact_lines, json_of, printable
from quorate.sql.tables.schema import Row

_FORMULA_STARTS: Final = ("=", "+", "-", "@")


def _csv(names: Sequence[str], rows: Iterable[Row]) -> Iterator[str]:
    line = io.StringIO()
    writer = csv.writer(line, lineterminator="\n")
    for row in chain([names], rows):
        writer.writerow([printable(value) for value in row])
        yield line.getvalue()
        line.seek(0)
        line.truncate()


def _spreadsheet(names: Sequence[str], rows: Iterable[Row]) -> Iterator[str]:
    for row in chain([names], rows):
        # Readers skip an empty line, so a row of one NULL gets quotes.
        yield (",".join(map(_cell, row)) or '""') + "\r\n"


def _cell(value: Any) -> str:
    # Quotes do not keep a spreadsheet from running a formula, but an apostrophe does.
    if isinstance(value, str) and (value.lstrip().startswith(_FORMULA_STARTS) or value.startswith(("\t", "\r"))):
        return exact_cell(f"'{value}")
    return "" if value is None else exact_cell(value)


def _json_lines(names: Sequence[str], rows: Iterable[Row]) -> Iterator[str]:
    keys: list[str] = []
    for name in names:  # a join repeats names, and a reader of JSON would keep only the last value
        key, count = name, 0
        while key in keys or (count and key in names):
            count += 1
            key = f"{name}:{count}"
        keys.append(key)
    for row in rows:
        yield "{" + ", ".join(f"{json_of(key)}: {json_of(value)}" for key, value in zip(keys, row, strict=True)) + "}\n"


OUTPUT_FORMATS: Final[dict[str, Callable[[Sequence[str], Iterable[Row]], Iterator[str]]]] = {
    "csv": _csv,
    "exact-csv": exact_lines,
    "jsonl": _json_lines,
    "spreadsheet": _spreadsheet,
}
"""Name → function that yields the lines for the names of the columns and the rows."""
