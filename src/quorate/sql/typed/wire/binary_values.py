"""PostgreSQL's binary formats, to and from the forms that SQLite has."""

import ipaddress
import math
import struct
from collections.abc import Callable
from datetime import datetime, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.sql.typed.wire import binary_documents as documents
from quorate.sql.typed.wire.fields import WireReader, packed_fields, utf8
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.values import FORMS, SqlType, flattened, form_of, intervals, same, shape_of, sql_error

_INVALID: Final = "22P03"
_EPOCH: Final = datetime(2000, 1, 1)  # noqa: DTZ001  (forms have no zone)
_MICROSECOND: Final = timedelta(microseconds=1)
_DAY: Final = timedelta(days=1)
_NEGATIVE: Final = 0x4000
_DIMENSION_COUNT_MAX: Final = 6
OBJECT_TYPES: Final = ("regclass", "regtype", "regproc", "regprocedure", "regnamespace", "regrole")
"""Only a statement can look their values up, so they are read as the text of a literal."""
_AS_TEXT: Final = ("text", "bpchar", "name", "char", "json", "citext")


class BinaryForm(NamedTuple):
    """The binary format of one type. Neither function is given NULL."""

    write: Callable[[Any], bytes]
    read: Callable[[WireReader], Any]


def _number(code: str) -> BinaryForm:
    layout = struct.Struct(f"!{code}")

    def read(data: WireReader) -> Any:
        (value,) = layout.unpack(data.take(layout.size))
        if math.isnan(value):
            raise unsupported("NaN")
        return value

    return BinaryForm(layout.pack, read)


def _moment(name: str, unit: timedelta, size: int) -> BinaryForm:
    infinities = {"infinity": 2 ** (8 * size - 1) - 1, "-infinity": -(2 ** (8 * size - 1))}
    names = {number: text for text, number in infinities.items()}

    def write(form: str) -> bytes:
        number = infinities.get(form) or (datetime.fromisoformat(form) - _EPOCH) // unit
        return number.to_bytes(size, signed=True)

    def read(data: WireReader) -> Any:
        number = data.signed(size)
        return FORMS[name].parse(names.get(number) or str(_EPOCH + number * unit))

    return BinaryForm(write, read)


