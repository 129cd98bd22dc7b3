"""KeyspaceMap: which keyspace holds a key, and which keyspaces hold the keys of a span."""

from collections.abc import Mapping
from typing import NamedTuple

from quorate.node.server.config import Keyspace
from quorate.node.server.part import KeyspacePart
from quorate.node.store import commands as store_commands
from quorate.node.store import prefix_end


class Chosen(NamedTuple):
    """One declared keyspace."""

    name: str
    # Executes its commands; None if the keyspace shares the Raft groups.
    part: KeyspacePart | None
    database: int
    prefix: bytes

    @property
    def is_in_ranges(self) -> bool:
        """Whether the keyspace is partitioned into ranges."""
        return self.part is not None and self.part.keyspace.kind == "ranges"

    @property
    def kind(self) -> store_commands.Where:
        """What a command must declare to work in it."""
        where = store_commands.Where
        return where.DEFAULT if self.part is None else where.RANGES if self.is_in_ranges else where.LEADERLESS


class Segment(NamedTuple):
    """The keys from `start` up to `end` (empty: no bound), which are all in one keyspace."""

    # None for the default keyspace.
    owner: Chosen | None
    start: bytes
    end: bytes

    def without_prefix(self) -> tuple[bytes, bytes]:
        """Return the bounds as the keyspace itself names them."""
        prefix = self.owner.prefix if self.owner else b""
        return self.start[len(prefix) :], self.end[len(prefix) :] if self.end.startswith(prefix) else b""


class KeyspaceMap:
    """The declared keyspaces, by name and by their keys. `parts` has those that a part holds alone."""

    def __init__(self, keyspaces: Mapping[str, Keyspace], parts: Mapping[str, KeyspacePart]) -> None:
        self.by_name = {
            name: Chosen(name, parts.get(name), keyspace.database or 0, keyspace.prefix.encode())
            for name, keyspace in sorted(keyspaces.items())
        }
        self._by_database: dict[int, tuple[Chosen, ...]] = {}
        for chosen in sorted(self.by_name.values(), key=lambda one: one.prefix):
            if chosen.part is not None and keyspaces[chosen.name].is_selectable:
                self._by_database[chosen.database] = (*self._by_database.get(chosen.database, ()), chosen)

    def claims_in(self, database: int) -> tuple[Chosen, ...]:
        """Return the keyspaces that hold keys of a database apart: one without a prefix, or several in key order.

        All routing by keys follows from this result: commands, listings, watches and the limits of scripts.
        """
        return self._by_database.get(database, ())

    def claims(self) -> list[Chosen]:
        """Return the keyspaces that hold keys of any database apart, in the order of their names."""
        return sorted(
            (one for database in self._by_database for one in self.claims_in(database)), key=lambda one: one.name
        )

    def owner_of(self, database: int, key: bytes) -> Chosen | None:
        """Return the keyspace of a key; None for the default keyspace."""
        return next((one for one in self.claims_in(database) if key.startswith(one.prefix)), None)

    def segments(self, database: int, start: bytes, end: bytes) -> list[Segment]:
        """Cut a span, whose end may be empty, at the borders of keyspaces."""
        borders = [bound for one in self.claims_in(database) for bound in (one.prefix, prefix_end(one.prefix) or b"")]
        starts = [start, *sorted({bound for bound in borders if start < bound and (not end or bound < end)})]
        pairs = zip(starts, [*starts[1:], end], strict=True)
        return [Segment(self.owner_of(database, low), low, high) for low, high in pairs if not high or low < high]
