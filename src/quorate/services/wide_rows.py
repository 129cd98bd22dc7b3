"""Wide rows with column families and versions, in a keyspace in ranges.

Each version of a cell is one key: table, family, row, column, and its time inverted, so that the newest comes first.
A row can therefore span ranges, a scan of one family reads no other, and writers of different columns do not conflict.

Source: Chang et al. 2006, Bigtable. Each family is a locality group of its own.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final, NamedTuple

from quorate.client import Database, Moment, RangeTransaction, Value
from quorate.kernel.errors import UsageError
from quorate.services.values import check_integer, check_name

VERSION_COUNT_MAX: Final = 1_000
_TIME_MAX: Final = (1 << 62) - 1
_DELETED_COUNT: Final = 5_000


class Cell(NamedTuple):
    """One version of a column of a row."""

    row: str
    # "family:name".
    column: str
    # Microseconds since 1970, unless the writer has chosen another meaning.
    time: int
    value: Any


def _part(text: str, what: str) -> bytes:
    try:
        if b"\0" not in (data := text.encode()):
            return data
    except AttributeError, UnicodeError:
        pass
    raise UsageError(f"{what} must be valid text without the character NUL, got {text!r}")


class WideRows:
    """A sorted table whose rows have any number of columns, named "family:name".

    Args:
        db: The cluster.
        name: The name of the table.
        keyspace: A keyspace in ranges.
        families: For each family, how many versions of a column a write keeps.
    """

    def __init__(self, db: Database, name: str, *, keyspace: str, families: Mapping[str, int]) -> None:
        if not isinstance(families, Mapping) or not families:
            raise UsageError(f'families must be like {{"contents": 3}}, with numbers of versions, got {families!r}')
        for family, count in families.items():
            if ":" in check_name(family, "the name of a family"):
                raise UsageError(f"the name of a family must not contain ':', got {family!r}")
            check_integer(count, f"the number of versions of {family!r}", 1, VERSION_COUNT_MAX)
        self.keyspace = db.ranges(keyspace)
        self._families = dict(families)
        # FLUSHDB spares keys that begin like this.
        self._prefix = b"quorate:rows:%b\0" % check_name(name, "the name of a table").encode()

    def _family_prefix(self, family: str) -> bytes:
        if family not in self._families:
            raise UsageError(f"the family must be one of {', '.join(self._families)}, got {family!r}")
        return self._prefix + family.encode() + b"\0"

    def _prefixes(self, row: str, columns: str | None) -> list[bytes]:
        """Return the prefixes of the keys of a row, of one "family", or of one "family:name"."""
        if columns is None:
            return [prefix for family in sorted(self._families) for prefix in self._prefixes(row, family)]
        family, colon, name = _part(columns, "a column").partition(b":")
        return [self._family_prefix(family.decode()) + _part(row, "a row") + b"\0" + (name + b"\0") * len(colon)]

    async def put(self, row: str, values: Mapping[str, Value | None], *, time: int | None = None) -> None:
        """Add a version to some columns of a row, all or none. The value None deletes all versions of a column.

        Args:
            row: The key of the row.
            values: By "family:name".
            time: That of the versions; it replaces one with the same time. By default now, or after the newest one.
        """
        if not isinstance(values, Mapping) or not all(":" in str(column) for column in values):
            raise UsageError('values must be a mapping whose keys are columns such as "family:name"')
        if time is not None:
            check_integer(time, "time", 0, _TIME_MAX >> 1)
        prefixes = {column: self._prefixes(row, column)[0] for column in values}

        async def write(tx: RangeTransaction) -> None:
            found = await asyncio.gather(*(_keys_in(tx, prefix) for prefix in prefixes.values()))
            for (column, value), keys in zip(values.items(), found, strict=True):
                unwanted = keys
                if value is not None:
                    own = max([tx.read_time, *(_time_of(key) + 1 for key in keys)]) if time is None else time
                    data = self.keyspace._channel.origins.encode(prefixes[column], value)
                    tx.put(new := prefixes[column] + (_TIME_MAX - own).to_bytes(8), data)
                    unwanted = sorted({*keys, new})[self._families[column.partition(":")[0]] :]
                else:
                    self.keyspace._channel.origins.forget(prefixes[column])
                for key in unwanted:
                    tx.delete(key)

        await self.keyspace.run(write, isolation="serializable")

    async def get(
        self, row: str, columns: str | None = None, kind: Any = None, *, as_of: Moment | None = None
    ) -> dict[str, Any]:
        """Return the newest values of a row by column; see `cells`."""
        return {cell.column: cell.value async for cell in self.cells(row, columns, kind, as_of=as_of)}

    async def cells(
        self, row: str, columns: str | None = None, kind: Any = None, *, versions: int = 1, as_of: Moment | None = None
    ) -> AsyncIterator[Cell]:
        """Yield the cells of a row from one snapshot, by column and then newest first.

        Args:
            row: The key of the row.
            columns: Only this "family" or "family:name".
            kind: The type of the values; see `Database.get`.
            versions: At most this many of each column.
            as_of: Read the table as it was at this time, within the `history_s` of the keyspace.
        """
        prefixes, at = self._prefixes(row, columns), await self.keyspace.now() if as_of is None else as_of
        for prefix in prefixes:
            async for cell in self._to_cells(self.keyspace.scan(prefix, as_of=at), kind, versions):
                yield cell

    def scan(
        self,
        family: str,
        prefix: str = "",
        kind: Any = None,
        *,
        start: str = "",
        end: str | None = None,
        versions: int = 1,
        as_of: Moment | None = None,
    ) -> AsyncIterator[Cell]:
        """Yield the cells of one family in the rows with a prefix, and with start <= row < end; see `cells`."""
        base = self._family_prefix(family)
        first, last = base + _part(start, "start"), None if end is None else base + _part(end, "end")
        pairs = self.keyspace.scan(base + _part(prefix, "the prefix"), start=first, end=last, as_of=as_of)
        return self._to_cells(pairs, kind, versions)

    async def _to_cells(self, pairs: AsyncIterator[tuple[bytes, Any]], kind: Any, versions: int) -> AsyncIterator[Cell]:
        check_integer(versions, "versions", 1)
        read, last, count = self.keyspace._channel.origins.reader(kind), b"", 0
        async for key, value in pairs:
            last, count = key[:-9], count + 1 if key[:-9] == last else 1
            if count <= versions:
                family, row, name = last.removeprefix(self._prefix).decode().split("\0")
                yield Cell(row, f"{family}:{name}", _time_of(key), read(key[:-8] if count == 1 else key, value))

    async def delete(self, row: str, columns: str | None = None) -> None:
        """Delete a row, or only a "family" or "family:name" of it. Above 5,000 cells this takes several commits."""
        prefixes = self._prefixes(row, columns)

        async def delete_some(tx: RangeTransaction) -> bool:
            left_count = _DELETED_COUNT
            for prefix in prefixes:
                for key in await _keys_in(tx, prefix, left_count):
                    tx.delete(key)
                    self.keyspace._channel.origins.forget(key[:-8])
                    left_count -= 1
                if not left_count:
                    return False
            return True

        while not await self.keyspace.run(delete_some, isolation="serializable"):
            pass


async def _keys_in(tx: RangeTransaction, prefix: bytes, limit: int | None = None) -> list[bytes]:
    return [key async for key, _ in tx.scan(prefix, limit=limit)]


def _time_of(key: bytes) -> int:
    return _TIME_MAX - int.from_bytes(key[-8:])
