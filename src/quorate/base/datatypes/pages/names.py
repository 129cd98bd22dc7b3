"""Hashes and sets in pages: one tree, ordered by a checksum of the names.

The checksum makes a position in that order a small number, so the cursor of a scan is valid on every replica, whatever
is added or removed.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from operator import itemgetter
from typing import Final

import msgspec
from xxhash import xxh3_64_digest

from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.tree import Tree

_SUM_BYTES: Final = 6
CURSORS: Final = range(1 << 8 * _SUM_BYTES, 2 << 8 * _SUM_BYTES)
"""The cursors of paged collections; those of whole ones are lower."""
_name_of: Final[Callable[[bytes], bytes]] = itemgetter(slice(_SUM_BYTES, None))


def key_of(name: bytes) -> bytes:
    """Return the key of a name in the tree."""
    return xxh3_64_digest(name)[:_SUM_BYTES] + name


class Names(Head):
    """Distinct names, each with a value."""

    names: Tree = msgspec.field(default_factory=Tree)

    def trees(self) -> list[Tree]:
        """Return all trees."""
        return [self.names]

    @property
    def size_bytes(self) -> int:
        """The total length of names and values."""
        return self.names.size_bytes - _SUM_BYTES * self.names.count

    def __len__(self) -> int:
        return self.names.count

    def __iter__(self) -> Iterator[bytes]:
        return map(_name_of, self.names.keys(0, len(self)))

    def __contains__(self, name: bytes) -> bool:
        return self.names.get(key_of(name)) is not None

    def pairs(self, first: int = 0, stop: int | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Return the names at positions [first, stop) with their values; by default all."""
        items = self.names.items(first, len(self) if stop is None else stop)
        return ((key[_SUM_BYTES:], value) for key, value in items)

    def name_at(self, position: int) -> bytes:
        """Return the name at a position."""
        return _name_of(self.names.at(position)[0])

    def remove(self, names: Iterable[bytes]) -> dict[bytes, bytes]:
        """Remove names, with one change of each page; return those that were there, with their values."""
        get = self.names.get
        found = {key: value for key in sorted(map(key_of, names)) if (value := get(key)) is not None}
        self.names.write([(key, None) for key in found])
        return dict(zip(map(_name_of, found), found.values(), strict=True))

    def scan(self, cursor: int, count: int, bytes_max: int) -> tuple[int, list[bytes]]:
        """Return the next cursor, 0 at the end, and about `count` names. Any other cursor begins a scan.

        A step ends early if its names and values have more than `bytes_max` bytes.
        """
        start = (cursor - CURSORS.start).to_bytes(_SUM_BYTES) if cursor in CURSORS else b""
        found: list[bytes] = []
        for key, value in self.names.items(self.names.rank(start), len(self)):
            if (len(found) >= count or bytes_max < 0) and key[:_SUM_BYTES] != found[-1][:_SUM_BYTES]:
                return CURSORS.start + int.from_bytes(key[:_SUM_BYTES]), list(map(_name_of, found))
            found.append(key)
            bytes_max -= len(key) + len(value)
        return 0, list(map(_name_of, found))


class PagedHash(Names):
    """Stands in for `Hash`."""

    def __getitem__(self, field: bytes) -> bytes:
        return self.names.value_of(key_of(field))

    def get(self, field: bytes, default: bytes | None = None) -> bytes | None:
        """Return the value of a field."""
        value = self.names.get(key_of(field))
        return default if value is None else value

    def values(self) -> Iterator[bytes]:
        """Return the values, in the order of the fields."""
        return self.names.values(0, len(self))

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Return the fields with their values."""
        return self.pairs()

    def update(self, fields: Mapping[bytes, bytes]) -> None:
        """Set fields."""
        self.names.write(sorted(zip(map(key_of, fields), fields.values(), strict=True), key=itemgetter(0)))


class PagedSet(Names):
    """Stands in for `Set`."""

    def __getitem__(self, position: int) -> bytes:
        return self.name_at(position)

    @property
    def has(self) -> Callable[[bytes], bool]:
        """`in` as a function."""
        return self.__contains__

    def update(self, members: Iterable[bytes]) -> None:
        """Add distinct members."""
        self.names.write([(key, b"") for key in sorted(map(key_of, members))])

    def add(self, member: bytes) -> bool:
        """Add a member; return whether it was new."""
        if is_new := member not in self:
            self.names.write([(key_of(member), b"")])
        return is_new

    def discard(self, member: bytes) -> bool:
        """Remove a member; return whether it was there."""
        if was_there := member in self:
            self.names.write([(key_of(member), None)])
        return was_there
