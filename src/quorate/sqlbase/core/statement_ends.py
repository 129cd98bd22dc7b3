"""Finds the semicolons that end statements, in a whole text or in one that arrives in pieces."""

from collections.abc import Iterable, Iterator
from typing import Final

from quorate.sqlbase.core.lexer import (
    POSTGRESQL,
    SQLITE,
    LexicalRules,
    SqlToken,
    lex,
    nested_comment_end,
)

_BEFORE_OBJECT: Final = frozenset(["explain", "query", "plan", "create", "or", "replace", "temp", "temporary"])
_ROUTINES: Final = ("trigger", "function", "procedure")


class StatementEnds:
    """Follows the tokens of a script.

    A semicolon does not end a statement in the body of a trigger or function, which ends with `; END`. For SQLite every
    trigger has a body, and for PostgreSQL only what has BEGIN. As in psql, parentheses also hold a statement together.
    """

    def __init__(self, rules: LexicalRules) -> None:
        self._rules = rules
        self._begin_statement()

    def _begin_statement(self) -> None:
        # The first word that is not one of `_BEFORE_OBJECT`.
        self._subject = ""
        self._creates = False
        self._is_in_body = False
        self._previous = ""
        self._depth = 0

    def is_end(self, token: SqlToken) -> bool:
        """Take the next token that is not a comment, and return whether it ends a statement."""
        text = token.text
        if text == ";" and not self._is_in_body and self._depth == 0:
            self._begin_statement()
            return True
        if not self._subject:
            self._follow_start(text.lower())
        elif self._creates and self._subject in _ROUTINES:
            self._follow_routine(text.lower())
        if text == "(" and self._rules is not SQLITE:
            self._depth += 1
        elif text == ")" and self._depth > 0:
            self._depth -= 1
        return False

    def _follow_start(self, word: str) -> None:
        if word == "create":
            self._creates = True
        elif word not in _BEFORE_OBJECT:
            self._subject = word
            self._is_in_body = self._rules is SQLITE and self._creates and word == "trigger"

    def _follow_routine(self, word: str) -> None:
        if word == "begin" and self._depth == 0:
            self._is_in_body = True
        elif word == "end" and self._previous == ";":
            self._is_in_body = False
        self._previous = word


class _Pieces:
    """Lexes a text in pieces that each end with a semicolon, and reads no piece twice.

    That semicolon is either a token, or inside a quote or comment. Only the opening of the latter matters for the rest.
    """

    def __init__(self, rules: LexicalRules) -> None:
        self._rules = rules
        self._ends = StatementEnds(rules)
        self._opening = ""
        self._comment_depth = 0

    def ends_in(self, piece: str) -> Iterator[int]:
        """Yield the offset after each statement that ends in the next piece."""
        start = 0
        if self._comment_depth:
            start, self._comment_depth = nested_comment_end(piece, 0, depth=self._comment_depth)
        shift = len(self._opening)
        text = self._opening + piece
        self._opening = ""
        previous = ""
        for token in lex(text, self._rules, start, with_comments=True):
            if token.end == len(text):
                self._note_opening(token, previous)
            if not token.is_comment:
                previous = token.text
                if self._ends.is_end(token):
                    yield token.end - shift

    def _note_opening(self, last: SqlToken, previous: str) -> None:
        if last.kind == "open_quote":
            self._opening = last.opening
        elif last.kind == "open_comment" and self._rules is POSTGRESQL:
            _, self._comment_depth = nested_comment_end(last.text, 0, depth=0)
        elif last.kind == "comment" and previous.startswith(("e'", "E'")):
            self._opening = "E''--"  # the next line may continue that string, with its escapes
        elif last.is_comment:
            self._opening = last.text[:2]


def split_script(lines: Iterable[str], rules: LexicalRules) -> Iterator[str]:
    """Yield each statement as soon as its semicolon has arrived, and then the text after the last one."""
    pieces = _Pieces(rules)
    statement: list[str] = []
    unread: list[str] = []
    for line in lines:
        before, semicolon, after = line.rpartition(";")
        if semicolon:
            piece = "".join([*unread, before, semicolon])
            unread.clear()
            start = 0
            for end in pieces.ends_in(piece):
                yield "".join([*statement, piece[start:end]])
                statement.clear()
                start = end
            statement.append(piece[start:])
        unread.append(after)
    yield "".join(statement + unread)
