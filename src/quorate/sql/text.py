"""Splits SQL into statements and words. SQLite does the parsing."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

import apsw

from quorate.common.sql_errors import ProgrammingError, unsupported

# SQLite takes a byte order mark for white space; `cat` leaves one between two scripts.
_TOKEN: Final = re.compile(
    r"""\ufeff|--[^\n]*|/\*.*?(?:\*/|\Z)|((?:'[^']*')+|(?:"[^"]*")+|(?:`[^`]*`)+|\[[^]]*]?|[:@]?[\w$]+|\S)""", re.DOTALL
)
_OPENING: Final = re.compile(r"""['"`\[]|--|/\*""")
_CLOSING: Final = {"[": "]", "--": "\n", "/*": "*/"}
# Virtual tables would ignore these, or give them another meaning.
_REFUSED: Final = re.compile(r"\b(RETURNING|(?:INSERT|UPDATE) OR (?:FAIL|ROLLBACK)|UPDATE OR REPLACE|ON CONFLICT)\b")
_REFUSED_IN_SCHEMA: Final = re.compile(
    r"\b(^\w+ (?:TEMP|TEMPORARY|VIEW|TRIGGER|VIRTUAL TABLE)|DEFAULT|REFERENCES|COLLATE|AUTOINCREMENT)\b"
)


def tokens_of(text: str) -> Iterator[re.Match[str]]:
    """Yield the tokens of a text, without comments."""
    return (token for token in _TOKEN.finditer(text) if token[1])


def is_unfinished(statement: str) -> bool:
    """Return whether a statement ends within quotes or within /* */."""
    return not _is_complete(f"{statement}\n;")


def _is_complete(text: str) -> bool:
    return apsw.complete(text.replace("\0", " "))  # `words_of` refuses that character


def words_of(statement: str) -> list[str]:
    """Return the tokens of one statement in upper case. Raise NotSupportedError for clauses that cannot work."""
    if "\0" in statement:
        raise ProgrammingError("the statement has a zero byte, as text in UTF-16 does; use UTF-8, and char(0) in data")
    words = [word.upper() for word in _TOKEN.findall(statement) if word]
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
    pending = closing = ""
    for line in lines:
        for part in re.split("(?<=;)", line):
            pending += part
            closing = _closing_after(part, closing)
            # SQLite reads the statement from its start, so it is not asked at every semicolon in a long text.
            if part.endswith(";") and not closing and _is_complete(pending):
                yield pending
                pending = ""
    if pending.strip():
        yield pending


def _closing_after(part: str, closing: str) -> str:
    """Return what ends the quote or comment that is open after a part, given that for its start; "" if none is open."""
    place = 0
    while (end := part.find(closing, place)) >= 0:
        if (opening := _OPENING.search(part, end + len(closing))) is None:
            return ""
        closing, place = _CLOSING.get(opening[0], opening[0]), opening.end()
    return closing
