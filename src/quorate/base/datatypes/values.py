"""The value types of keys, and their storage format.

Storage format: type and format version (1 byte: high nibble version, currently 1; low nibble type), expiry in ms since
1970 (8 bytes, 0: never), version of the key (8 bytes), all big endian. Then the payload: the bytes of a string, or a
flat MessagePack list (hash: field, value, …; list and set: members in order; sorted set: score, member, … by rank;
stream: see `Stream.dump`). The payload of a head or a page is its fields, as MessagePack.
"""

import gc
import struct
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, count, islice
from operator import itemgetter
from typing import Any, Final, Generic, NamedTuple, TypeAlias, TypeVar

import msgspec
from sortedcontainers import SortedList

from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.lists import PagedList
from quorate.base.datatypes.pages.names import PagedHash, PagedSet
from quorate.base.datatypes.pages.page import PackedLeaf, Page, PageFile
from quorate.base.datatypes.pages.sorted_sets import PagedSortedSet
from quorate.base.datatypes.pages.streams import PagedStream
from quorate.base.datatypes.pages.unranked import UnrankedSet
from quorate.base.datatypes.streams import Stream
from quorate.base.datatypes.untracked import untrack
from quorate.kernel import errors


class Hash(dict[bytes, bytes]):
    """Fields and values, in the order in which the fields were first set."""

    __slots__ = ()
    is_paged = False

    def restorer(self, field: bytes) -> Callable[[], object]:
        """Return a function that restores the current state of a field."""
        return partial(self.__setitem__, field, self[field]) if field in self else partial(self.pop, field, None)

    def replace(self, fields: dict[bytes, bytes]) -> None:
        """Replace all fields."""
        self.clear()
        self.update(fields)


class List(deque[bytes]):
    """Elements from head to tail."""

    __slots__ = ()
    is_paged = False

    def span(self, first: int, stop: int) -> Iterator[bytes]:
        """Return the elements at positions [first, stop)."""
        return islice(self, first, stop)

    def take(self, count: int, *, is_left: bool) -> list[bytes]:
        """Remove elements from one end, and return them in that order."""
        take = self.popleft if is_left else self.pop
        return [take() for _ in range(count)]

    def replace(self, elements: Iterable[bytes]) -> None:
        """Replace all elements."""
        self.clear()
        self.extend(elements)


class Set:
    """Members in a deterministic order; a random member can be selected in O(1).

    A removed member is replaced by the last one, so the members are in insertion order until the first removal.
    """

    __slots__ = ("_members", "_positions")
    is_paged = False

    def __init__(self, members: Iterable[bytes] = ()) -> None:
        self._members: list[bytes] = list(dict.fromkeys(members))
        self._positions: dict[bytes, int] = dict(zip(self._members, count(), strict=False))

    def __len__(self) -> int:
        return len(self._members)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._members)

    def __contains__(self, member: object) -> bool:
        return member in self._positions

    @property
    def has(self) -> Callable[[bytes], bool]:
        """`in` as a function, for `filter` and similar; takes a third of the time of a loop."""
        return self._positions.__contains__

    def __getitem__(self, position: int) -> bytes:
        return self._members[position]

    def restorer(self, member: bytes) -> Callable[[], object]:
        """Return a function that restores the current state of a member."""
        return partial(self.add if member in self._positions else self.discard, member)

    def add(self, member: bytes) -> bool:
        """Add a member; return whether it was new."""
        if member in self._positions:
            return False
        self._positions[member] = len(self._members)
        self._members.append(member)
        return True

    def discard(self, member: bytes) -> bool:
        """Remove a member; return whether it was there."""
        position = self._positions.pop(member, None)
        if position is None:
            return False
        last = self._members.pop()
        if position < len(self._members):
            self._members[position] = last
            self._positions[last] = position
        return True


_REVERSED: Final = itemgetter(1, 0)


