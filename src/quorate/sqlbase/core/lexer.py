"""The lexer for all SQL: it decides what is a quote, a comment, a parameter or a word, by the rules of a dialect.

It takes linear time and refuses nothing. A quote or comment that never ends is a token of its own kind, and the caller
decides whether that is an error. Sources: SQLite's `tokenize.c`, and section 4.1 of the manual of PostgreSQL 15.
"""

import re
from collections.abc import Iterator
from typing import Final, Literal, NamedTuple

TokenKind = Literal["word", "name", "string", "number", "parameter", "symbol", "comment", "open_comment", "open_quote"]
"""A word is a keyword or a bare name, and a name is in quotes. An open token reaches to the end of the text."""

_COMMENT_KINDS: Final = ("comment", "open_comment")

# SQLite takes a byte order mark for white space; `cat` leaves one between two scripts.
_SPACE: Final = r"[\s\ufeff]*+"
# All characters beyond ASCII are letters. These sets name what they lack, because a large range is slow to compile.
_LETTER: Final = r"[^\x00-@\[-^`{-\x7f]"  # with the underscore
_IN_TAG: Final = r"[^\x00-/:-@\[-^`{-\x7f]"  # also digits
_IN_WORD: Final = r"[^\x00-\#%-/:-@\[-^`{-\x7f]"  # also the dollar sign
_STRING: Final = r"'(?:[^']++|'')*+'"
_ESCAPED_STRING: Final = r"'(?:[^'\\]++|''|\\.)*+'"
_NAME: Final = r'"(?:[^"]++|"")*+"'
_BACKQUOTED: Final = r"`(?:[^`]++|``)*+`"
_TAG: Final = rf"\$(?:{_LETTER}{_IN_TAG}*+)?\$"
_FLAT_COMMENTS: Final = r"(?P<comment>--[^\n]*+|/\*.*?\*/)|(?P<open_comment>/\*.*)"
# In PostgreSQL, two strings are one if a line ends between them.
_GAP: Final = r"[ \t\f]*+(?:--[^\n\r]*+)?[\n\r](?:\s++|--[^\n\r]*+)*+"
# PostgreSQL reads any run of symbols as one operator. Here `a=?` has a parameter, so only known operators are joined.
_TYPED_UNQUOTED: Final = rf"""
    (?P<word>{_LETTER}{_IN_WORD}*+)
    |(?P<number>(?:\d++\.?\d*+|\.\d++)(?:[eE][+-]?\d++)?{_IN_WORD}*+)
    |(?P<parameter>\?(?!\?)\d*+|\${_IN_WORD}++|(?<![\w")\]?]):[A-Za-z_]\w*+)
    |(?P<symbol>::|@?\?\?[|&]?|<<?<?->>?>?|[-\#%]>>?|<<?%|<<=?|>>=?|[<>!=]=|!?~~?\*?|<[>@]|@[>@]|\#-(?!-)
        |&&|\|\||!!|=>|\^@|.)"""

