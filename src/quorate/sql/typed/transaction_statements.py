"""Tells which statements of SQLite belong to a transaction."""

from typing import Final

from quorate.sql.dbapi.statements import words_of
from quorate.sqlbase.core import SQLITE, LexicalRules

# SQLite refuses or ignores these inside a transaction.
_OUTSIDE: Final = frozenset(["BEGIN", "COMMIT", "END", "ROLLBACK", "VACUUM", "ATTACH", "DETACH", "PRAGMA"])
_PRAGMAS_INSIDE: Final = frozenset(["USER_VERSION", "APPLICATION_ID", "DEFER_FOREIGN_KEYS"])


def needs_transaction(statement: str, rules: LexicalRules = SQLITE) -> bool:
    """Return whether a connection without autocommit must begin a transaction before a statement."""
    words = words_of(statement, rules)
    verb = next(words, "").upper()
    if verb == "PRAGMA":
        return ["", *words][-1].upper() in _PRAGMAS_INSIDE
    return verb not in _OUTSIDE