class SortedSet:
    """Members with scores, in the order of (score, member)."""

    __slots__ = ("order", "scores")
    is_paged = False

    def __init__(self, pairs: Iterable[tuple[float, bytes]] = ()) -> None:
        """Create from (score, member) pairs with distinct members."""
        self.order: SortedList = SortedList(pairs)
        self.scores: dict[bytes, float] = dict(map(_REVERSED, self.order))
        # These are seven containers, too many for the collector in a cache of small sets.
        for part in (self, self.order, *(one for one in gc.get_referents(self.order) if type(one) is list)):
            untrack(part)

    def __len__(self) -> int:
        return len(self.scores)

    def __iter__(self) -> Iterator[bytes]:
        return (member for _, member in self.order)

    def restorer(self, member: bytes) -> Callable[[], object]:
        """Return a function that restores the current state of a member."""
        score = self.scores.get(member)
        return partial(self.discard, member) if score is None else partial(self.set, member, score)

    def set(self, member: bytes, score: float) -> None:
        """Set the score of a new or existing member."""
        old = self.scores.get(member)
        if old is not None:
            if old == score:
                return
            self.order.remove((old, member))
        self.scores[member] = score
        self.order.add((score, member))

    def discard(self, member: bytes) -> bool:
        """Remove a member; return whether it was there."""
        old = self.scores.pop(member, None)
        if old is None:
            return False
        self.order.remove((old, member))
        return True

    def extend(self, pairs: Iterable[tuple[float, bytes]]) -> None:
        """Add the result of `cut` again."""
        for score, member in pairs:
            self.set(member, score)

    def cut(self, first: int, stop: int) -> list[tuple[float, bytes]]:
        """Remove the members at positions [first, stop); return them with their scores, in order."""
        taken = list(self.order[first:stop])
        del self.order[first:stop]
        for _, member in taken:
            del self.scores[member]
        return taken


Whole: TypeAlias = Hash | List | Set | SortedSet | Stream
Value: TypeAlias = bytes | Whole | Head | Page | PackedLeaf
V = TypeVar("V", bound=Value)


class Entry(msgspec.Struct, Generic[V], gc=False, eq=False):
    """The value of a key. Not tracked by the garbage collector, which would pause for a million of them."""

    value: V
    # Revision of the last change.
    version: int
    # ms since 1970, 0: never.
    expires_ms: int
    # `value_bytes` of a collection; None if it must be counted first. It is not stored.
    size_bytes: int | None = None


_FLAT: Final = msgspec.msgpack.Decoder(list[bytes])
_SCORED: Final = msgspec.msgpack.Decoder(list[float | bytes])
_encode: Final = msgspec.msgpack.Encoder().encode


def _in_pairs(parts: Iterable[Any]) -> Iterator[tuple[Any, Any]]:
    one = iter(parts)
    return zip(one, one, strict=True)


class Kind(NamedTuple):
    """The name of a type in replies, and how its values are stored."""

    name: str
    # Convert a collection to what MessagePack can encode, and back.
    dump: Callable[[Any], Any] = list
    load: Callable[[Any], Any] = list
    decoder: msgspec.msgpack.Decoder[Any] = _FLAT


def _as_struct(name: str, kind: type[msgspec.Struct]) -> Kind:
    return Kind(name, lambda value: value, lambda value: value, msgspec.msgpack.Decoder(kind))


KINDS: Final[dict[type[object], Kind]] = {
    bytes: Kind("string"),
    Hash: Kind("hash", lambda value: list(chain.from_iterable(value.items())), lambda parts: Hash(_in_pairs(parts))),
    List: Kind("list", load=List),
    Set: Kind("set", load=Set),
    SortedSet: Kind(
        "zset", lambda value: list(chain.from_iterable(value.order)), lambda parts: SortedSet(_in_pairs(parts)), _SCORED
    ),
    Stream: Kind("stream", Stream.dump, Stream.load),
    PagedHash: _as_struct("hash", PagedHash),
    PagedList: _as_struct("list", PagedList),
    PagedSet: _as_struct("set", PagedSet),
    PagedSortedSet: _as_struct("zset", PagedSortedSet),
    PagedStream: _as_struct("stream", PagedStream),
    Page: _as_struct("page", Page),
    UnrankedSet: _as_struct("hash", UnrankedSet),
}
"""All types. The position in this table is stored with each value, so new types come last."""

