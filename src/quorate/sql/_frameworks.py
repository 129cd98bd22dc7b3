"""What the backends of Django and SQLAlchemy both need to know about SQLite."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import apsw

from quorate.sql import dbapi
from quorate.sql.dbapi.statements import words_of

_WORDS: Final = re.compile(r"(?:[\s\ufeff]+|--[^\n]*|/\*.*?(?:\*/|\Z))*+(\w*+)\s*+(?:\w++\.)?(\w*)", re.DOTALL)
# SQLite refuses or ignores these inside a transaction.
_OUTSIDE: Final = frozenset(["BEGIN", "COMMIT", "END", "ROLLBACK", "VACUUM", "ATTACH", "DETACH", "PRAGMA"])
_PRAGMAS_INSIDE: Final = frozenset(["USER_VERSION", "APPLICATION_ID", "DEFER_FOREIGN_KEYS"])


def needs_transaction(statement: str) -> bool:
    """Return whether a connection without autocommit must begin a transaction before a statement."""
    words = _WORDS.match(statement)
    verb, second = (words[1].upper(), words[2].upper()) if words else ("", "")
    return verb not in _OUTSIDE or (verb == "PRAGMA" and second in _PRAGMAS_INSIDE)


def copy_last_id(connection: dbapi.Connection, *, source: str, target: str) -> None:
    """Make a filled copy of a table continue its ids. Do nothing unless both have AUTOINCREMENT."""
    if connection.execute("SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_sequence'").fetchall():
        connection.execute(
            "UPDATE sqlite_sequence"
            " SET seq = (SELECT max(seq) FROM sqlite_sequence WHERE name COLLATE NOCASE IN (:source, :target))"
            " WHERE name COLLATE NOCASE = :target",
            {"source": source, "target": target},
        )


def table_dropped_by(statement: str) -> str | None:
    """Return the name after DROP TABLE, in lower case; None for any other statement."""
    words = words_of(statement)
    return [None, *words][-1] if next(words, "") == "drop" and next(words, "") == "table" else None


def references(connection: dbapi.Connection) -> list[tuple[str, str]]:
    """Return the child and the parent of each foreign key. The parent may not exist."""
    return connection.execute(
        'SELECT DISTINCT child.name, key."table" FROM sqlite_schema AS child,'
        " pragma_foreign_key_list(child.name) AS key WHERE child.type = 'table'"
    ).fetchall()


@contextmanager
def without_foreign_keys(connection: dbapi.Connection) -> Iterator[bool]:
    """Turn foreign keys off for a change of the schema, and give whether they were on.

    A pragma could not turn them on again in a transaction that has failed.
    """
    were_on = connection.getconfig(apsw.SQLITE_DBCONFIG_ENABLE_FKEY)
    connection.setconfig(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, False)  # noqa: FBT003
    try:
        yield were_on
    finally:
        connection.setconfig(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, were_on)
