"""Replies of OBJECT ENCODING: the encoding that Redis 7.0 would choose with its default settings.

The actual storage is independent of it. Some clients and test suites need the reply.
"""

from typing import Final

from quorate.base.common.numbers import INT_MAX, INT_MIN, is_integer
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.lists import PagedList
from quorate.base.datatypes.pages.names import PagedHash, PagedSet
from quorate.base.datatypes.pages.sorted_sets import PagedSortedSet
from quorate.base.datatypes.pages.streams import PagedStream
from quorate.base.datatypes.streams import Stream
from quorate.base.datatypes.values import KINDS, Hash, List, Set, SortedSet, Value

_EMBEDDED_BYTES_MAX: Final = 44
_PACKED_COUNT_MAX: Final = 128
_PACKED_BYTES_MAX: Final = 64
_INTSET_COUNT_MAX: Final = 512
_LARGE: Final = {
    "hash": b"hashtable",
    "list": b"quicklist",
    "set": b"hashtable",
    "zset": b"skiplist",
    "stream": b"stream",
}


def _is_number(text: bytes) -> bool:
    return is_integer(text) and INT_MIN <= int(text) <= INT_MAX


def encoding_of(value: Value) -> bytes:
    """Return the name of the encoding of a value.

    Complexity: O(elements), at most 512 of them.
    """
    if isinstance(value, Head) and value.size_bytes > 2 * _PACKED_COUNT_MAX * _PACKED_BYTES_MAX:
        return _LARGE[KINDS[type(value)].name]
    match value:
        case bytes():
            if _is_number(value):
                return b"int"
            return b"embstr" if len(value) <= _EMBEDDED_BYTES_MAX else b"raw"
        case List() | PagedList():
            return b"quicklist"
        case Stream() | PagedStream():
            return b"stream"
        case Set() | PagedSet():
            is_small = len(value) <= _INTSET_COUNT_MAX and all(_is_number(member) for member in value)
            return b"intset" if is_small else b"hashtable"
        case Hash() | PagedHash():
            parts = [part for pair in value.items() for part in pair] if len(value) <= _PACKED_COUNT_MAX else None
            large = b"hashtable"
        case _:
            assert isinstance(value, SortedSet | PagedSortedSet), "a key does not hold a page"
            parts = list(value) if len(value) <= _PACKED_COUNT_MAX else None
            large = b"skiplist"
    is_packed = parts is not None and all(len(part) <= _PACKED_BYTES_MAX for part in parts)
    return b"listpack" if is_packed else large
