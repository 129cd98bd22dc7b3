"""The formats in which the rows of a query are printed."""

import csv
import io
import json
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from itertools import chain
from typing import Any, Final

from quorate.sql.tables.schema import Row

_FORMULA_STARTS: Final = ("=", "+", "-", "@")


def _csv(names: Sequence[str], rows: Iterable[Row]) -> Iterator[str]:
    line = io.StringIO()
    # Before Python 3.13, the writer quotes a line end only if its terminator contains that character.
    writer = csv.writer(line, lineterminator="\r\n")
    for row in chain([names], rows):
        writer.writerow([_scalar(value) for value in row])
        yield line.getvalue().removesuffix("\r\n") + "\n"
        line.seek(0)
        line.truncate()


def _exact_csv(names: Sequence[str], rows: Iterable[Row]) -> Iterator[str]:
    for row in chain([names], rows):
        yield ",".join("NULL" if value is None else _field(value) for value in row) + "\n"


def _spreadsheet(names: Sequence[str], rows: Iterable[Row]) -> Iterator[str]:
    for row in chain([names], rows):
        # Readers skip an empty line, so a row of one NULL gets quotes.
        yield (",".join(map(_cell, row)) or '""') + "\r\n"


def _cell(value: Any) -> str:
    # Quotes do not keep a spreadsheet from running a formula, but an apostrophe does.
    if isinstance(value, str) and (value.lstrip().startswith(_FORMULA_STARTS) or value.startswith(("\t", "\r"))):
        return _field(f"'{value}")
    return "" if value is None else _field(value)


def _scalar(value: Any) -> Any:
    """Return text for the objects of a typed connection that `str` does not print well."""
    if isinstance(value, Decimal):
        return f"{value:f}"
    return _json(value) if isinstance(value, list | bool) else value


def _field(value: Any) -> str:
    if isinstance(value, bytes):
        return f"X'{value.hex().upper()}'"
    text = str(_scalar(value))
    return text if isinstance(value, int | float | Decimal) else '"' + text.replace('"', '""') + '"'


def _json_lines(names: Sequence[str], rows: Iterable[Row]) -> Iterator[str]:
    keys: list[str] = []
    for name in names:  # a join repeats names, and a reader of JSON would keep only the last value
        key, count = name, 0
        while key in keys or (count and key in names):
            count += 1
            key = f"{name}:{count}"
        keys.append(key)
    for row in rows:
        yield "{" + ", ".join(f"{_json(key)}: {_json(value)}" for key, value in zip(keys, row, strict=True)) + "}\n"


def _json(value: Any) -> str:
    if isinstance(value, float) and math.isinf(value):  # JSON has no infinity; readers round this number to it
        return "9e999" if value > 0 else "-9e999"
    if isinstance(value, Decimal):
        return f"{value:f}"
    if isinstance(value, list):
        return f"[{', '.join(map(_json, value))}]"
    return json.dumps({"hex": value.hex()} if isinstance(value, bytes) else value, ensure_ascii=False, default=str)


OUTPUT_FORMATS: Final[dict[str, Callable[[Sequence[str], Iterable[Row]], Iterator[str]]]] = {
    "csv": _csv,
    "exact-csv": _exact_csv,
    "jsonl": _json_lines,
    "spreadsheet": _spreadsheet,
}
"""Name → function that yields the lines for the names of the columns and the rows."""
