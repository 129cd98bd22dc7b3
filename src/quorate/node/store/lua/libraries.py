"""The libraries cjson, cmsgpack, struct and bit, as functions of plain values.

A Lua table arrives as a dict, a string as bytes, and `cjson.null` as NULL. A tuple is returned as several values. Error
messages are our own, because a script can store them and those of Python differ between versions.
"""

import json
import operator
import re
import struct
from collections.abc import Callable, Iterable, Iterator
from functools import partial, reduce
from io import BytesIO
from itertools import accumulate
from math import isfinite
from typing import Any, Final, TypeAlias

import msgspec

TableMaker: TypeAlias = Callable[[Iterable[tuple[Any, Any]]], dict[Any, Any]]

NULL: Final = object()
DEPTH_MAX: Final = 64
"""Nesting of tables outside of Lua. Far below Python's recursion limit, which depends on the caller."""


class ScriptError(Exception):
    """Raises its argument, a message or a table, as an error that the script can catch."""


def check_depth(depth: int) -> None:
    """Refuse values that are nested too deeply."""
    if depth > DEPTH_MAX:
        raise ScriptError(f"reached lua stack limit: tables may be nested at most {DEPTH_MAX} deep")


def text(value: Any) -> bytes:
    """Convert a string or number to a string, as Lua does."""
    if type(value) not in (bytes, int, float):
        raise ScriptError("bad argument (string or number expected)")
    return value if isinstance(value, bytes) else b"%.14g" % value


def _array_length(table: dict[Any, Any]) -> int | None:
    return max(table, default=0) if all(type(key) is int and key > 0 for key in table) else None


def _to_json(value: Any) -> bytes:
    match value:
        case bool():
            return b"true" if value else b"false"
        case bytes():
            quoted = json.dumps(value.decode("latin-1"), ensure_ascii=False).encode("latin-1")
            return quoted.replace(b"/", b"\\/").replace(b"\x7f", b"\\u007f")
        case int() | float():
            if not isfinite(value):
                raise ScriptError("Cannot serialise number: must not be NaN or Inf")
            return text(value)
        case dict() if length := _array_length(value):
            if length > max(10, 2 * len(value)):
                raise ScriptError("Cannot serialise table: excessively sparse array")
            return b"[%b]" % b",".join([_to_json(value.get(index + 1)) for index in range(length)])
        case dict():
            return b"{%b}" % b",".join([_to_json(text(key)) + b":" + _to_json(item) for key, item in value.items()])
    return b"null"


_JSON_STRING: Final = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"?', re.DOTALL)
_JSON: Final = json.JSONDecoder(parse_int=float, strict=False)


