"""The ids that a connection has got in advance, for identities with CACHE.

An INSERT normally guesses its ids, and runs again if another client was faster. With ids at hand it runs once. They are
not stored anywhere: the coordinator merely does not grant them again. That holds only within its `LockAnswer.era`, so a
statement that has used them checks the era once it has its locks, and otherwise runs again with new ids.
"""

from array import array
from typing import Final, NamedTuple

import apsw

from quorate.client import fork_count
from quorate.sql.concurrent.new_ids import IdSupply
from quorate.sqlbase.core import TableFacts, quoted

COUNT_MAX: Final = 1_000


def cache_count_of(table: TableFacts, definition: str) -> int:
    """Return how many ids to ask for at least, from the stored text of a table."""
    if table.alias is None or "cache" not in definition.lower():
        return 1
    from quorate.sql.typed.schema.stored import read_table
    from quorate.sql.typed.sequences import cache_size

    key = read_table(definition)[0].column(table.alias.name)
    return 1 if key is None else min(cache_size(key.identity_options), COUNT_MAX)


class _Spare(NamedTuple):
    ids: "array[int]"
    era: str
    fork_count: int


class CachedIds:
    """Those of one connection. While a statement runs, its supply has them instead."""

    def __init__(self) -> None:
        self._spare: dict[str, _Spare] = {}

    def lend(self, engine: apsw.Connection, table: TableFacts, supply: IdSupply) -> None:
        """Prepare a supply for a run. Drop the ids if the application has given one of them to a row itself."""
        spare = self._spare.pop(table.name, None)
        if spare is not None and spare.fork_count == fork_count():
            assert not supply.granted, "only the first run finds any"
            supply.granted = spare.ids
            supply.era = spare.era
            supply.is_cached = True
            supply.is_locked = False
        if supply.is_cached:
            query = f"SELECT 1 FROM main.{quoted(table.name)} WHERE {table.identity[0]} BETWEEN ? AND ? LIMIT 1"
            if engine.execute(query, (supply.granted[0], supply.granted[-1])).fetchall():
                supply.drop()

    def take_back(self, table: str, supply: IdSupply) -> None:
        """Keep what a statement has left."""
        if supply.era and (ids := supply.granted[supply.taken_count :]):
            self._spare[table] = _Spare(ids, supply.era, fork_count())

    def forget(self, table: str) -> None:
        """Make later ids higher than all that were granted so far."""
        self._spare.pop(table, None)