PAGED: Final[dict[type[object], type[Head]]] = {
    Hash: PagedHash,
    List: PagedList,
    Set: PagedSet,
    SortedSet: PagedSortedSet,
    Stream: PagedStream,
}
"""The type that stands in for a large collection."""

_NUMBERS: Final = {kind: number for number, kind in enumerate(KINDS)}
_HEAD_NUMBERS: Final = [number for kind, number in _NUMBERS.items() if issubclass(kind, Head)]
_BY_NUMBER: Final = list(KINDS.values())


def value_bytes(value: Value) -> int:
    """Return the total length of the strings in a value. Complexity: O(elements); O(1) in pages."""
    if isinstance(value, bytes):
        return len(value)
    assert not isinstance(value, PackedLeaf), "a page is unpacked when it is read"
    if isinstance(value, Head | Page):
        return value.size_bytes
    if isinstance(value, Stream):
        names = chain(value.groups, *(group.consumers for group in value.groups.values()))
        return value.size_bytes + sum(map(len, names))
    return sum(map(len, chain(value, value.values()) if isinstance(value, Hash) else value))


def paged(file: PageFile, value: Whole) -> Head:
    """Write a whole collection to an empty file; return its head."""
    match value:
        case Hash():
            (fields := PagedHash(file).bind(file.store)).update(value)
            return fields
        case List():
            (elements := PagedList(file).bind(file.store)).extend(value)
            return elements
        case Set():
            (members := PagedSet(file).bind(file.store)).update(value)
            return members
        case SortedSet():
            (scored := PagedSortedSet(file).bind(file.store)).extend(value.order)
            return scored
        case Stream():
            return PagedStream.of(file, value)


def copy_value(value: Value) -> Value:
    """Return a copy of a string or whole collection that shares no mutable state."""
    if isinstance(value, bytes):
        return value
    kind = KINDS[type(value)]
    copy: Value = kind.load(kind.dump(value))
    return copy


_HEADER: Final = struct.Struct(">BQQ")
_NEVER: Final = bytes(8)
_FORMAT: Final = 1 << 4


def encode_entry(entry: Entry[Value]) -> bytes:
    """Encode an entry for storage.

    Complexity: O(size of the value).
    """
    value = entry.value
    if type(value) is bytes:  # by far the most common type
        return _HEADER.pack(_FORMAT, entry.expires_ms, entry.version) + value
    if type(value) is PackedLeaf:
        return value.data
    kind = type(value)
    payload = _encode(KINDS[kind].dump(value))
    return _HEADER.pack(_FORMAT | _NUMBERS[kind], entry.expires_ms, entry.version) + payload


def decode_entry(data: bytes, *, has_elements: bool = True) -> Entry[Value]:
    """Decode a stored entry. Without `has_elements`, every collection becomes an empty list.

    Raises:
        Corrupt: the bytes are not an entry, or have a newer format.
    """
    if len(data) < _HEADER.size or data[0] & 0xF0 != _FORMAT or data[0] & 15 >= len(KINDS):
        raise errors.Corrupt("a stored value has an unknown format; was it written by a newer version?")
    tag, expires_ms, version = _HEADER.unpack_from(data)
    if tag == _FORMAT:
        return Entry(data[_HEADER.size :], version, expires_ms)
    if not has_elements:
        return Entry(List(), version, expires_ms)
    kind = _BY_NUMBER[tag & 15]
    try:
        return Entry(kind.load(kind.decoder.decode(memoryview(data)[_HEADER.size :])), version, expires_ms)
    except (msgspec.DecodeError, ValueError, TypeError) as cause:
        raise errors.Corrupt(f"cannot decode a stored value: {cause}") from cause


def is_head(data: bytes) -> bool:
    """Return whether a stored value is the head of a paged collection."""
    return data[0] & 15 in _HEAD_NUMBERS


def is_lasting(data: bytes | None) -> bool:
    """Return whether a stored value has no expiry; also true for a deleted one."""
    return data is None or data[1:9] == _NEVER


def due_of(data: bytes | None) -> int:
    """Return the expiry of a stored value in ms since 1970; 0: never, or deleted."""
    return 0 if data is None else int.from_bytes(data[1:9], "big")
