"""A sorted set in pages: one tree from members to scores, and one whose keys are a score followed by a member."""

import struct
from collections.abc import Iterable, Iterator, Mapping
from operator import itemgetter
from typing import Final, TypeAlias

import msgspec

from quorate.base.datatypes.pages import patches
from quorate.base.datatypes.pages.names import Names, key_of
from quorate.base.datatypes.pages.tree import Tree

_Pair: TypeAlias = tuple[float, bytes]
_DOUBLE: Final = struct.Struct(">d")
_INVERTED: Final = bytes(range(255, -1, -1))
SCORE_BYTES: Final = 1 + _DOUBLE.size
_PATCHED_COUNT_MAX: Final = 16


def packed_score(score: float) -> bytes:
    """Return bytes that are ordered as the scores are. A negative zero becomes positive."""
    return b"\1" + _DOUBLE.pack(score + 0.0) if score >= 0 else b"\0" + _DOUBLE.pack(score).translate(_INVERTED)


def _score(data: bytes) -> float:
    score: float = _DOUBLE.unpack_from(data if data[0] else data[:SCORE_BYTES].translate(_INVERTED), 1)[0]
    return score


def _pair(key: bytes) -> _Pair:
    return _score(key), key[SCORE_BYTES:]


class Order:
    """Stands in for `SortedSet.order`. A cell is a score with a member, or a score alone, which is before those."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree

    def __len__(self) -> int:
        return self._tree.count

    def __iter__(self) -> Iterator[_Pair]:
        return self.islice(0, len(self))

    def __getitem__(self, position: int) -> _Pair:
        return _pair(self._tree.at(position)[0])

    def islice(self, first: int, stop: int) -> Iterator[_Pair]:
        """Return the pairs at positions [first, stop)."""
        return map(_pair, self._tree.keys(first, stop))

    def bisect_left(self, cell: tuple[float] | _Pair) -> int:
        """Return the number of pairs before a cell."""
        return self._tree.rank(packed_score(cell[0]) + b"".join(cell[1:]))

    def bisect_right(self, pair: _Pair) -> int:
        """Return the number of pairs up to and including this one."""
        return self.bisect_left((pair[0], pair[1] + b"\0"))

    def index(self, pair: _Pair) -> int:
        """Return the position of an existing pair."""
        return self.bisect_left(pair)


class Scores:
    """Stands in for `SortedSet.scores`."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree

    def __contains__(self, member: bytes) -> bool:
        return self._tree.get(key_of(member)) is not None

    def __getitem__(self, member: bytes) -> float:
        return _score(self._tree.value_of(key_of(member)))

    def get(self, member: bytes) -> float | None:
        """Return the score of a member, or None."""
        data = patches.get(self._tree, key_of(member))
        return None if data is None else _score(data)


class PagedSortedSet(Names):
    """Stands in for `SortedSet`."""

    ranks: Tree = msgspec.field(default_factory=Tree)

    def trees(self) -> list[Tree]:
        """Return all trees."""
        return [self.names, self.ranks]

    @property
    def size_bytes(self) -> int:
        """The total length of the members."""
        return self.ranks.size_bytes - SCORE_BYTES * self.ranks.count

    @property
    def order(self) -> Order:
        """The (score, member) pairs in order."""
        return Order(self.ranks)

    @property
    def scores(self) -> Scores:
        """The scores by member."""
        return Scores(self.names)

    def __iter__(self) -> Iterator[bytes]:
        return (key[SCORE_BYTES:] for key in self.ranks.keys(0, len(self)))

    def update(self, scores: Mapping[bytes, float], old_scores: Mapping[bytes, float | None]) -> None:
        """Set scores, with one change of each page. `old_scores` has those members too, with None for new ones."""
        store = self.file.store
        # A set with few leaves has them all in memory, and many members at once often share theirs.
        if len(scores) <= _PATCHED_COUNT_MAX and len(self) > store.limits.cell_count_max**2 and store.has_patches:
            for member, score in scores.items():
                self._patch(member, packed_score(score), old_scores[member])
            return
        names, ranks = [], dict[bytes, bytes | None]()
        for member, score in scores.items():
            if (old := old_scores[member]) is not None:
                ranks[packed_score(old) + member] = None
            new = packed_score(score)
            ranks[new + member] = b""
            names.append((key_of(member), new))
        self.names.write(sorted(names, key=itemgetter(0)))
        self.ranks.write(sorted(ranks.items(), key=itemgetter(0)))

    def _patch(self, member: bytes, new: bytes, old_score: float | None) -> None:
        key, is_new, rank_bytes = key_of(member), old_score is None, SCORE_BYTES + len(member)
        patches.write(self.names, key, new, is_new, is_new * (len(key) + SCORE_BYTES))
        if old_score is not None:
            patches.write(self.ranks, packed_score(old_score) + member, None, -1, -rank_bytes)
        patches.write(self.ranks, new + member, b"", 1, rank_bytes)

    def remove(self, names: Iterable[bytes]) -> dict[bytes, bytes]:
        """Remove members from both trees; return those that were there, with their stored scores."""
        found = super().remove(names)
        self.ranks.write([(key, None) for key in sorted(score + member for member, score in found.items())])
        return found

    def extend(self, pairs: Iterable[_Pair]) -> None:
        """Add new members, which are given in the order of their ranks."""
        packed = [(packed_score(score), member) for score, member in pairs]
        self.names.write(sorted(((key_of(member), score) for score, member in packed), key=itemgetter(0)))
        self.ranks.write([(score + member, b"") for score, member in packed])

    def cut(self, first: int, stop: int) -> list[_Pair]:
        """Remove the members at positions [first, stop); return them with their scores, in order."""
        taken = list(self.order.islice(first, stop))
        self.ranks.cut(first, stop)
        self.names.write([(key, None) for key in sorted(key_of(member) for _, member in taken)])
        return taken
