"""Converts parameters and results as the adapters of a psycopg connection would.

The engine has psycopg's default rules for the common types, and they need no text in between. Any other type, and any
adapter that the application has registered, gets or gives PostgreSQL's text for the value.
"""

from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from functools import lru_cache, partial
from types import NoneType
from typing import Any, Final, NamedTuple
from uuid import UUID

from psycopg import Binary, DataError, postgres
from psycopg.adapt import AdaptersMap, Dumper, PyFormat, Transformer
from psycopg.pq import Format
from psycopg.types.string import TextLoader

from quorate.sql.typed.type_oids import type_with_oid
from quorate.sql.typed.wire.values import WireColumn
from quorate.sqlbase.values import DYNAMIC, SqlType, array_text, form_of, library, zone_named


class _ByteaDumper(Dumper):
    """psycopg's own asks libpq, which doubles the backslashes unless it has heard from a server."""

    oid = postgres.types["bytea"].oid

    def dump(self, obj: Any) -> bytes:
        """Return the hexadecimal form."""
        return rb"\x" + bytes(obj.obj if isinstance(obj, Binary) else obj).hex().encode()


def session_adapters(template: AdaptersMap) -> AdaptersMap:
    """Return the adapters for a new connection."""
    adapters = AdaptersMap(template)
    for kind in (bytes, bytearray, memoryview, Binary):
        adapters.register_dumper(kind, _ByteaDumper)
    return adapters


_DEFAULTS: Final = AdaptersMap(types=postgres.types)
postgres.register_default_adapters(_DEFAULTS)
_DEFAULT_DUMPERS: Final = frozenset(
    session_adapters(_DEFAULTS).get_dumper(kind, PyFormat.TEXT)
    for kind in (bool, int, float, Decimal, str, bytes, date, time, datetime, timedelta, UUID)
)
_DECODED_BY_ENGINE: Final = frozenset(
    [
        *("bool", "int2", "int4", "int8", "float4", "float8", "numeric", "text", "bpchar", "bytea", "uuid"),
        *("date", "time", "timestamp", "timestamptz", "interval"),
    ]
)
_AS_TEXT: Final = PyFormat.TEXT
_type_with_oid: Final = lru_cache(type_with_oid)

Converter = Callable[[Any], Any]


def adapted(adapters: AdaptersMap, values: Sequence[Any]) -> Sequence[Any]:
    """Return parameters as the engine takes them. Raise psycopg's error if it would refuse one."""
    kinds = set(map(type, values)) - {NoneType}
    others = {kind for kind in kinds if adapters.get_dumper(kind, _AS_TEXT) not in _DEFAULT_DUMPERS}
    if any("\0" in value for value in values if isinstance(value, str)):
        raise DataError("PostgreSQL text fields cannot contain NUL (0x00) bytes")
    if not others:
        return values
    transformer = Transformer(adapters)
    return [_dumped(transformer, value) if type(value) in others else value for value in values]


def _dumped(transformer: Any, value: Any) -> Any:
    dumper = transformer.get_dumper(value, _AS_TEXT)  # for a list, this refuses mixed types
    if isinstance(value, list):
        return adapted(transformer.adapters, value)
    if (data := dumper.dump(value)) is None:
        return None
    text = bytes(data).decode()
    kind = _type_with_oid(dumper.oid)
    return text if kind is None else library.TypedValue(kind, text)


class TimeDisplay(NamedTuple):
    """How a value of timestamptz is returned."""

    # The zone of the session; the empty text for UTC.
    zone: str
    # Django replaces the zone of each result with that of its settings, or with None.
    is_relabelled: bool = False
    label: tzinfo | None = None


def _time_converter(decode: Converter, display: TimeDisplay) -> Converter:
    zone = zone_named(display.zone) if display.zone else UTC
    if not display.zone and (not display.is_relabelled or display.label is zone):
        return decode
    if display.is_relabelled:
        return lambda form: decode(form).astimezone(zone).replace(tzinfo=display.label)
    return lambda form: decode(form).astimezone(zone)


def loader_for(adapters: AdaptersMap, column: WireColumn) -> Any:
    """Return the loader of a column, or of its elements. An unregistered array has none, and arrives as text."""
    loader = adapters.get_loader(column.numbers.oid, Format.TEXT)
    if loader is None or not column.type.is_array:
        return loader
    return adapters.get_loader(column.element_oid, Format.TEXT) or TextLoader


def _converter(kind: SqlType, oid: int, loader: Any, display: TimeDisplay) -> Converter | None:
    if kind.name in (DYNAMIC.name, "unknown"):
        return None
    form = form_of(kind.name)
    if loader is None:
        return form.show
    if kind.is_array and (unpack := form.unpack):
        convert = _converter(kind.element, oid, loader, display)
        return unpack if convert is None else lambda value: array_text.mapped(convert, unpack(value))
    if kind.name not in _DECODED_BY_ENGINE or loader is not _DEFAULTS.get_loader(oid, Format.TEXT):
        load = loader(oid).load
        return lambda value: load(form.show(value).encode())
    if kind.name == "timestamptz" and form.decode:
        return _time_converter(form.decode, display)
    return form.decode


def _decoded(converters: list[tuple[int, Converter]], row: Sequence[Any]) -> tuple[Any, ...]:
    values = list(row)
    for place, convert in converters:
        if (value := row[place]) is not None:
            values[place] = convert(value)
    return tuple(values)


@lru_cache(1024)
def row_decoder(columns: tuple[WireColumn, ...], loaders: tuple[Any, ...], display: TimeDisplay) -> Converter | None:
    """Return what turns a row of stored forms into the values for the application, if they differ."""
    found = (
        _converter(one.type, one.element_oid, loader, display) for one, loader in zip(columns, loaders, strict=True)
    )
    converters = [(place, convert) for place, convert in enumerate(found) if convert]
    return partial(_decoded, converters) if converters else None
