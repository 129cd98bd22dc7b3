"""The format `exact-csv`: its writer and its reader.

Commas separate the cells. A cell without quotes is NULL, true, false, a number, or bytes as in X'00FF'. Every other
value is text in quotes, in which only a quote is doubled. The text of an array is JSON.
"""

import json
import math
import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import timedelta
from decimal import Decimal
from functools import partial
from typing import Any, Final, TypeAlias

_CELL: Final = re.compile(
    r'"(?P<text>(?:[^"]++|"")*+)"|(?P<null>NULL)|(?P<truth>true|false)'
    r"|X'(?P<bytes>(?:[0-9A-F]{2})*+)'|(?P<number>-?(?:inf|[0-9]++(?:\.[0-9]++)?(?:e[-+]?[0-9]++)?))"
)


class Numeral(str):
    """A number as it was written."""

    __slots__ = ()


ExactCell: TypeAlias = Numeral | str | bytes | bool | None


class NotExactError(ValueError):
    """A file has another format. The arguments are a line and a description."""


# -- writing --------


def exact_lines(names: Sequence[str], rows: Iterable[Sequence[Any]]) -> Iterator[str]:
    """Yield the header and the rows."""
    yield ",".join(map(exact_cell, names)) + "\n"
    for row in rows:
        yield ",".join(map(exact_cell, row)) + "\n"


def exact_cell(value: Any) -> str:
    """Return the cell for a value."""
    if value is None:
        return "NULL"
    if isinstance(value, bytes):
        return f"X'{value.hex().upper()}'"
    text = str(printable(value))
    return text if isinstance(value, int | float | Decimal) else '"' + text.replace('"', '""') + '"'


def printable(value: Any) -> Any:
    """Return text for the objects of a typed connection that `str` does not print well."""
    return json_of(value) if isinstance(value, Decimal | list | bool) else value


def json_of(value: Any) -> str:
    """Return a value as JSON."""
    if isinstance(value, float) and math.isinf(value):  # JSON has no infinity; readers round this number to it
        return "9e999" if value > 0 else "-9e999"
    if isinstance(value, Decimal):
        return f"{value:f}"
    if isinstance(value, list):
        return f"[{', '.join(map(json_of, value))}]"
    return json.dumps({"hex": value.hex()} if isinstance(value, bytes) else value, ensure_ascii=False, default=str)


def exact_decoder(columns: Sequence[tuple[str, str]]) -> Callable[[Sequence[Any]], tuple[Any, ...]]:
    """Return what decodes the rows of a typed connection, for the names and types of their columns.

    Python has no object for an infinite date, and a `timedelta` has no months. Such values keep PostgreSQL's text.
    """
    from quorate.sqlbase.values import FORMS, form_of, library  # connections without types do not need them

    def decoded(kind: str, value: Any) -> Any:
        if isinstance(value, list):
            return list(map(partial(decoded, kind), value))
        if value is None or (form := form_of(kind)).decode is None:
            return value
        if form.unpack:
            return decoded(kind.removesuffix("[]"), form.unpack(value))
        try:
            found = form.decode(value)
        except sqlite3.DataError:
            return value
        is_lossy = kind == "time" and value.startswith("24")
        if isinstance(found, timedelta):
            is_lossy = library.encode(found) != value
        return value if is_lossy else found

    kinds = [kind if kind in FORMS else "dynamic" for _, kind in columns]
    return lambda row: tuple(map(decoded, kinds, row))


# -- reading --------


def exact_rows(lines: Iterable[str]) -> Iterator[tuple[int, list[ExactCell]]]:
    """Yield each row with the number of its first line. The lines have their own ends."""
    parts: list[str] = []
    quote_count = 0
    first = 1
    for line in lines:
        parts.append(line)
        quote_count += line.count('"')
        if quote_count % 2 == 0:
            if text := "".join(parts).rstrip("\r\n"):
                yield first, _cells(first, text)
            first += len(parts)
            parts.clear()
    if parts:
        raise NotExactError(first, "the quotes of a cell do not match")


def _cells(line: int, text: str) -> list[ExactCell]:
    cells: list[ExactCell] = []
    place = 0
    while place <= len(text):
        found = _CELL.match(text, place)
        if found is None or text[found.end() : found.end() + 1] not in ("", ","):
            cell = text[place:].partition(",")[0]
            raise NotExactError(line, f"{cell!r:.80} is not a cell of exact-csv; for other CSV, leave out --format")
        cells.append(_value(found))
        place = found.end() + 1
    return cells


def _value(found: re.Match[str]) -> ExactCell:
    match found.lastgroup:
        case "text":
            return found["text"].replace('""', '"')
        case "bytes":
            return bytes.fromhex(found["bytes"])
        case "number":
            return Numeral(found[0])
        case "truth":
            return found[0] == "true"
    return None


def input_text(kind: str, text: str) -> str:
    """Return what PostgreSQL reads for the text that any of our formats has for an array or an interval."""
    if kind == "interval":  # as in "2 days, 1:00:00"
        return text.replace("day,", "day").replace("days,", "days")
    if kind.endswith("[]") and text.startswith("["):
        try:
            return _array_text(kind.removesuffix("[]"), json.loads(text, parse_int=Numeral, parse_float=Numeral))
        except ValueError, RecursionError:
            return text  # the database reports it
    return text


def _array_text(kind: str, item: Any) -> str:
    if item is None:
        return "NULL"
    if isinstance(item, list):
        return "{" + ",".join(_array_text(kind, one) for one in item) + "}"
    if isinstance(item, dict):
        if kind != "bytea" or item.keys() != {"hex"}:
            raise ValueError("an object is not an element")
        text = f"\\x{item['hex']}"
    elif kind.startswith("float") and item in ("9e999", "-9e999"):
        text = item.replace("9e999", "inf")
    elif isinstance(item, str):
        text = input_text(kind, item)
    else:
        text = json.dumps(item)
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