_OF_SQLITE: Final = re.compile(
    rf"""{_SPACE}(?:(?P<name>{_NAME}|{_BACKQUOTED}|\[[^\]]*+\])
    |(?P<string>[xX]?{_STRING})
    |(?P<open_quote>(?:[xX]?'|["`\[]).*)
    |(?P<word>{_LETTER}{_IN_WORD}*+)
    |{_FLAT_COMMENTS}
    |(?P<number>\.?\d[\w.]*+(?:(?<=[eE])[+-]\d++)?)
    |(?P<parameter>\?\d*+|[:@$]{_IN_WORD}++)
    |(?P<symbol>.)|\Z)""",
    re.DOTALL | re.VERBOSE | re.ASCII,
)
_OF_POSTGRESQL: Final = re.compile(
    rf"""{_SPACE}(?:(?P<name>(?:[uU]&)?{_NAME}|{_BACKQUOTED})
    |(?P<string>(?:[eE](?>{_ESCAPED_STRING}(?:{_GAP}{_ESCAPED_STRING})*)
            |(?:[bBnNxX]|[uU]&)?(?>{_STRING}(?:{_GAP}{_STRING})*))(?!{_GAP}')
        |(?P<tag>{_TAG}).*?(?P=tag))
    |(?P<open_quote>(?:[bBeEnNxX]'|(?:[uU]&)?['"]|`|{_TAG}).*)
    |(?P<comment>--[^\n\r]*+)|(?P<nested>/\*)
    |{_TYPED_UNQUOTED}|\Z)""",
    re.DOTALL | re.VERBOSE | re.ASCII,
)
_OF_SOURCES: Final = re.compile(
    rf"""{_SPACE}(?:(?P<name>{_NAME}|{_BACKQUOTED})
    |(?P<string>[eE]{_ESCAPED_STRING}|[xX]?{_STRING}|(?P<tag>{_TAG}).*?(?P=tag))
    |(?P<open_quote>(?:[eE]'|['"`]|{_TAG}).*)
    |{_FLAT_COMMENTS}
    |{_TYPED_UNQUOTED}|\Z)""",
    re.DOTALL | re.VERBOSE | re.ASCII,
)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
_PART: Final = re.compile(rf"({_STRING})(?:{_GAP})?")
_ESCAPED_PART: Final = re.compile(rf"({_ESCAPED_STRING})(?:{_GAP})?", re.DOTALL)


class LexicalRules(NamedTuple):
    """The rules of a dialect."""

    pattern: re.Pattern[str]


SQLITE: Final = LexicalRules(_OF_SQLITE)
POSTGRESQL: Final = LexicalRules(_OF_POSTGRESQL)
TYPED_SOURCE: Final = LexicalRules(_OF_SOURCES)
"""PostgreSQL's tokens as a schema stores them, in the sources of views, checks and defaults.

Those that SQLite or release f88801c7 has written can have comments that do not nest, and that only LF ends.
"""


class SqlToken(NamedTuple):
    """A token as it was written, and its offsets in the text."""

    kind: TokenKind
    text: str
    start: int
    end: int

    @property
    def is_comment(self) -> bool:
        """Whether it is a comment, closed or not."""
        return self.kind in _COMMENT_KINDS

    @property
    def opening(self) -> str:
        """What a token in quotes begins with, such as `'`, `E'` or `$tag$`."""
        text = self.text
        if text[0] == "$":
            return text[: text.index("$", 1) + 1]
        return next(text[: at + 1] for at, character in enumerate(text) if character in "'\"`[")

    def string_parts(self) -> Iterator[str]:
        """Yield what stands between each pair of single quotes of a string of PostgreSQL, with its escapes."""
        match = _ESCAPED_PART.match if self.text[0] in "eE" else _PART.match
        offset = self.text.index("'")
        while found := match(self.text, offset):
            yield found[1][1:-1]
            offset = found.end()


def lex(text: str, rules: LexicalRules, start: int = 0, *, with_comments: bool = False) -> Iterator[SqlToken]:
    """Yield the tokens from an offset on."""
    match = rules.pattern.match
    new = tuple.__new__  # twice as fast as the constructor
    end = start
    while (found := match(text, end)) and (kind := found.lastgroup):
        start, end = found.span(kind)
        if kind == "nested":
            end, depth = nested_comment_end(text, end, depth=1)
            kind = "open_comment" if depth else "comment"
        if with_comments or kind not in _COMMENT_KINDS:
            yield new(SqlToken, (kind, text[start:end], start, end))


def nested_comment_end(text: str, start: int, *, depth: int) -> tuple[int, int]:
    """Return the offset after the comments that are open at `start`, and how many of them the text leaves open."""
    for mark in _COMMENT_MARK.finditer(text, start):
        depth += 1 if mark[0] == "/*" else -1
        if depth == 0:
            return mark.end(), 0
    return len(text), depth
