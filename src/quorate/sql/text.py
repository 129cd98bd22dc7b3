"""Splits SQL into statements and words. SQLite does the parsing."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from quorate.base.common.sql_errors import ProgrammingError, unsupported
from quorate.sqlbase.core import SQLITE, LexicalRules, lex, split_script

# Virtual tables would ignore these, or give them another meaning.
_REFUSED: Final = re.compile(r"\b(RETURNING|(?:INSERT|UPDATE) OR (?:FAIL|ROLLBACK)|UPDATE OR REPLACE|ON CONFLICT)\b")
_REFUSED_IN_SCHEMA: Final = re.compile(
    r"\b(^\w+ (?:TEMP|TEMPORARY|VIEW|TRIGGER|VIRTUAL TABLE)|DEFAULT|REFERENCES|COLLATE|AUTOINCREMENT)\b"
)


def is_unfinished(statement: str, rules: LexicalRules) -> bool:
    """Return whether a statement ends within quotes, /* */, or anything else that a semicolon does not end."""
    *_, rest = split_script([f"{statement}\n;"], rules)
    return bool(rest)


def words_of(statement: str) -> list[str]:
    """Return the tokens of one statement in upper case. Raise NotSupportedError for clauses that cannot work."""
    if "\0" in statement:
        raise ProgrammingError("the statement has a zero byte, as text in UTF-16 does; use UTF-8, and char(0) in data")
    words = [token.text.upper() for token in lex(statement, SQLITE)]
    while words[-1:] == [";"]:
        words.pop()
    bare = " ".join(word if word[0].isalpha() else "?" for word in words)
    if found := _REFUSED.search(bare) or (bare.startswith("CREATE") and _REFUSED_IN_SCHEMA.search(bare)):
        raise unsupported(found[1])
    if ";" in words:
        raise ProgrammingError("give one statement at a time; see split_statements")
    return words


def split_statements(lines: Iterable[str]) -> Iterator[str]:
    """Yield each statement of a script as soon as it is complete. The lines include their line ends."""
    yield from filter(str.strip, split_script(lines, SQLITE))
