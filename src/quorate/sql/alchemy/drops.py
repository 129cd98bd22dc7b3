"""Drops tables without touching the rows that refer to them.

With foreign keys on, SQLite deletes the rows of a table before it drops it, and that runs ON DELETE CASCADE. Alembic
changes a table by dropping it and renaming a copy, so a migration would empty other tables. Here foreign keys are off
during DROP TABLE, and the commit is refused if rows still refer to a table that is gone.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final
from weakref import WeakKeyDictionary

import apsw

from quorate.sql import dbapi
from quorate.sql._frameworks import copy_last_id, references, without_foreign_keys

_ORPHAN: Final = "SELECT 1 FROM pragma_foreign_key_check(?) WHERE parent = ? COLLATE NOCASE LIMIT 1"
_TABLES: Final = "SELECT name FROM sqlite_schema WHERE type = 'table'"
_ALEMBIC_NAME_LENGTH_MAX: Final = 50

dropped: Final[WeakKeyDictionary[dbapi.Connection, list[str]]] = WeakKeyDictionary()
"""The tables that the open transaction of each connection has dropped."""


def drop_table(connection: dbapi.Connection, table: str, execute: Callable[[], object]) -> None:
    """Run DROP TABLE through `execute`. The name is in lower case."""
    if not connection.in_transaction:
        connection.execute("BEGIN")
        with _rolling_back_on_error(connection):
            drop_table(connection, table, execute)
        check_drops(connection)
        connection.execute("COMMIT")
        return
    names = {name.lower(): name for (name,) in connection.execute(_TABLES)}
    if copy := names.get(f"_alembic_tmp_{table}"[:_ALEMBIC_NAME_LENGTH_MAX]):
        copy_last_id(connection, source=names.get(table, table), target=copy)
    with without_foreign_keys(connection) as were_on:
        execute()
    if were_on:
        dropped.setdefault(connection, []).append(table)


def check_drops(connection: dbapi.Connection) -> None:
    """Roll back and raise IntegrityError if a row has lost its parent with a dropped table."""
    tables = dropped.pop(connection, [])
    with _rolling_back_on_error(connection):
        for child, parent in references(connection):
            if parent.lower() in tables and connection.execute(_ORPHAN, [child, parent]).fetchall():
                text = f"cannot drop the table {parent}, because rows of {child} refer to it; nothing was committed"
                raise dbapi.with_code(dbapi.IntegrityError(text), apsw.SQLITE_CONSTRAINT_FOREIGNKEY)


@contextmanager
def _rolling_back_on_error(connection: dbapi.Connection) -> Iterator[None]:
    try:
        yield
    except BaseException:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        raise
