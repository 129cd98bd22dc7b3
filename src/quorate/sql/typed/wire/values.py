"""Columns and values as PostgreSQL's protocol and COPY carry them."""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any, NamedTuple

from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.system.objects import column_origin
from quorate.sql.typed.type_oids import TypeNumbers, numbers_of, numbers_of_column
from quorate.sql.typed.wire.binary_values import OBJECT_TYPES, binary_form, read_whole
from quorate.sql.typed.wire.fields import utf8
from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.values import (
    DYNAMIC,
    FORMS,
    TEXT,
    VALUE_ERRORS,
    SqlType,
    converter,
    data_error,
    form_of,
    library,
    session_times,
)


class WireColumn(NamedTuple):
    """A column of a result, or a parameter."""

    name: str
    type: SqlType
    numbers: TypeNumbers
    # That of the type itself, unless it is an array.
    element_oid: int
    # The OID of its table and its number there, if the statement selects it directly.
    origin: tuple[int, int] = (0, 0)


def wire_column(column: TypedColumn, catalog: Catalog) -> WireColumn:
    """Return a column with the numbers that its type has in a schema."""
    enums = catalog.enums() if column.collation else {}
    kind = column.announced or column.type
    numbers = numbers_of_column(column._replace(type=kind), enums)
    element = numbers_of_column(column._replace(type=kind.element), enums)
    return WireColumn(column.name, column.type, numbers, element.oid, _origin(column, catalog))


def _origin(column: TypedColumn, catalog: Catalog) -> tuple[int, int]:
    if column.table_column is None or (table := catalog.describe(column.table_column[0])) is None:
        return 0, 0
    return column_origin(table, column.table_column[1])


def text_column(name: str) -> WireColumn:
    """Return a column of SHOW or EXPLAIN."""
    return WireColumn(name, DYNAMIC, numbers_of(TEXT), numbers_of(TEXT).oid)


def _text_like(kind: SqlType) -> str:
    return TEXT.array.name if kind.is_array else TEXT.name


@lru_cache(1024)
def _writer(kind: SqlType, element_oid: int, zone: str, *, is_binary: bool) -> Callable[[Any], bytes]:
    show = converter(DYNAMIC, TEXT, "explicit") if kind == DYNAMIC else form_of(kind.name).show
    assert show is not None, "every value has a text"
    if is_binary and kind != DYNAMIC:
        return binary_form(kind, element_oid).write
    if zone and kind.element.name == "timestamptz":
        return lambda form: FORMS[_text_like(kind)].show(session_times.zone_show(form, zone)).encode()
    return lambda form: show(form).encode()


@lru_cache(1024)
def _reader(kind: SqlType, element_oid: int, zone: str, *, is_binary: bool) -> Callable[[bytes], Any]:
    if kind.element.name in OBJECT_TYPES:
        if not is_binary:
            return utf8
        return lambda data: FORMS[_text_like(kind)].show(read_whole(binary_form(kind, element_oid), data))
    if is_binary and kind != DYNAMIC:
        return partial(read_whole, binary_form(kind, element_oid))
    if zone and kind.element.name == "timestamptz":
        return lambda data: session_times.zone_read(FORMS[_text_like(kind)].parse(utf8(data)), zone)
    if kind.name == "jsonb":  # see `spelled_json`
        return lambda data: library.encode(library.TypedValue(kind, utf8(data)))
    parse = form_of(kind.name).parse
    return lambda data: parse(utf8(data))


def _converted(functions: Sequence[Callable[[Any], Any]], row: Sequence[Any]) -> list[Any]:
    try:
        return [None if value is None else convert(value) for convert, value in zip(functions, row, strict=True)]
    except VALUE_ERRORS as error:
        raise data_error(error) from error


def row_writer(
    columns: Sequence[WireColumn], binary: Sequence[bool], zone: str
) -> Callable[[Sequence[Any]], list[bytes | None]]:
    """Return what turns the forms of a row into bytes."""
    pairs = zip(columns, binary, strict=True)
    return partial(_converted, [_writer(one.type, one.element_oid, zone, is_binary=how) for one, how in pairs])


def row_reader(
    columns: Sequence[WireColumn], binary: Sequence[bool], zone: str
) -> Callable[[Sequence[bytes | None]], list[Any]]:
    """Return the opposite of `row_writer`. It does not apply lengths and scales."""
    pairs = zip(columns, binary, strict=True)
    return partial(_converted, [_reader(one.type, one.element_oid, zone, is_binary=how) for one, how in pairs])
