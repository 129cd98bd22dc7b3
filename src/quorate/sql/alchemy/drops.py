"""Drops tables without touching the rows that refer to them.

With foreign keys on, SQLite deletes the rows of a table before it drops it, and that runs ON DELETE CASCADE. Alembic
changes a table by dropping it and renaming a copy, so a migration would empty other tables. Here foreign keys are off
during DROP TABLE, and the commit is refused if rows still refer to a table that is gone.
"""

from collections.abc import Callable
from itertools import islice
from typing import Final
from weakref import WeakKeyDictionary

import apsw

from quorate.sql import dbapi
from quorate.sql.databases import copy_last_id
from quorate.sql.dbapi.statements import words_of

_REFERRERS: Final = """SELECT DISTINCT child.name
    FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS key
    WHERE child.type = 'table' AND key."table" = ? COLLATE NOCASE"""
_ORPHAN: Final = "SELECT 1 FROM pragma_foreign_key_check(?) WHERE parent = ? COLLATE NOCASE LIMIT 1"
_TABLES: Final = "SELECT name FROM sqlite_schema WHERE type = 'table'"
_ALEMBIC_NAME_LENGTH_MAX: Final = 50

dropped: Final[WeakKeyDictionary[dbapi.Connection, list[str]]] = WeakKeyDictionary()
"""The tables that the open transaction of each connection has dropped."""


def is_drop(statement: str) -> bool:
    """Return whether a statement drops a table."""
    return list(islice(words_of(statement), 2)) == ["drop", "table"]


def drop_table(connection: dbapi.Connection, statement: str, execute: Callable[[], object]) -> None:
    """Run DROP TABLE through `execute`."""
    if not connection.in_transaction:
        connection.execute("BEGIN")
        try:
            drop_table(connection, statement, execute)
            check_drops(connection)
        except BaseException:
            _roll_back(connection)
            raise
        connection.execute("COMMIT")
        return
    *_, word = words_of(statement)
    tables = {name.lower(): name for (name,) in connection.execute(_TABLES)}
    table = tables.get(word, word)
    if copy := tables.get(f"_alembic_tmp_{word}"[:_ALEMBIC_NAME_LENGTH_MAX]):
        copy_last_id(connection, source=table, target=copy)
    has_keys = connection.getconfig(apsw.SQLITE_DBCONFIG_ENABLE_FKEY)
    connection.setconfig(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, False)  # noqa: FBT003
    try:
        execute()
    finally:
        connection.setconfig(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, has_keys)
    if has_keys:
        dropped.setdefault(connection, []).append(table)


def check_drops(connection: dbapi.Connection) -> None:
    """Roll back and raise IntegrityError if a row has lost its parent with a dropped table."""
    try:
        for table in dropped.pop(connection, ()):
            _check_referrers(connection, table)
    except BaseException:
        _roll_back(connection)
        raise


def _check_referrers(connection: dbapi.Connection, table: str) -> None:
    for (child,) in connection.execute(_REFERRERS, [table]).fetchall():
        if connection.execute(_ORPHAN, [child, table]).fetchall():
            text = f"cannot drop the table {table}, because rows of {child} refer to it; nothing was committed"
            raise dbapi.with_code(dbapi.IntegrityError(text), apsw.SQLITE_CONSTRAINT_FOREIGNKEY)


def _roll_back(connection: dbapi.Connection) -> None:
    if connection.in_transaction:
        connection.execute("ROLLBACK")
