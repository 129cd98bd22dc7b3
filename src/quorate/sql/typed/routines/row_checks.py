"""The checks that SQLite would not evaluate as PostgreSQL does. A write tests its rows for these itself.

The stored text of a check has the time zone of its definition, but PostgreSQL takes that of the session. And SQLite
skips a check whose columns an update does not set, although an old row may violate one that is NOT VALID. For texts
that rely on a dropped NOT NULL, see `null_assumptions.py`.
"""

import sqlite3
from functools import lru_cache
from typing import NamedTuple

import apsw

from quorate.sql.typed.effects import effects_of, updated_columns
from quorate.sql.typed.local_times import ZONE, in_zone, with_literals_in
from quorate.sql.typed.own_functions import foreign_calls, with_own_functions
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.columns import relation_of
from quorate.sql.typed.schema.errors import violation
from quorate.sql.typed.schema.index_texts import condition_sql
from quorate.sql.typed.schema.null_assumptions import outdated_keys, outdated_texts
from quorate.sql.typed.stored_views import zone_of_literals
from quorate.sqlbase.core import Values, folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.schema_model import ConstraintDefinition, TableDefinition


class RowCheck(NamedTuple):
    """One check of a table."""

    table: str
    name: str
    # It takes a row, and gives whether that fails in this session, and whether it fails the stored text.
    query: str
    depends_on_zone: bool
    # Whether it stands for a generated column or an index, whose stored text "fails" if it gives a wrong value.
    is_outdated_text: bool = False

    def require(self, engine: apsw.Connection, row: Values) -> None:
        """Raise an error unless a row may be written."""
        fails_here, fails_as_stored = engine.execute(self.query, row).get
        if fails_here:
            text = f'new row for relation "{self.table}" violates check constraint "{self.name}"'
            raise violation("23514", text, self.table, constraint=self.name)
        if fails_as_stored and self.is_outdated_text:
            what = f'a NULL in this row, which "{self.name}" of "{self.table}" was not compiled for,'
            raise unsupported(what, "repeat ALTER COLUMN … DROP NOT NULL for its columns")
        if fails_as_stored:
            what = f'a row that violates the check "{self.name}" only in the time zone of its definition'
            raise unsupported(what, "write AT TIME ZONE in the check")


def unseen_checks(change: nodes.Change, catalog: Catalog) -> list[RowCheck]:
    """Return those for a write and its actions. If it uses what only SQLite has, SQLite's rules apply."""
    if change.resolution or change.target.schema not in ("", "main", "temp"):
        return []
    checks = [one for name, updated in updated_columns(change, catalog) for one in checks_of(name, updated, catalog)]
    if checks and effects_of(change, catalog).triggers:
        return []
    return list(dict.fromkeys(checks))


def checks_of(name: str, updated: frozenset[str], catalog: Catalog) -> list[RowCheck]:
    """Return those for an update of some columns of a table; without any, for an insert."""
    table = catalog.describe(name)
    if table is None or table.stored or any(one.stored.is_virtual for one in table.columns):
        return []
    checks = []
    for one in table.constraints:
        if one.check and one.is_typed:
            local = _local_text(ZONE.get(), table, one)
            is_skipped = bool(updated) and updated.isdisjoint(map(folded, one.columns))
            if local != one.stored or (is_skipped and not one.is_valid):
                query = f"SELECT NOT ({local}), NOT ({one.stored}) FROM ({given_row(table)})"
                checks.append(RowCheck(table.name, one.name, query, depends_on_zone=local != one.stored))
    outdated = [text for text in outdated_texts(table) if text.kind != "check"]
    for index in table.all_indexes:
        if index.is_unique or index.constraint:  # queries do not use an index with another text
            definition = catalog.by_name[folded(index.name)].sql
            outdated += [text for text in outdated_keys(table, index, definition) if text.stored in definition]
    for text in outdated:
        query = f"SELECT 0, ({text.stored}) IS NOT ({text.current}) FROM ({given_row(table)})"
        checks.append(RowCheck(table.name, text.name, query, depends_on_zone=False, is_outdated_text=True))
    return checks


@lru_cache(1024)
def _local_text(zone: str, table: TableDefinition, check: ConstraintDefinition) -> str:
    """Return a check for the zone of the session. If no zone matters, that is its stored text, unless outdated."""

    def compiled() -> str:
        with with_literals_in(zone_of_literals(check.stored)), with_own_functions(foreign_calls(check.stored)):
            return condition_sql(check.check, relation_of(table))

    try:
        local = compiled()
    except sqlite3.Error:  # an earlier release has accepted it
        return check.stored
    if any((text.kind, text.name) == ("check", check.name) for text in outdated_texts(table)):
        return local
    with in_zone("" if zone else "Etc/GMT+1"):
        return check.stored if compiled() == local else local


def given_row(table: TableDefinition) -> str:
    """Return a query that takes a row, and computes its generated columns."""
    given = []
    complete = []
    for column in table.columns:
        name = quoted(column.name)
        mark = "CAST(? AS REAL)" if column.type.name in ("float4", "float8") else "?"
        given.append(f"{mark} COLLATE {quoted(column.stored.collation)} AS {name}")
        complete.append(f"{column.stored.generated or name} AS {name}")
    return f"SELECT {', '.join(complete)} FROM (SELECT {', '.join(given)})"
