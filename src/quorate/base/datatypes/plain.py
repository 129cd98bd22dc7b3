"""Stored values as built-in types, for change feeds."""

from collections.abc import Iterable, Iterator
from types import SimpleNamespace
from typing import Final

import msgspec

from quorate.base.common.limits import PageLimits
from quorate.base.common.range_values import LargeCollection, Plain
from quorate.base.datatypes import rows
from quorate.base.datatypes.pages.lists import PagedList
from quorate.base.datatypes.pages.names import PagedHash, PagedSet
from quorate.base.datatypes.pages.page import CELL_BYTES
from quorate.base.datatypes.pages.sorted_sets import PagedSortedSet
from quorate.base.datatypes.pages.streams import PagedStream
from quorate.base.datatypes.snapshot import Read, Snapshot
from quorate.base.datatypes.streams import EntryId, Stream, decode_fields
from quorate.base.datatypes.values import KINDS, Hash, List, Set, SortedSet, Value
from quorate.kernel.errors import Corrupt

ASSEMBLED_BYTES_MAX: Final = 16 << 20


def to_plain(stored: bytes) -> Plain:
    """Return a string or whole collection as built-in types. Raise Corrupt."""
    if rows.is_paged(stored):
        raise Corrupt("a stored value is only the head of a large collection; read it with `changes` or `feed`")
    return _converted(rows.decode(stored).value)


async def assemble(key: bytes, stored: bytes, read: Read) -> Plain:
    """Like `to_plain`, but fetch the pages of a head, one level at a time."""
    head = rows.head_in(stored)
    if head is None:
        return to_plain(stored)
    tree = head.ranks if isinstance(head, PagedSortedSet) else head.trees()[0]
    if tree.size_bytes + CELL_BYTES * tree.count > ASSEMBLED_BYTES_MAX:
        return LargeCollection(KINDS[type(head)].name, len(head))
    snapshot, prefix = Snapshot({key: head}), head.file.id
    names = [prefix + tree.root] if tree.root else []
    while names:
        await snapshot.fetch(names, read)
        level = [snapshot.pages[name] for name in names]
        names = [prefix + number for page in level if page.height for number in page.values]
    read_only = SimpleNamespace(read=snapshot.page, limits=PageLimits(), has_patches=False)
    return _converted(head.bind(read_only))


def _converted(value: Value) -> Plain:
    match value:
        case bytes():
            return value
        case List() | PagedList():
            return list(value)
        case Set() | PagedSet():
            return set(value)
        case Hash() | PagedHash():
            return dict(value.items())
        case SortedSet() if all(type(member) is bytes and type(score) is float for score, member in value.order):
            return value.scores
        case PagedSortedSet():
            return {member: score for score, member in value.order}
        case Stream() | PagedStream():
            return dict(_entries(value.between()))
    raise Corrupt("a stored value has a type that ranges do not hold")


def _entries(entries: Iterable[tuple[EntryId, bytes]]) -> Iterator[tuple[bytes, list[bytes]]]:
    try:
        for entry_id, data in entries:
            yield b"%d-%d" % entry_id, decode_fields(data)
    except msgspec.DecodeError as cause:
        raise Corrupt(f"cannot decode an entry of a stream: {cause}") from cause
