"""The stored values of a keyspace in ranges, and the reserved rows of paged collections.

    key                       a string, a whole collection, or a head
    RESERVED "g" id           the collection may have lost its head
    RESERVED "g" id number    this inner page and all pages below it were cut off
    RESERVED "p" id           the owner: the key that has the head
    RESERVED "p" id number    a page

A name is a reserved key without `RESERVED`. A collection is garbage, for good, if it has no owner or that key does not
have its head. Every commit that changes a page also writes the head, so transactions compare only heads.
"""

from itertools import pairwise
from math import isnan
from typing import Final

import msgspec

from quorate.base.common.keys import GARBAGE_ROWS, PAGE, PAGES, is_page_row
from quorate.base.common.limits import Limits
from quorate.base.common.range_messages import RESERVED, STRING
from quorate.base.common.range_values import COLLECTION, EXPIRING, split_expiry
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.page import NUMBER_BYTES, Page
from quorate.base.datatypes.streams import Stream
from quorate.base.datatypes.values import KINDS, Entry, SortedSet, Value, decode_entry, encode_entry, is_head
from quorate.kernel.errors import Corrupt

FORMAT: Final = 3
"""The cluster format from which ranges hold pages and streams."""
ID_BYTES: Final = 12
OWNER_BYTES: Final = len(PAGES[0]) + ID_BYTES
"""The length of the key of an owner row, with which the keys of its pages begin."""
RESTORE_MARKER: Final = b"quorate:restore"
"""While this key exists, heads and pages may not match yet, so no page is garbage."""

_TYPE_NAMES: Final = [kind.name for kind in KINDS.values()]
_PAGE_DECODER: Final = msgspec.msgpack.Decoder(Page)
_WHOLE_COUNT_MAX: Final = Limits().element_count_max
_HEIGHT_MAX: Final = 64


def decode(stored: bytes) -> Entry[Value]:
    """Return the entry for the stored value of a key. Raise Corrupt."""
    expires_ms, value = split_expiry(stored)
    return Entry(value[1:] if value[:1] == STRING else decode_entry(value[1:]).value, 0, expires_ms)


def encode(entry: Entry[Value] | None) -> bytes | None:
    """Return the stored value of a key or reserved row."""
    if entry is None:
        return None
    value, expiry = entry.value, EXPIRING + entry.expires_ms.to_bytes(8) if entry.expires_ms else b""
    if isinstance(value, bytes):
        return expiry + STRING + value
    if isinstance(value, Page):
        return STRING + msgspec.msgpack.encode(value)
    return expiry + COLLECTION + encode_entry(Entry(value, 0, 0))


def decode_page(stored: bytes) -> Page:
    """Return the page in a valid row."""
    return _PAGE_DECODER.decode(memoryview(stored)[1:])


def type_name(value: bytes) -> str:
    """Return the Redis type of a stored value without its expiry."""
    return _TYPE_NAMES[0 if value[:1] == STRING else value[1] & 15]


def _tag(stored: bytes | None) -> bytes:
    """Return the type byte of a collection; empty for other values."""
    value = split_expiry((stored or b"")[:11])[1]
    return value[1:2] if value[:1] == COLLECTION else b""


def is_paged(stored: bytes | None) -> bool:
    """Return whether a stored value is a head."""
    return bool(tag := _tag(stored)) and is_head(tag)


def head_in(stored: bytes | None) -> Head | None:
    """Return the head in a stored value, if it is one."""
    value = decode(stored).value if stored and is_paged(stored) else None
    return value if isinstance(value, Head) else None


def key_for_pages(keys: list[bytes]) -> bytes | None:
    """Return the key of a read that has one key and then only rows of one collection. A gateway checks their owner."""
    if len(keys) < 2 or keys[0] >= RESERVED or not keys[1].startswith(PAGES[0]):
        return None
    return keys[0] if all(key[:OWNER_BYTES] == keys[1][:OWNER_BYTES] for key in keys[2:]) else None


def needs_format(key: bytes, stored: bytes | None) -> bool:
    """Return whether a valid row is unknown to versions before `FORMAT`."""
    tag = _tag(stored)
    return is_page_row(key) or (bool(tag) and (is_head(tag) or _TYPE_NAMES[tag[0] & 15] == "stream"))


def is_valid(stored: bytes | None, key: bytes = b"") -> bool:
    """Return whether a client may write a row, as it does when it restores a backup.

    Whether heads and pages fit together is checked when they are read; see `Snapshot`.
    """
    if stored is None:
        return True
    if is_page_row(key):
        if stored[:1] != STRING or len(key) not in (OWNER_BYTES, OWNER_BYTES + NUMBER_BYTES):
            return False
        if len(key) == OWNER_BYTES:
            return len(stored) <= 1 + Limits().key_bytes_max and stored[1:] < RESERVED
        return key.startswith(GARBAGE_ROWS[0]) or _is_page(stored)
    expires_ms, value = split_expiry(stored)
    if value != stored and not 0 < expires_ms < 1 << 63:
        return False
    try:
        if value[:1] != COLLECTION or type_name(value) in ("string", "page"):
            return value[:1] == STRING
        return _is_collection(decode(stored).value)
    except Corrupt, IndexError:
        return False


def _is_collection(value: Value) -> bool:
    if isinstance(value, Head):
        file, trees = value.file, value.trees()
        has_file = file.id[:1] == PAGE and len(file.id) == 1 + ID_BYTES and not file.db
        has_roots = all(len(tree.root) == (NUMBER_BYTES if tree.count else 0) for tree in trees)
        are_counts = all(0 <= count < 1 << 47 for count in (file.next_number, *(tree.count for tree in trees)))
        return has_file and has_roots and are_counts and bool(value)
    if isinstance(value, Stream):
        counts = [len(block) for block in value.blocks]
        return all(counts) and sum(counts) == value.entry_count and (bool(counts) or not value.room_count)
    if isinstance(value, SortedSet) and not (
        len(value.order) == len(value.scores)
        and all(type(member) is bytes and type(score) is float and not isnan(score) for score, member in value.order)
    ):
        return False
    return 0 < len(value) <= _WHOLE_COUNT_MAX


def _is_page(stored: bytes) -> bool:
    try:
        page = decode_page(stored)
    except msgspec.DecodeError:
        return False
    child_count = len(page.keys) if page.height else 0
    return (
        0 <= page.height < _HEIGHT_MAX
        and 0 < len(page.keys) == len(page.values)
        and len(page.counts) == len(page.sizes) == child_count
        and all(count > 0 for count in page.counts)
        and all(len(number) == NUMBER_BYTES for number in page.values[:child_count])
        and all(low <= high for low, high in pairwise(page.keys[bool(page.height) :]))
        and page == page.part()
    )
