"""What the backends of Django and SQLAlchemy both need to know about SQLite."""

import re
from typing import Final

from quorate.sql import dbapi

_WORDS: Final = re.compile(r"(?:\s+|--[^\n]*|/\*.*?(?:\*/|\Z))*+(\w*+)\s*+(?:\w++\.)?(\w*)", re.DOTALL)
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