def _write_time(form: str) -> bytes:
    span = _DAY if form.startswith("24") else datetime.combine(_EPOCH, time.fromisoformat(form)) - _EPOCH
    return (span // _MICROSECOND).to_bytes(8)


def _read_time(data: WireReader) -> Any:
    span = data.unsigned(8) * _MICROSECOND
    if span > _DAY:
        raise sql_error("22008", "time out of range")
    return FORMS["time"].parse("24:00:00" if span == _DAY else str(span))


def _write_interval(form: str) -> bytes:
    months, days, microseconds = intervals.read_interval(form)
    return struct.pack("!qii", microseconds, days, months)


def _read_interval(data: WireReader) -> Any:
    microseconds, days, months = struct.unpack("!qii", data.take(16))
    return FORMS["interval"].parse(str(intervals.Interval(months, days, microseconds)))


def _write_numeric(form: Any) -> bytes:
    """Its digits have the base 10,000, and the weight is the exponent of the first."""
    text = f"{Decimal(str(form)):f}"
    whole, _, fraction = text.removeprefix("-").partition(".")
    whole = "0" * (-len(whole) % 4) + whole
    padded = whole + fraction + "0" * (-len(fraction) % 4)
    digits = [int(padded[at : at + 4]) for at in range(0, len(padded), 4)]
    used = [place for place, digit in enumerate(digits) if digit]
    if not used:
        return struct.pack("!6xH", len(fraction))
    digits = digits[used[0] : used[-1] + 1]
    weight = len(whole) // 4 - 1 - used[0]
    sign = _NEGATIVE if text.startswith("-") else 0
    return struct.pack(f"!HhHH{len(digits)}H", len(digits), weight, sign, len(fraction), *digits)


def _read_numeric(data: WireReader) -> Any:
    count, weight, sign, scale = struct.unpack("!HhHH", data.take(8))
    digits = [data.unsigned(2) for _ in range(count)]
    if sign not in (0, _NEGATIVE):
        raise unsupported("NaN or infinity as a numeric")
    if any(digit > 9_999 for digit in digits):
        raise sql_error(_INVALID, 'invalid digit in external "numeric" value')
    exact = Decimal(f"0{''.join(f'{digit:04}' for digit in digits)}e{4 * (weight + 1 - count)}")
    whole, _, fraction = f"{exact.copy_negate() if sign else exact:f}".partition(".")
    return FORMS["numeric"].parse(f"{whole}.{fraction[:scale].ljust(scale, '0')}")


def _write_inet(form: str) -> bytes:
    address = ipaddress.ip_interface(form)
    family = {4: 2, 6: 3}[address.version]
    return bytes([family, address.network.prefixlen, 0, len(address.packed)]) + address.packed


def _read_inet(data: WireReader) -> Any:
    _family, bit_count, _is_network, size = data.take(4)
    return FORMS["inet"].parse(f"{ipaddress.ip_address(data.take(size))}/{bit_count}")


def _read_jsonb(data: WireReader) -> Any:
    if (version := data.unsigned(1)) != 1:
        raise sql_error(_INVALID, f"unsupported jsonb version number {version}")
    return FORMS["jsonb"].parse(utf8(data.rest()))


_OBJECT_NAME: Final = BinaryForm(
    lambda form: int(form.partition(" ")[0]).to_bytes(4), lambda data: str(data.unsigned(4))
)
_FORMS: Final = {
    "bool": BinaryForm(struct.Struct("?").pack, lambda data: min(data.unsigned(1), 1)),
    "int2": _number("h"),
    "int4": _number("i"),
    "int8": _number("q"),
    "oid": _number("I"),
    "float4": _number("f"),
    "float8": _number("d"),
    "numeric": BinaryForm(_write_numeric, _read_numeric),
    "bytea": BinaryForm(same, WireReader.rest),
    "uuid": BinaryForm(bytes.fromhex, lambda data: data.take(16).hex()),
    "date": _moment("date", _DAY, 4),
    "timestamp": _moment("timestamp", _MICROSECOND, 8),
    "timestamptz": _moment("timestamptz", _MICROSECOND, 8),
    "time": BinaryForm(_write_time, _read_time),
    "interval": BinaryForm(_write_interval, _read_interval),
    **dict.fromkeys(OBJECT_TYPES, _OBJECT_NAME),
    "tsvector": BinaryForm(documents.write_tsvector, documents.read_tsvector),
    "tsquery": BinaryForm(documents.write_tsquery, documents.read_tsquery),
    "hstore": BinaryForm(documents.write_hstore, documents.read_hstore),
    "inet": BinaryForm(_write_inet, _read_inet),
    "jsonb": BinaryForm(lambda form: b"\1" + FORMS["jsonb"].show(form).encode(), _read_jsonb),
}


def read_whole(form: BinaryForm, data: bytes) -> Any:
    """Return the value that has exactly these bytes."""
    reader = WireReader(data, _INVALID)
    value = form.read(reader)
    reader.expect_end()
    return value


def _write_array(unpack: Callable[[str], list[Any]], element: BinaryForm, oid: int, form: str) -> bytes:
    items = unpack(form)
    shape = shape_of(items)
    fields = [None if one is None else element.write(one) for one in flattened(items)]
    bounds = b"".join(struct.pack("!ii", length, 1) for length in shape)
    return struct.pack("!iiI", len(shape), None in fields, oid) + bounds + packed_fields(fields)


def _read_array(pack: Callable[[list[Any]], str], element: BinaryForm, oid: int, data: WireReader) -> str:
    dimension_count, _has_null, given_oid = struct.unpack("!III", data.take(12))
    if dimension_count > _DIMENSION_COUNT_MAX:
        raise sql_error(_INVALID, f"invalid number of dimensions: {dimension_count}")
    if given_oid != oid:
        raise sql_error("42804", f"binary data has array element type {given_oid} instead of expected {oid}")
    bounds = [(data.unsigned(4), data.signed(4)) for _ in range(dimension_count)]
    shape = [length for length, _ in bounds]
    if not shape or 0 in shape:
        return pack([])
    if any(lower != 1 for _, lower in bounds):
        raise unsupported("an array that does not begin at 1")
    fields = [data.field() for _ in range(math.prod(shape))]
    items = [None if one is None else read_whole(element, one) for one in fields]
    for length in reversed(shape[1:]):
        items = [items[at : at + length] for at in range(0, len(items), length)]
    return pack(items)


def binary_form(kind: SqlType, element_oid: int) -> BinaryForm:
    """Return the format of a type. That of an array contains the OID of its elements."""
    if kind.name in _FORMS:
        return _FORMS[kind.name]
    form = form_of(kind.name)
    if kind.is_array and form.pack and form.unpack:
        element = binary_form(kind.element, element_oid)
        return BinaryForm(
            partial(_write_array, form.unpack, element, element_oid),
            partial(_read_array, form.pack, element, element_oid),
        )
    if kind.name not in _AS_TEXT:
        raise unsupported(f"the binary format of {kind.name}", "use the text format, or cast the value to text")
    return BinaryForm(lambda value: form.show(value).encode(), lambda data: form.parse(utf8(data.rest())))
