"""Splits valid Lua into tokens. Source: Lua 5.1 reference manual, section 2.1."""

import re
from typing import Final, NamedTuple

_TOKEN: Final = re.compile(
    r"""(?P<comment> --\[(?P<a>=*)\[ .*? (?:\](?P=a)\]|\Z) | --[^\n]* | \s+ )
      | (?P<long> \[(?P<b>=*)\[ \n? (?P<content> .*? ) (?:\](?P=b)\]|\Z) )
      | (?P<string> "[^"\\]*(?:\\.[^"\\]*)*"? | '[^'\\]*(?:\\.[^'\\]*)*'? )
      | (?P<number> \.?\d[\d.]*(?:[eE][+-]?)?\w* ) | (?P<name> \w+ ) | \.{1,3} | [<>=~]= | .""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_LINE_END: Final = re.compile(r"\r\n?|\n\r?")
_ESCAPE: Final = re.compile(r"\\(?:([0-9]{1,3})|(.))", re.DOTALL)
_ESCAPED: Final = dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True))
_KEYWORD_TEXT: Final = """and break do else elseif end false for function if in local nil not or repeat return then
    true until while"""
_KEYWORDS: Final = frozenset(_KEYWORD_TEXT.split())


class Token(NamedTuple):
    """A keyword or symbol is its own kind. The other kinds are name, number, string and eof."""

    kind: str
    text: str
    line: int


def _unescaped(match: re.Match[str]) -> str:
    return chr(int(match[1])) if match[1] else _ESCAPED.get(match[2], match[2])


def tokens_of(source: bytes) -> list[Token]:
    """Return the tokens of a script that has no syntax error. Strings have one character per byte."""
    tokens, line = [], 1
    for match in _TOKEN.finditer(_LINE_END.sub("\n", source.decode("latin-1"))):
        kind, text = match.lastgroup, match[0]
        line += text.count("\n")
        if kind == "long":
            tokens.append(Token("string", match["content"], line))
        elif kind == "string":
            tokens.append(Token(kind, _ESCAPE.sub(_unescaped, text[1:-1]), line))
        elif kind != "comment":
            tokens.append(Token(text if kind is None or text in _KEYWORDS else kind, text, line))
    return [*tokens, Token("eof", "", line)]