def _from_json(spend: Callable[[int], None], value: Any) -> Any:
    data = text(value)
    spend(data.count(b'"') + data.count(b"\\") + len(data) // 32)
    structure = _JSON_STRING.sub(b"", data)
    spend(len(structure) // 2)
    check_depth(max(accumulate(1 if mark in b"[{" else -1 for mark in re.findall(rb"[][{}]", structure)), default=0))
    return _JSON.decode(data.decode("utf-8", "surrogateescape"))


def msgpack_header(length: int, short: int, long: int) -> bytes:
    """Return the start of a string, array or map, given the tags of its shortest and its 16-bit form."""
    if length < 16:
        return bytes([short + length])
    return struct.pack(">BH", long, length) if length < 1 << 16 else struct.pack(">BI", long + 1, length)


def to_msgpack(value: Any) -> bytes:
    """Encode a plain value."""
    match value:
        case bytes() if len(value) < 256:
            return bytes([0xA0 + len(value)] if len(value) < 32 else [0xD9, len(value)]) + value
        case bytes():
            return msgpack_header(len(value), 0xA0, 0xDA) + value
        case float() if not 3e38 < abs(value) < float("inf") and struct.unpack("f", struct.pack("f", value)) == (
            value,
        ):
            return struct.pack(">Bf", 0xCA, value)
        case dict() if _array_length(value) == len(value):
            return msgpack_header(len(value), 0x90, 0xDC) + b"".join([to_msgpack(value[key]) for key in sorted(value)])
        case dict():
            parts = [to_msgpack(part) for pair in value.items() for part in pair]
            return msgpack_header(len(value), 0x80, 0xDE) + b"".join(parts)
    return msgspec.msgpack.encode(None if value is NULL else value)


# First byte → format of the number or length after it.
MSGPACK_FORMATS: Final = {
    first + offset: struct.Struct(">" + letter)
    for first, letters in ((0xC4, "BHI"), (0xCA, "fdBHIQbhiq"), (0xD9, "BHIHIHI"))
    for offset, letter in enumerate(letters)
}


def _read(data: BytesIO, size_bytes: int) -> bytes:
    if len(piece := data.read(size_bytes)) != size_bytes:
        raise ScriptError("Missing bytes in input.")
    return piece


def _from_msgpack(
    spend: Callable[[int], None], table_of: TableMaker, packed: bytes, offset: int = 0
) -> Iterator[tuple[int, Any]]:
    """Yield the offset after each value, or -1 after the last one, and the value.

    Unlike in msgspec, strings may hold any bytes, and the nesting has a fixed limit.
    """
    if not 0 <= offset <= len(packed):
        raise ScriptError(f"offset must be between 0 and {len(packed)}, got {offset}")
    data = BytesIO(packed)
    data.seek(offset)

    def one(depth: int) -> Any:
        spend(4)
        check_depth(depth)
        (tag,) = _read(data, 1)
        if tag < 0x80 or tag >= 0xE0:
            return tag if tag < 0x80 else tag - 256
        if tag in (0xC0, 0xC2, 0xC3):
            return None if tag == 0xC0 else tag == 0xC3
        if tag < 0xC0:
            number = tag % (16 if tag < 0xA0 else 32)
        else:
            (number,) = MSGPACK_FORMATS[tag].unpack(_read(data, MSGPACK_FORMATS[tag].size))
        if tag < 0x90 or tag >= 0xDE:
            return table_of((one(depth + 1), one(depth + 1)) for _ in range(number))
        if tag < 0xA0 or tag >= 0xDC:
            return [one(depth + 1) for _ in range(number)]
        return number if 0xCA <= tag <= 0xD3 else _read(data, number)

    while data.tell() < len(packed):
        value = one(0)
        yield data.tell() if data.tell() < len(packed) else -1, value


_FIELD_BYTES: Final = {"b": 1, "h": 2, "i": 4, "l": 8, "t": 8, "f": 4, "d": 8, "c": 1, "s": 0}


def _fields(spend: Callable[[int], None], layout: bytes) -> Iterator[tuple[str, int, int]]:
    """Yield letter, size and byte order (1: big endian, -1: little endian) of each field of a struct."""
    spend(4 * len(layout))
    order = -1
    for letter, digits in re.findall(r"(\S)((?<=[iI])[1-8]|(?<=c)\d{1,7})?", layout.decode("ascii")):
        if letter in "<>":
            order = 1 if letter == ">" else -1
        else:
            yield letter, int(digits or _FIELD_BYTES[letter.lower()]), order


def _pack(spend: Callable[[int], None], layout: bytes, *values: Any) -> bytes:
    parts = []
    for position, (letter, size, order) in enumerate(_fields(spend, layout)):
        value = values[position]
        if letter in "cs":
            parts.append(_read(BytesIO(text(value)), size or len(text(value))) + b"\0" * (letter == "s"))
        elif letter in "fd":
            parts.append(struct.pack(">" + letter, float(value))[::order])
        else:
            parts.append((int(float(value)) % 256**size).to_bytes(size)[::order])
    return b"".join(parts)


def _unpack(spend: Callable[[int], None], layout: bytes, packed: bytes, start: int = 1) -> tuple[Any, ...]:
    data = BytesIO(packed)
    data.seek(start - 1)
    values: list[Any] = []
    for letter, size, order in _fields(spend, layout):
        if letter == "s":
            values.append(_read(data, packed.index(0, data.tell()) + 1 - data.tell())[:-1])
        elif letter == "c":
            values.append(_read(data, size or values.pop()))
        elif letter in "fd":
            values += struct.unpack(">" + letter, _read(data, size)[::order])
        else:
            values.append(int.from_bytes(_read(data, size)[::order], signed=letter.islower()))
    return (*values, data.tell() + 1)


def _signed(word: int) -> int:
    return (word + (1 << 31)) % (1 << 32) - (1 << 31)


def _on_words(operation: Callable[..., int | bytes], *values: Any) -> int | bytes:
    result = operation(*[round(float(value)) % (1 << 32) for value in values])
    return result if isinstance(result, bytes) else _signed(result)


BIT: Final[dict[str, Callable[..., int | bytes]]] = {
    "tobit": operator.pos,
    "bnot": operator.invert,
    "band": lambda *words: reduce(operator.and_, words),
    "bor": lambda *words: reduce(operator.or_, words),
    "bxor": lambda *words: reduce(operator.xor, words),
    "lshift": lambda word, count: word << count % 32,
    "rshift": lambda word, count: word >> count % 32,
    "arshift": lambda word, count: _signed(word) >> count % 32,
    "rol": lambda word, count: word << count % 32 | word >> -count % 32,
    "ror": lambda word, count: word >> count % 32 | word << -count % 32,
    "bswap": lambda word: int.from_bytes(word.to_bytes(4), "little"),
    "tohex": lambda word, count=8: ((b"%08X" if count >> 31 else b"%08x") % word)[max(8 - abs(_signed(count)), 0) :],
}


def library_functions(spend: Callable[[int], None], table_of: TableMaker = dict) -> dict[bytes, Callable[..., Any]]:
    """Return the functions by their names in Lua. `spend` receives costs beyond those of arguments and results."""
    return {
        b"cjson.encode": _to_json,
        b"cjson.decode": partial(_from_json, spend),
        b"cmsgpack.pack": lambda *values: b"".join(map(to_msgpack, values)),
        b"cmsgpack.unpack": lambda packed: tuple(value for _, value in _from_msgpack(spend, table_of, packed)),
        b"cmsgpack.unpack_one": lambda packed, offset=0: next(
            _from_msgpack(spend, table_of, packed, int(offset or 0)), -1
        ),
        b"struct.pack": partial(_pack, spend),
        b"struct.unpack": partial(_unpack, spend),
        b"struct.size": lambda layout: sum(size for _, size, _ in _fields(spend, layout)),
        **{f"bit.{name}".encode(): partial(_on_words, operation) for name, operation in BIT.items()},
    }
