"""Case and classes of characters, from frozen tables. Python's own methods change with its version of Unicode."""

import bisect
import re
import zlib
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.sqlbase.values.signatures import function

# Over the letters of the table "word": a letter, a digit, `e` for a mark, and what joins letters, digits or both.
_WORD: Final = re.compile(r"(?:ae*+(?:\.e*+(?=a)|:e*+(?=a))?|0e*+(?:[.,]e*+(?=0))?|_e*+)++|.e*+")
# Over the letters of the table "casing": cased, or ignored by case.
_LAST_CASED: Final = re.compile(r"(?<=c)i*+c(?!i*+c)")


@cache
def _packed_tables() -> dict[str, bytes]:
    return msgspec.msgpack.decode(Path(__file__).with_name("unicode.tables").read_bytes(), type=dict[str, bytes])


def read_table(name: str) -> Any:
    """Return one of the tables that tools/unicode_tables.py has written, or None."""
    packed = _packed_tables().get(name)
    return packed and msgspec.msgpack.decode(zlib.decompress(packed))


table: Final = cache(read_table)


class Translation(dict[int, str]):
    """A table for `str.translate` that computes each entry when it is first needed."""

    def __init__(self, compute: Callable[[int], str]) -> None:
        self._compute = compute

    def __missing__(self, code: int) -> str:
        if len(self) > 20_000:
            self.clear()
        found = self[code] = self._compute(code)
        return found


def _property(name: str, code: int) -> str:
    starts, letters = table(name)
    return str(letters[bisect.bisect(starts, code) - 1])


def _word_part(code: int) -> str:
    """ICU 72 departs from Unicode's rules for words at the colon and `@`, and in Korean, Thai and Lao."""
    if chr(code) in ":﹕：" or "가" <= chr(code) <= "힣":
        return "-"
    return "a" if chr(code) == "@" or (code >> 8 == 0x0E and CATEGORIES[code] == "A") else _property("word", code)


CATEGORIES: Final = Translation(partial(_property, "category"))
"""Upper, Lower, Another letter, Mark, Digit, Space, Control, Punctuation, Other, or `-` if unassigned."""
_CASING: Final = Translation(partial(_property, "casing"))
_WORD_PARTS: Final = Translation(_word_part)


def is_alphanumeric(character: str) -> bool:
    """Return whether a character is a letter, a digit, or a mark such as a vowel sign."""
    return CATEGORIES[ord(character)] == "D" or _property("alphabetic", ord(character)) == "a"


def _with_final_sigmas(text: str) -> str:
    if "Σ" not in text:
        return text
    ends = {match.end() for match in _LAST_CASED.finditer(text.translate(_CASING))}
    return "".join("ς" if one == "Σ" and end in ends else one for end, one in enumerate(text, 1))


@function("lower(text) -> text")
def lower(text: str) -> str:
    """Return text in lower case."""
    return text.lower() if text.isascii() else _with_final_sigmas(text).translate(table("lower"))


@function("upper(text) -> text")
def upper(text: str) -> str:
    """Return text in upper case, which can be longer."""
    return text.upper() if text.isascii() else text.translate(table("upper"))


@function("unaccent(text) -> text")
def unaccent(text: str) -> str:
    """Return text without accents and ligatures."""
    return text if text.isascii() else text.translate(table("unaccent"))


@function("initcap(text) -> text")
def _initcap(text: str) -> str:
    text = _with_final_sigmas(text)
    parts: list[str] = []
    for word in _WORD.finditer(text.translate(_WORD_PARTS)):
        first = next((at for at in range(*word.span()) if CATEGORIES[ord(text[at])] not in "PM"), word.start())
        rest = text[first : word.end()]
        parts += text[word.start() : first], rest[:1].translate(table("title")), rest[1:].translate(table("lower"))
    return "".join(parts)


@function()
def _ascii_initcap(text: str) -> str:
    return re.sub("[A-Za-z0-9]+", lambda word: word[0].capitalize(), text)
