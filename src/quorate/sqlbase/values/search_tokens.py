"""Splits a document into the tokens that PostgreSQL's default parser finds.

The patterns run on an outline of the text, in which one character stands for each class of characters beyond ASCII.
"""

import re
from collections.abc import Callable, Iterator
from typing import Final, Literal, NamedTuple, TypeAlias

from quorate.sqlbase.values import letters

# A compound (with hyphens) and a URL are followed by their parts. A code is a host, an address or a path.
TokenKind: TypeAlias = Literal["word", "compound", "number", "code", "url", "space", "tag", "markup"]

LEXEME_BYTES_MAX: Final = 2046
SPACES: Final = " \t\n\r\v\f\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2008\u2009\u200a\u2028\u2029\u205f\u3000"

_LETTER, _MARK, _OTHER = "é", "´", "¤"
_NAME: Final = r"\w[\w-]*+(?:\.\w[\w-]*+)*+"
_DOTS: Final = r"\.\.(?=[/\s]|\Z)"
_STEP: Final = rf"(?:/(?:[.~]/){{0,100}}+(?:[.~]?{_NAME}|{_DOTS}))"
_EXPONENT: Final = r"(?:e[+-]?\d+)"
_ATTRIBUTES: Final = r"""(?:[\w\s=#/:.&?%~-]++|"(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+')*+>"""
_FLAGS: Final = re.ASCII | re.IGNORECASE | re.DOTALL

_PLAIN: Final = re.compile(r"[a-zé]++(?=[\s,;!?)]|\.\s|\Z)", _FLAGS)
_PLAIN_TEXT: Final = re.compile(r"(?:[a-zé]{1,500}+(?:[,;!?.]?\s++|[,;!?]?\Z|\.\Z))*+", _FLAGS)
_WORD: Final = re.compile(r"\d*+[a-zé´][a-z\dé´]*+", _FLAGS)
_HYPHENS: Final = re.compile(r"(?:-(?:[a-zé]|\d++[a-zé´])[a-z\dé´]*+)++", _FLAGS)
_LABELS: Final = re.compile(r"[a-z\d]++(?:[._-][a-z\d]++)*+", _FLAGS)
_HOST: Final = re.compile(r"[a-z\d]++(?:[._-][a-z\d]++)*\.[a-z]{2,}+(?!\d)(?::\d+)?", _FLAGS)
_URL_PATH: Final = re.compile(r"/[!#-;=?-\[\]_a-z~]+", _FLAGS)
_SCIENTIFIC: Final = re.compile(rf"\d++{_EXPONENT}", _FLAGS)
_NUMBER: Final = re.compile(rf"\d++(?:\.\d++){{2,}}|[+-]?\d++(?:\.\d++)?{_EXPONENT}?", _FLAGS)
_PATH_END: Final = re.compile(rf"(?:\.{_NAME}|{_STEP}){_STEP}*+", _FLAGS)
_SIGNS: Final = re.compile(
    rf"(?P<tag><!--.*?-->|<(?:!d|\?(?-i:x)){_ATTRIBUTES}|<(?:/[a-z]|[a-z:_])[\wé:.-]*+(?:/?>|\s{_ATTRIBUTES}))"
    r"|(?P<markup>&(?:#x[\da-f]++|#\d++|[a-z:_][\wé:.-]*+);)"
    rf"|(?P<code>(?:~{_NAME}|{_DOTS}|[.~]?{_STEP}){_STEP}*+)"
    rf"|(?P<number>[+-](?!\d++\.\d++\.\d)\d++(?:\.\d++)?{_EXPONENT}?)"
    r"|(?P<space>.[^a-z\dé<+&/-]*+)",
    _FLAGS,
)
_SCRIPT: Final = re.compile(r"<(/?)(?:script|style)[\s>]", _FLAGS)
_AFTER_COMPOUND: Final = re.compile(r"-[\d´]", _FLAGS)


class SearchToken(NamedTuple):
    """A piece of a document."""

    kind: TokenKind
    text: str


def _class_of(code: int) -> str:
    character = chr(code)
    if character.isascii():
        return character
    if letters.is_alphanumeric(character):
        return _LETTER
    return " " if character in SPACES else _MARK if letters.CATEGORIES[ord(character)] == "M" else _OTHER


_CLASSES: Final = letters.Translation(_class_of)


