"""Row logs: the rows that a transaction has changed or locked, in order, and their replay on another version.

A replay compares each old row as a whole, SQLite checks the unique keys, and `broken_reference` the foreign keys. So a
commit is safe even if its locks were lost. The log has the effects of triggers and cascades, so those must be off.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, TypeAlias

import apsw
import msgspec

from quorate.sqlbase.core.exclusions import Exclusion
from quorate.sqlbase.core.schema import ColumnFacts, ForeignKey, Schema, TableFacts
from quorate.sqlbase.core.tokens import quoted

Values: TypeAlias = tuple[Any, ...]
_STATEMENT_COUNT_MAX: Final = 256
_LAST_IDS: Final = "sqlite_sequence"
_CHECKED_COUNT_MAX: Final = 50_000


class RowChange(msgspec.Struct, array_like=True, gc=False):
    """An insert has no old values, and a delete no new ones. The rowids are 0 in a table that has none."""

    table: str
    old_rowid: int
    old: Values | None
    new_rowid: int
    new: Values | None
    # The row was only locked, and must still have its old values.
    is_lock: bool = False


ROW_LOGS: Final = msgspec.msgpack.Decoder(list[RowChange])


class RowDiffersError(Exception):
    """A row is not what the transaction has seen. The argument is the name of its table."""


def identity_of(table: TableFacts, rowid: int, values: Values) -> Values:
    """Return the values of `TableFacts.identity`."""
    return picked(table.primary_key, values) if table.primary_key else (rowid,)


def picked(columns: Iterable[ColumnFacts], values: Values) -> Values:
    """Return some values of a row."""
    return tuple([values[column.place] for column in columns])


def read_row(cursor: apsw.Cursor, table: TableFacts, identity: Values) -> Values | None:
    """Return all values of a row, or None."""
    rows = cursor.execute(_statement(table, "select"), identity).fetchall()
    return rows[0] if rows else None


def replay(engine: apsw.Connection, schema: Schema, changes: Iterable[RowChange]) -> None:
    """Make the changes. Raise RowDiffersError, or an error of SQLite."""
    cursor = engine.cursor()
    for change in changes:
        if change.table == _LAST_IDS and change.new is not None:
            _raise_last_id(cursor, change.new)
            continue
        table, old, new = schema.table(engine, change.table), change.old, change.new
        identity = () if old is None else identity_of(table, change.old_rowid, old)
        if old is not None and read_row(cursor, table, identity) != old:
            raise RowDiffersError(table.name)
        if new is None:
            if not change.is_lock:
                cursor.execute(_statement(table, "delete"), identity)
            continue
        places = [
            place
            for place, value in enumerate(new)
            if (old is None or value != old[place] or type(value) is not type(old[place]))
            and not table.columns[place].hidden
        ]
        values = [new[place] for place in places]
        if not (table.primary_key or table.alias) and (old is None or change.new_rowid != change.old_rowid):
            places.append(-1)
            values.append(change.new_rowid)
        if places:
            cursor.execute(_statement(table, "insert" if old is None else "update", *places), (*values, *identity))


def _raise_last_id(cursor: apsw.Cursor, row: Values) -> None:
    """Replay `nextval` of a table's ids. Inserts change the same row without a lock, so its old value is ignored."""
    update = f"UPDATE main.{_LAST_IDS} SET seq = max(CAST(seq AS INT), ?2) WHERE name = ?1 RETURNING 1"
    if not cursor.execute(update, row).fetchall():
        cursor.execute(f"INSERT INTO main.{_LAST_IDS} VALUES (?, ?)", row)


