"""Collections for rows without their parents. A transaction may have millions, so they overflow to disk."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from quorate.sql.concurrent.spooled_rows import SpooledBytes, TaggedRows
from quorate.sqlbase.core import ForeignKey, Schema, Values, messages


class Orphan(NamedTuple):
    """A row that lacked its parent after some statement, with the schema of that time."""

    schema: Schema
    key: ForeignKey
    identity: Values


class OrphanList:
    """Orphans in the order in which they were found."""

    # Every transaction has a list, and nearly all stay empty.
    _rows: TaggedRows[tuple[Schema, ForeignKey]] | None = None

    def __init__(self, rows: Iterable[Orphan] = ()) -> None:
        for row in rows:
            self.append(row)

    def __len__(self) -> int:
        return 0 if self._rows is None else len(self._rows)

    def __iter__(self) -> Iterator[Orphan]:
        if self._rows is not None:
            for (schema, key), identity, _ in map(self._rows.at, range(len(self._rows))):
                assert identity is not None, "`append` has stored it"
                yield Orphan(schema, key, identity)

    def append(self, row: Orphan) -> None:
        """Add one."""
        if self._rows is None:
            self._rows = TaggedRows()
        self._rows.add((row.schema, row.key), row.identity)

    def cut(self, length: int) -> None:
        """Keep only the first ones."""
        if self._rows is not None:
            self._rows.cut(length)


class ChildSet:
    """Pairs of a foreign key and of values that identify one of its children."""

    def __init__(self) -> None:
        self._numbers: dict[ForeignKey, int] = {}
        self._pairs = SpooledBytes()

    def add(self, key: ForeignKey, values: Values) -> None:
        """Add a pair."""
        self._numbers.setdefault(key, len(self._numbers))
        self._pairs.put(self._encoded(key, values), b"")

    def has(self, key: ForeignKey, values: Values) -> bool:
        """Return whether a pair was added."""
        return key in self._numbers and self._pairs.find(self._encoded(key, values)) is not None

    def _encoded(self, key: ForeignKey, values: Values) -> bytes:
        return messages.encode((self._numbers[key], *map(_as_compared, values)))


def _as_compared(value: object) -> object:
    """SQLite's hook may show 1 where a query shows 1.0."""
    if isinstance(value, float) and value.is_integer() and abs(value) <= 2**63:
        return int(value)
    return value