def outline_of(text: str) -> str:
    """Return a text of the same length, with é for every letter or digit beyond ASCII."""
    return text if text.isascii() else text.translate(_CLASSES)


class _Scanner:
    def __init__(self, text: str) -> None:
        self._text, self._outline = text, outline_of(text)
        self.place = 0
        self._is_in_script = False
        # No host begins before this place. It keeps the time linear for a text such as a_a_a_a.
        self._hostless_end = 0
        # Likewise for comments without an end.
        self._last_comment_end = text.rfind("-->")

    def _take(self, kind: TokenKind, end: int) -> SearchToken:
        start, self.place = self.place, end
        return SearchToken(kind, self._text[start:end])

    def _end(self, match: Callable[[str, int], re.Match[str] | None], start: int) -> int:
        found = match(self._outline, start)
        return found.end() if found else 0

    def _mail_end(self, sign: int) -> int:
        is_possible = self._outline.startswith("@", sign) and not self._end(_SCIENTIFIC.match, sign + 1)
        return self._end(_HOST.match, sign + 1) if is_possible else 0

    def tokens(self) -> list[SearchToken]:
        first = self._outline[self.place]
        if first.isalnum() and not self._is_in_script:
            if end := self._end(_PLAIN.match, self.place):
                return [self._take("word", end)]
            if end := self._end(_SCIENTIFIC.match, self.place):
                return [self._take("number", end)]
            return self._address() or self._word()
        if first == "<" and (script := _SCRIPT.match(self._outline, self.place)):
            self._is_in_script = not script[1]
        is_open = self.place > self._last_comment_end and self._outline.startswith("<!--", self.place)
        found = _SIGNS.match(self._outline, self.place, self.place + 2 if is_open else len(self._text))
        assert found is not None, "any character is at least a space"
        if self._is_in_script and found.lastgroup != "tag":
            end = self._outline.find("<", self.place + 1)
            return [self._take("space", len(self._text) if end < 0 else end)]
        return [self._take(found.lastgroup, found.end())]  # type: ignore[arg-type]

    def _address(self) -> list[SearchToken]:
        if self.place < self._hostless_end or not (labels_end := self._end(_LABELS.match, self.place)):
            return []
        if end := self._mail_end(labels_end):
            return [self._take("code", end)]
        if not (host_end := self._end(_HOST.match, self.place)):
            self._hostless_end = labels_end
            return []
        host = self._take("code", host_end)
        if not (end := self._end(_URL_PATH.match, host_end)):
            return [host]
        path = self._take("code", end)
        return [SearchToken("url", host.text + path.text), host, path]

    def _word(self) -> list[SearchToken]:
        outline, start = self._outline, self.place
        if not (end := self._end(_WORD.match, start)):
            end = self._end(_NUMBER.match, start)
            path_end = outline[start:end].isdigit() and outline.startswith("/", end) and self._end(_PATH_END.match, end)
            return [self._take("code", path_end) if path_end else self._take("number", end)]
        word = outline[start:end]
        if word.isascii() and word.isalpha() and outline.startswith("://", end):
            return [self._take("markup", end + 3)]
        may_be_code = word.isascii() or any(map(str.isdigit, word))
        if may_be_code and (code_end := self._mail_end(end) or self._end(_PATH_END.match, end)):
            return [self._take("code", code_end)]
        if not (compound_end := self._end(_HYPHENS.match, end)):
            return [self._take("word", end)]
        whole = self._take("compound", compound_end)
        parts = [SearchToken("space" if part == "-" else "word", part) for part in re.split("(-)", whole.text)]
        if self._end(_AFTER_COMPOUND.match, compound_end):  # this hyphen is not the sign of a number
            parts.append(self._take("space", compound_end + 1))
        return [whole, *parts]


def plain_words(text: str) -> list[str] | None:
    """Return the words of a text that has only words, spaces and simple punctuation, and None for any other."""
    if _PLAIN_TEXT.fullmatch(outline_of(text)):
        return [one.rstrip(",;!?.") for one in text.split()]
    return None


def tokens_of(text: str) -> Iterator[SearchToken]:
    """Yield the tokens, except those that are too long for a lexeme."""
    scanner = _Scanner(text)
    while scanner.place < len(text):
        yield from (token for token in scanner.tokens() if len(token.text.encode()) <= LEXEME_BYTES_MAX)