def _statement(table: TableFacts, verb: str, *places: int) -> str:
    """Return the text for one row. The place -1 is that of a rowid without a column."""
    if (text := table.statements.get((verb, places))) is not None:
        return text
    name = f"main.{quoted(table.name)}"
    where = _equal(table.primary_key, table.primary_key, "?") or f"{table.identity[0]} = ?"
    names = [table.identity[0] if place < 0 else quoted(table.columns[place].name) for place in places]
    # OR ABORT overrides what the definition of the table says about conflicts.
    text = {
        "select": f"SELECT * FROM {name} WHERE {where}",
        "delete": f"DELETE FROM {name} WHERE {where}",
        "insert": f"INSERT OR ABORT INTO {name} ({', '.join(names)}) VALUES ({', '.join('?' * len(names))})",
        "update": f"UPDATE OR ABORT {name} SET {', '.join(f'{one} = ?' for one in names)} WHERE {where}",
    }[verb]
    if len(table.statements) < _STATEMENT_COUNT_MAX:
        table.statements[verb, places] = text
    return text


def _equal(columns: Iterable[ColumnFacts], like: Iterable[ColumnFacts], mark: str = "?{}") -> str:
    """Return the condition that columns equal parameters, in the collations of other columns."""
    pairs = enumerate(zip(columns, like, strict=True), 1)
    return " AND ".join(f"{quoted(a.name)} = {mark.format(n)} COLLATE {quoted(b.collation)}" for n, (a, b) in pairs)


def added_references(table: TableFacts, change: RowChange) -> Iterator[tuple[ForeignKey, Values]]:
    """Yield the parents that a row needs after a change, and did not need before."""
    if change.new is not None:
        for key in table.references:
            values = picked(key.child_columns, change.new)
            if None not in values and (change.old is None or values != picked(key.child_columns, change.old)):
                yield key, values


def removed_parents(table: TableFacts, change: RowChange) -> Iterator[tuple[ForeignKey, Values]]:
    """Yield the values that children can no longer refer to after a change. For a lock, yield all that they can."""
    if change.old is not None:
        for key in table.referrers:
            values = picked(key.parent_columns, change.old)
            if None not in values and (change.new is None or values != picked(key.parent_columns, change.new)):
                yield key, values


def children_clause(key: ForeignKey, database: str = "main") -> str:
    """Return FROM and WHERE for the rows that refer to the parameters."""
    return f"FROM {database}.{quoted(key.child)} WHERE {_equal(key.child_columns, key.parent_columns)}"


def has_orphan(engine: apsw.Connection, table: TableFacts, key: ForeignKey, values: Values) -> bool:
    """Return whether a child refers to values that no parent has. The table is either side of the key."""
    if (query := table.statements.get(key)) is None:
        parent = f"FROM main.{quoted(key.parent)} WHERE {_equal(key.parent_columns, key.parent_columns)}"
        query = f"SELECT iif(EXISTS (SELECT 1 {parent}), 0, EXISTS (SELECT 1 {children_clause(key)}))"
        table.statements[key] = query
    return bool(engine.execute(query, values).get)


def conflicts_of(
    engine: apsw.Connection, schema: Schema, changes: Iterable[RowChange]
) -> Iterator[tuple[Exclusion, int]]:
    """Yield the exclusions that these changes, which were made, have left violated, each with a rowid."""
    for change in changes:
        for exclusion in schema.table(engine, change.table).exclusions:
            if change.new is not None and exclusion.is_broken_by(engine, change.new_rowid):
                yield exclusion, change.new_rowid


def broken_reference(
    engine: apsw.Connection, schema: Schema, changes: Iterable[RowChange], is_due: Callable[[ForeignKey], bool] = bool
) -> ForeignKey | None:
    """Return a foreign key for which these changes, which were made, have left a child without its parent."""
    checked: set[tuple[ForeignKey, Values]] = set()
    for change in changes:
        table = schema.table(engine, change.table)
        if change.is_lock or not (table.references or table.referrers):
            continue
        if change.old and change.new and table.linked(change.old) == table.linked(change.new):
            continue
        for key, values in (*added_references(table, change), *removed_parents(table, change)):
            if is_due(key) and (key, values) not in checked:
                if len(checked) >= _CHECKED_COUNT_MAX:
                    checked.clear()
                checked.add((key, values))
                if has_orphan(engine, table, key, values):
                    return key
    return None
