"""Lexes the whole text of a typed `execute`, and gives its statements in a plain spelling.

Parts of a statement are passed on to SQLite, or are stored in the schema and read by clients of earlier releases. Those
have other rules for quotes and comments. So a plain statement has no comments, and only ordinary quotes.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from quorate.sqlbase.core import POSTGRESQL, SqlToken, StatementEnds, folded, lex, quoted
from quorate.sqlbase.syntax.quotes import value_of, with_code_points
from quorate.sqlbase.syntax.reader import literal, unsupported
from quorate.sqlbase.values import sql_error

_KEPT_LENGTH_MAX: Final = 16_384
COMPILED_VERBS: Final = frozenset(["select", "with", "values", "insert", "replace", "update", "delete", "explain", "("])


class PlainStatement(NamedTuple):
    """One statement without its semicolon, and its first token in lower case."""

    text: str
    verb: str


def plain_statements(text: str) -> tuple[PlainStatement, ...]:
    """Return the statements that are not empty. Raise an error for an invalid quote or comment anywhere."""
    return _read_once(text) if len(text) <= _KEPT_LENGTH_MAX else _read(text)


def _is_plain(text: str) -> bool:
    """Return True only if the lexer would find nothing to split, respell or refuse. This is much faster."""
    return text.count('"') % 2 == 0 and not any(mark in text for mark in ("'", "$", "`", '&"', "--", "/*", ";"))


def _read(text: str) -> tuple[PlainStatement, ...]:
    texts = [text] if _is_plain(text) else _respelled(text)
    starts = ((plain, next(lex(plain, POSTGRESQL), None)) for plain in texts)
    return tuple(PlainStatement(plain[first.start :], folded(first.text)) for plain, first in starts if first)


_read_once: Final = lru_cache(1024)(_read)


def _respelled(text: str) -> Iterator[str]:
    ends = StatementEnds(POSTGRESQL)
    pieces: list[str] = []
    copied = 0  # the offset up to which `pieces` stand for the text
    for token in lex(text, POSTGRESQL, with_comments=True):
        kind, written, start, end = token
        if start < copied:  # it belongs to UESCAPE
            continue
        if kind in ("open_quote", "open_comment"):
            raise sql_error("42601", f"unterminated {kind.removeprefix('open_')} at or near {written[:80]!r}")
        if kind == "comment":
            pieces += [text[copied:start], " "]
            copied = end
        elif ends.is_end(token):
            yield "".join([*pieces, text[copied:start]])
            pieces.clear()
            copied = end
        elif kind in ("string", "name") and not _is_ordinary(written):
            plain, end = _plain_quote(text, token)
            pieces += [text[copied:start], f" {plain} "]
            copied = end
    yield "".join([*pieces, text[copied:]])


def _is_ordinary(quote: str) -> bool:
    return quote[0] in '"`' or (quote[0] == "'" and "'" not in quote[1:-1].replace("''", ""))


def _plain_quote(text: str, token: SqlToken) -> tuple[str, int]:
    """Return the plain spelling of a string or name, and the offset after what that replaces."""
    opening = token.opening.lower()
    value = value_of(token)
    end = token.end
    if opening == "b'":
        raise unsupported("a bit string", "use an integer or bytea")
    if opening.startswith("u&"):
        escape, end = _escape_after(text, end)
        value = with_code_points(value, escape)
    if token.kind == "name":
        return quoted(value), end
    return {"n'": "bpchar ", "x'": "x"}.get(opening, "") + literal(value), end


def _escape_after(text: str, offset: int) -> tuple[str, int]:
    following = lex(text, POSTGRESQL, offset)
    keyword = next(following, None)
    if keyword is None or folded(keyword.text) != "uescape":
        return "\\", offset
    escape = next(following, None)
    if escape is None or escape.kind != "string":
        raise sql_error("42601", "UESCAPE must be followed by a string")
    return value_of(escape), escape.end
