"""What the backends of Django and SQLAlchemy both need to know about SQLite."""

import re
from typing import Final

_WORDS: Final = re.compile(r"(?:[\s\ufeff]+|--[^\n]*|/\*.*?(?:\*/|\Z))*+(\w*+)\s*+(?:\w++\.)?(\w*)", re.DOTALL)
# SQLite refuses or ignores these inside a transaction.
_OUTSIDE: Final = frozenset(["BEGIN", "COMMIT", "END", "ROLLBACK", "VACUUM", "ATTACH", "DETACH", "PRAGMA"])
_PRAGMAS_INSIDE: Final = frozenset(["USER_VERSION", "APPLICATION_ID", "DEFER_FOREIGN_KEYS"])


def needs_transaction(statement: str) -> bool:
    """Return whether a connection without autocommit must begin a transaction before a statement."""
    words = _WORDS.match(statement)
    verb, second = (words[1].upper(), words[2].upper()) if words else ("", "")
    return verb not in _OUTSIDE or (verb == "PRAGMA" and second in _PRAGMAS_INSIDE)
