"""A sorted set that an import builds one tree after the other, each in its own order.

No single order suits both trees: each piece would change more leaves the larger the set is. So the members come twice,
and a sum of checksums shows that both trees have the same ones. Until then the value is a hash from members to stored
scores that cannot be changed, so no command ever sees a sorted set whose trees differ.
"""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, NoReturn

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.base.common.reply import CommandError
from quorate.base.datatypes.orders import BadFormat, member_key, rank_key
from quorate.base.datatypes.pages.names import PagedHash
from quorate.base.datatypes.pages.sorted_sets import SCORE_BYTES, PagedSortedSet
from quorate.base.datatypes.pages.tree import Tree

_SUM_COUNT: Final = 1 << 64


def _check_order(tree: Tree, keys: list[bytes]) -> None:
    for low, high in pairwise([tree.at(-1)[0] if tree.count else b"", *keys]):
        if low >= high:
            raise BadFormat("has a member twice" if low == high else "has members that are not in order")


class UnrankedSet(PagedHash):
    """See the module. A method that raises has changed nothing."""

    ranks: Tree = msgspec.field(default_factory=Tree)
    # The checksums of the elements in `names`, less those of the elements in `ranks`.
    balance: int = 0

    def trees(self) -> list[Tree]:
        """Return all trees."""
        return [self.names, self.ranks]

    @property
    def size_bytes(self) -> int:
        """The total length of the members, so that the limits are those of the sorted set."""
        return super().size_bytes - SCORE_BYTES * self.names.count

    def add_members(self, elements: Sequence[tuple[bytes, float]]) -> None:
        """Add the next elements by `member_key`. Raise BadFormat."""
        _check_order(self.names, keys := list(map(member_key, elements)))
        rank_keys = list(map(rank_key, elements))
        self.names.write([(key, rank[:SCORE_BYTES]) for key, rank in zip(keys, rank_keys, strict=True)])
        self.balance = (self.balance + sum(map(xxh3_64_intdigest, rank_keys))) % _SUM_COUNT

    def add_ranks(self, elements: Sequence[tuple[bytes, float]]) -> PagedSortedSet | None:
        """Add the next elements by `rank_key`; after the last one, return the sorted set. Raise BadFormat."""
        _check_order(self.ranks, keys := list(map(rank_key, elements)))
        balance = (self.balance - sum(map(xxh3_64_intdigest, keys))) % _SUM_COUNT
        left_count = self.names.count - self.ranks.count - len(keys)
        if left_count < 0 or (balance and not left_count):
            raise BadFormat("has ranks that do not match its members")
        self.ranks.write([(key, b"") for key in keys])
        self.balance = balance
        if left_count:
            return None
        # It shares nothing with this head, which an undo log may bring back.
        parts = msgspec.msgpack.encode([self.file, self.names, self.ranks])
        return msgspec.msgpack.decode(parts, type=PagedSortedSet).bind(self.file.store)

    def update(self, fields: Iterable[bytes]) -> NoReturn:
        """Refuse to set fields."""
        del fields
        raise CommandError("ERR", "this key is an unfinished copy of `quorate import`; it can only be read or deleted")

    def remove(self, names: Iterable[bytes]) -> NoReturn:
        """Refuse to remove fields."""
        self.update(names)
