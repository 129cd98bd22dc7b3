"""Reads one value, in any encoding of Redis up to 8.8 and Valkey up to 9.1, as a sequence of elements."""

import struct
from collections.abc import Callable, Iterator
from functools import partial
from math import inf, isnan, nan
from typing import Any, Final, TypeAlias

from quorate.base.datatypes.orders import BadFormat
from quorate.node.store.rdb.elements import Kind, Unsupported
from quorate.node.store.rdb.packed import read_intset, read_listpack, read_ziplist, read_zipmap
from quorate.node.store.rdb.source import Source
from quorate.node.store.rdb.stream_reader import read_stream

_Read: TypeAlias = Callable[[Source], Iterator[Any]]
_Unpack: TypeAlias = Callable[[bytes], Iterator[bytes | int]]

_FIELD_EXPIRY: Final = Unsupported("fields of this hash expire, which is not supported; remove that with HPERSIST")
_MODULE_LETTERS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"


def _string(source: Source) -> Iterator[bytes]:
    yield source.string()


def _strings(source: Source) -> Iterator[bytes]:
    for _ in range(source.length()):
        yield source.string()


def _fields(source: Source) -> Iterator[tuple[bytes, bytes]]:
    for _ in range(source.length()):
        yield source.string(), source.string()


def _score(text: bytes | float) -> float:
    try:
        score = float(text)
    except ValueError:
        score = nan
    if isnan(score):
        raise BadFormat("has a score that is not a number")
    return score


def _scored(source: Source, *, is_binary: bool) -> Iterator[tuple[bytes, float]]:
    for _ in range(source.length()):
        member = source.string()
        if is_binary:
            yield member, _score(struct.unpack("<d", source.take(8))[0])
        else:
            size_bytes = source.take(1)[0]
            yield member, _score({253: nan, 254: inf, 255: -inf}.get(size_bytes) or source.take(size_bytes))


def _packed(unpack: _Unpack, source: Source) -> Iterator[bytes]:
    for item in source.items(unpack):
        yield item if isinstance(item, bytes) else b"%d" % item


def _next(items: Iterator[bytes]) -> bytes:
    item = next(items, None)
    if item is None:
        raise BadFormat("has a field without a value")
    return item


def _packed_fields(unpack: _Unpack, source: Source) -> Iterator[tuple[bytes, bytes]]:
    for field in (items := _packed(unpack, source)):
        yield field, _next(items)


def _packed_scored(unpack: _Unpack, source: Source) -> Iterator[tuple[bytes, float]]:
    for member, text in _packed_fields(unpack, source):
        yield member, _score(text)


def _ziplist_nodes(source: Source) -> Iterator[bytes]:
    for _ in range(source.length()):
        yield from _packed(read_ziplist, source)


def _listpack_nodes(source: Source) -> Iterator[bytes]:
    for _ in range(source.length()):
        container = source.length()
        if container not in (1, 2):
            raise BadFormat("has an unknown kind of list node")
        yield from _string(source) if container == 1 else _packed(read_listpack, source)


def _expiring_fields(source: Source, *, header_bytes: int) -> Iterator[Any]:
    source.take(header_bytes)
    for _ in range(source.length()):
        expires, field = source.length(), (source.string(), source.string())
        yield _FIELD_EXPIRY if expires else field


def _packed_expiring_fields(source: Source, *, header_bytes: int) -> Iterator[Any]:
    source.take(header_bytes)
    for field in (items := _packed(read_listpack, source)):
        value = _next(items)
        yield (field, value) if _next(items) == b"0" else _FIELD_EXPIRY


def _valkey_expiring_fields(source: Source) -> Iterator[Any]:
    for field in _fields(source):
        yield field if source.integer(8) == -1 else _FIELD_EXPIRY


def module_name(module_id: int) -> str:
    """Return the name that a module has given to its type: nine letters of six bits, before a version."""
    return "".join(_MODULE_LETTERS[module_id >> shift & 63] for shift in range(58, 9, -6))


def _module(source: Source) -> Iterator[Unsupported]:
    yield Unsupported(f"its type {module_name(source.length())} belongs to a module")
    source.skip_module_data()


def _array(source: Source) -> Iterator[Unsupported]:
    yield Unsupported("it is an array of Redis 8.8, which is not supported")
    count = source.length()
    if source.length():
        source.length()  # the position of the next insertion
    for _ in range(count):
        source.length()  # the index
        if source.length() in (1, 2):  # an integer or a float
            source.take(8)
        else:
            source.string()


_SHARED: Final[dict[int, tuple[Kind, _Read]]] = {
    0: ("string", _string),
    1: ("list", _strings),
    2: ("set", _strings),
    3: ("zset", partial(_scored, is_binary=False)),
    4: ("hash", _fields),
    5: ("zset", partial(_scored, is_binary=True)),
    7: ("string", _module),
    9: ("hash", partial(_packed_fields, read_zipmap)),
    10: ("list", partial(_packed, read_ziplist)),
    11: ("set", partial(_packed, read_intset)),
    12: ("zset", partial(_packed_scored, read_ziplist)),
    13: ("hash", partial(_packed_fields, read_ziplist)),
    14: ("list", _ziplist_nodes),
    15: ("stream", partial(read_stream, version=1)),
    16: ("hash", partial(_packed_fields, read_listpack)),
    17: ("zset", partial(_packed_scored, read_listpack)),
    18: ("list", _listpack_nodes),
    19: ("stream", partial(read_stream, version=2)),
    20: ("set", partial(_packed, read_listpack)),
    21: ("stream", partial(read_stream, version=3)),
}
_REDIS: Final[dict[int, tuple[Kind, _Read]]] = {
    **_SHARED,
    22: ("hash", partial(_expiring_fields, header_bytes=0)),
    23: ("hash", partial(_packed_expiring_fields, header_bytes=0)),
    24: ("hash", partial(_expiring_fields, header_bytes=8)),
    25: ("hash", partial(_packed_expiring_fields, header_bytes=8)),
    26: ("stream", partial(read_stream, version=4)),
    27: ("stream", partial(read_stream, version=5)),
    28: ("list", _array),
}
_VALKEY: Final[dict[int, tuple[Kind, _Read]]] = {**_SHARED, 22: ("hash", _valkey_expiring_fields)}

VALKEY_VERSION_MIN: Final = 80
"""Valkey's own versions of the format begin here. They give other meanings to the numbers of newer types."""


def read_value(source: Source, type_number: int, version: int) -> tuple[Kind, Iterator[Any]]:
    """Return the kind of the next value and its elements, among which may be `Unsupported`. Raise BadFormat."""
    found = (_VALKEY if version >= VALKEY_VERSION_MIN else _REDIS).get(type_number)
    if found is None:
        raise BadFormat(f"has a value of the unknown type {type_number} (RDB version {version})")
    return found[0], _checked(source, found[1](source))


def _checked(source: Source, elements: Iterator[Any]) -> Iterator[Any]:
    for element in elements:
        if not source.skipped_bytes:
            yield element
    if size_bytes := source.skipped_bytes:
        source.skipped_bytes = 0
        yield Unsupported(f"it has a string of {size_bytes:,} bytes, which is too large")
