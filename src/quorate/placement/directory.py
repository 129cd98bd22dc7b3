"""Directory: a table of owners for single keys, on top of a placement for all other keys.

Source: the lookup tables of GFS, HDFS and many sharded SQL databases.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Self

from quorate.kernel import BadContent, Envelope, Key, errors
from quorate.placement.nodes import NodeLike, NodeName, TooFewNodes, UnknownNode
from quorate.placement.placement import Placement
from quorate.placement.plans import Cell, MovementPlan
from quorate.placement.ring import Ring


class Directory(Placement):
    """Explicit owners for some keys, a ring for the rest. A value: `place` and `forget` return new directories.

    Example:
        >>> directory = Directory(Ring(["a", "b", "c"])).place("whale", ["c", "a"])
        >>> directory.owners("whale", 2)
        ('c', 'a')
    """

    kind = "directory"
    _envelope = Envelope(kind, 1, tuple[bytes, list[tuple[bytes, tuple[NodeName, ...]]]])

    def __init__(self, default: Ring, entries: dict[bytes, tuple[NodeName, ...]] | None = None) -> None:
        super().__init__(default.nodes)
        self.default = default
        self._entries = dict(sorted((entries or {}).items()))

    def owners(self, key: Key, n: int = 1) -> tuple[NodeName, ...]:
        """Return the key's owners in the table, completed from the ring; see `Placement.owners`."""
        self._check_count(n)
        placed = self._entries.get(_entry_key(key), ())
        if len(placed) >= n:
            return placed[:n]
        others = self.default.owners(key, min(n + len(placed), len(self.nodes)))
        return (*placed, *(name for name in others if name not in placed))[:n]

    def place(self, key: Key, owners: Sequence[NodeName]) -> "Directory":
        """Return the directory with an explicit list of owners for a key, the first owner first."""
        named = tuple(owners)
        unknown = [name for name in named if name not in self.names]
        if unknown:
            raise UnknownNode(f"nodes {unknown} do not exist")
        if not named or len(dict.fromkeys(named)) != len(named):
            raise errors.UsageError("a key needs at least one owner, and no duplicates")
        return Directory(self.default, {**self._entries, _entry_key(key): named})

    def forget(self, key: Key) -> "Directory":
        """Return the directory without a key's entry, so that the ring determines its owners again."""
        kept = {entry: owners for entry, owners in self._entries.items() if entry != _entry_key(key)}
        return Directory(self.default, kept)

    def __len__(self) -> int:
        """Return the number of keys in the table."""
        return len(self._entries)

    def with_nodes(
        self, added: Iterable[NodeLike] = (), removed: Iterable[NodeName] = (), *, n: int = 1
    ) -> tuple["Directory", MovementPlan]:
        """Return the directory after a change of nodes, and the moves.

        In the table, only removed nodes are replaced, each by the node with the fewest entries. The plan covers the
        table, with equal shares for all entries; `default_plan` covers the ring.
        """
        leaving = tuple(removed)
        default, plan = self.default.with_nodes(added, leaving, n=n)
        if n > len(default.nodes):
            raise TooFewNodes(f"{n} owners need as many nodes, but there are {len(default.nodes)}")
        load = dict.fromkeys(default.names, 0)
        for owners in self._entries.values():
            for name in owners:
                if name in load:
                    load[name] += 1
        entries = {}
        for key, owners in self._entries.items():
            kept = [name for name in owners if name in load]
            while len(kept) < min(len(owners), len(load)):
                # The first of the least loaded nodes, in node order.
                best = min((name for name in default.names if name not in kept), key=load.__getitem__)
                load[best] += 1
                kept.append(best)
            entries[key] = tuple(kept)
        after = Directory(default, entries)
        cells = [Cell(key, key + b"\0", 1 / len(entries), self.owners(key, n), after.owners(key, n)) for key in entries]
        after.default_plan = plan
        return after, MovementPlan(cells, added=plan.added, removed=leaving, owner_count=n, is_exact=True)

    # Moves within the ring in the change that created this directory; None if it was not created by a change.
    default_plan: MovementPlan | None = None

    def _parts(self) -> Any:
        return self.default.to_bytes(), list(self._entries.items())

    @classmethod
    def _built(cls, parts: Any) -> Self:
        ring, rows = parts
        directory = cls(Ring.from_bytes(ring), dict(rows))
        names = dict.fromkeys(directory.names)
        if any(not owners or any(name not in names for name in owners) for _, owners in rows):
            raise BadContent("the owners in a directory must be nodes of its ring")
        return directory


def _entry_key(key: Any) -> bytes:
    """Return the bytes that identify a key, so that equal keys share one entry."""
    if isinstance(key, bytes):
        return key
    if isinstance(key, str):
        return key.encode("utf-8", "surrogatepass")
    if isinstance(key, int) and not isinstance(key, bool) and -(1 << 63) <= key < 1 << 64:
        return (key % (1 << 64)).to_bytes(8, "little")
    raise errors.UsageError(f"a key must be bytes, str or a 64-bit integer, got {key!r:.80}")
