"""Whole rows as values, which exist only while a statement runs.

The form is a JSON array. It has the name, type and collation of each field, then the time zone, and then the values.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, NoReturn

from quorate.sqlbase.values.array_text import dumped, flattened, unpacked
from quorate.sqlbase.values.enums import labels_of
from quorate.sqlbase.values.forms import FORMS, ValueForm, form_of
from quorate.sqlbase.values.hstores import hstore_of_dict
from quorate.sqlbase.values.session_times import zone_show
from quorate.sqlbase.values.signatures import function
from quorate.sqlbase.values.types import sql_error

_NEEDS_QUOTES: Final = re.compile(r'[\s(),"\\]|\A\Z', re.ASCII).search


class RecordField(NamedTuple):
    """A column of a row."""

    name: str
    type: str
    collation: str
    value: Any


@function(is_strict=False)
def _record(heading: str, zone: str, *values: Any) -> str:
    return f"[{heading},{dumped(zone)},{dumped(values)}]"


def _fields(form: str) -> Iterator[RecordField]:
    heading, _, values = json.loads(form)
    for (name, kind, collation), value in zip(heading, values, strict=True):
        is_hexadecimal = kind == "bytea" and value is not None
        yield RecordField(name, kind, collation, bytes.fromhex(value) if is_hexadecimal else value)


def shown_fields(form: str, *, is_json: bool) -> Iterator[RecordField]:
    """Yield the fields for printing. Outside of UTC, an instant has become its text in the zone of the statement."""
    zone = json.loads(form)[1]
    for field in _fields(form):
        if zone and field.type.startswith("timestamptz") and field.value is not None:
            yield field._replace(
                type=field.type.replace("timestamptz", "text"), value=zone_show(field.value, zone, is_json)
            )
        else:
            yield field


def _text(field: RecordField) -> str | None:
    return None if field.value is None else form_of(field.type).show(field.value)


def _quoted(text: str | None) -> str:
    if text is not None and _NEEDS_QUOTES(text):
        return '"' + text.replace("\\", "\\\\").replace('"', '""') + '"'
    return text or ""


def _show(form: str) -> str:
    return f"({','.join(_quoted(_text(one)) for one in shown_fields(form, is_json=False))})"


def _parse(_text: str) -> NoReturn:
    raise sql_error("0A000", "a text as a whole row is not supported; write ROW(…)")


def _field_key(field: RecordField) -> tuple[Any, ...]:
    """NULL equals NULL, and follows all values."""
    value = field.value
    if value is None:
        return (1,)
    if labels := labels_of(field.collation):
        items = flattened(unpacked(value)) if field.type.endswith("[]") else [value]
        return 0, "enum", [[*labels, None].index(one) for one in items]
    if field.type == "dynamic":  # Python cannot compare a text with a number
        return 0, type(value).__name__, value
    sort_key = form_of(field.type).sort_key
    if sort_key and field.collation.lower() != "binary":
        value = sort_key(value)
    return 0, field.type, value


@function(is_strict=False)
def _record_beside(form: str | None, other: str | None) -> str | None:
    """Return a row, if it can be compared with another one. A collation cannot raise that error."""
    if form is not None and other is not None:
        types = [one.type for one in _fields(form)]
        if types != [one.type for one in _fields(other)]:
            raise sql_error("42804", "cannot compare rows whose columns have different types")
        if any(one.type == "json" and one.value is not None for one in _fields(form)):
            raise sql_error("42883", "could not identify an equality operator for type json")
    return form


@function(is_strict=False)
def _record_test(form: str | None, test: str) -> bool:
    """Compute IS NULL or IS NOT NULL, each of which must hold for all fields."""
    values = [None] if form is None else [one.value for one in _fields(form)]
    return all((one is None) == (test == "is null") for one in values)


@function("hstore(record) -> hstore", is_strict=False)
def _hstore_of_record(form: str | None) -> str:
    if form is None:  # PostgreSQL has a key for each column then
        raise sql_error("0A000", "hstore() of a row that is NULL is not supported; test it with CASE")
    return hstore_of_dict({one.name: _text(one) for one in shown_fields(form, is_json=False)})


FORMS["record"] = ValueForm(_parse, _show, sort_key=lambda form: list(map(_field_key, _fields(form))))
