"""The unit in which keys are copied, and how two copies of a key are compared."""

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
from xxhash import xxh3_128_intdigest

from quorate.node.store import rdb

Place: TypeAlias = int | str
"""The number of a database, or the name of a keyspace that has neither a database nor a prefix."""

# A command on a large collection in ranges should have at most about this many members.
PIECE_COUNT_MAX: Final = 1_000
PIECE_BYTES_MAX: Final = 1 << 20
_encode: Final = msgspec.msgpack.Encoder().encode


class Options(NamedTuple):
    """What an import may do."""

    # Overwrite keys of the target that have other data.
    replaces: bool = False
    # Delete keys of the target that the source does not have.
    prunes: bool = False
    # Database of the source → database of the target; the others are left out. Empty: all, unchanged.
    databases: dict[int, int] = {}  # noqa: RUF012  (never changed)
    # The source may be one node of a Redis Cluster.
    is_one_shard: bool = False


class Name(NamedTuple):
    """A key and its place."""

    place: Place
    key: bytes

    def __str__(self) -> str:
        place = f"database {self.place}" if isinstance(self.place, int) else f"keyspace {self.place}"
        return f"{place}, key {show(self.key)}"


def show(key: bytes) -> str:
    """Return a key in quotes, with escapes for what a terminal should not get."""
    try:
        return repr(key[:1000].decode())
    except UnicodeDecodeError:
        return repr(key[:1000])[1:]


class Piece(msgspec.Struct, gc=False):
    """Consecutive elements of one key. The pieces of a key follow each other."""

    name: Name
    kind: rdb.Kind
    # ms since 1970; 0: never.
    expires_ms: int
    elements: list[Any]
    is_last: bool = True
    # Why the key cannot be copied. Such a piece is the last one, and the earlier ones do not count.
    refusal: str = ""


def shifted(expires_ms: int, shift_ms: int) -> int:
    """Return an expiry by a clock that is ahead by some time; 0 stays 0."""
    return expires_ms and min(max(1, expires_ms + shift_ms), (1 << 63) - 1)


def pieces_of(name: Name, kind: rdb.Kind, expires_ms: int, elements: Iterable[Any]) -> Iterator[Piece]:
    """Cut a value into pieces. An empty collection has none."""
    held: list[Any] = []
    held_bytes = 0
    for element in elements:
        if type(element) is rdb.Unsupported:
            yield Piece(name, kind, expires_ms, [], refusal=element.reason)
            return
        size_bytes = rdb.element_bytes(element)
        if type(element) is rdb.EntryRecord:
            size_bytes += 32 * len(element.fields)
        if held and (len(held) == PIECE_COUNT_MAX or held_bytes + size_bytes > PIECE_BYTES_MAX):
            yield Piece(name, kind, expires_ms, held, is_last=False)
            held, held_bytes = [], 0
        held.append(element)
        held_bytes += size_bytes
    if held:
        yield Piece(name, kind, expires_ms, held)


class Digest(msgspec.Struct):
    """The sum of the hashes of a value's elements, so their order and their division into pieces do not matter."""

    kind: rdb.Kind
    count: int = 0
    total: int = 0

    def add(self, elements: list[Any]) -> None:
        """Add the next elements."""
        compared: Iterable[Any] = elements
        if self.kind == "list":
            compared = enumerate(elements, self.count)
        elif self.kind == "zset":
            compared = ((member, score + 0.0) for member, score in elements)  # -0 equals 0
        elif self.kind == "stream":
            compared = map(_lasting_part, elements)
        self.total += sum(map(xxh3_128_intdigest, map(_encode, compared)))
        self.count += len(elements)

    def summary(self) -> bytes:
        """Return the count and the sum as bytes."""
        return self.count.to_bytes(8) + self.total.to_bytes(24)


def _lasting_part(record: Any) -> Any:
    """Leave out what Redis does not pass on to its replicas exactly: times and statistics of groups."""
    match record:
        case rdb.GroupRecord():
            return "group", record.name, record.last_id
        case rdb.ConsumerRecord():
            return "consumer", record.group, record.name
        case rdb.PendingRecord():
            return "pending", record.group, record.consumer, record.id
    return record
