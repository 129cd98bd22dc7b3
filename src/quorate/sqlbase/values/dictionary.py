"""Dictionary order: that of ICU for en-US (Unicode Technical Standard 10), and bytes where that finds no difference.

Each character has weights on three levels: the letter, its accents, and its case. A level counts only if the texts are
equal on the earlier ones. Here each weight is a character, so that `str.translate` builds the keys.
"""

from functools import cache, lru_cache, partial
from typing import Final

from quorate.sqlbase.values.letters import Translation, read_table, table

_CACHED_LENGTH_MAX: Final = 200
_ASCII_ORDER: Final = b"\t\n\v\f\r _-,;:!?.'\"()[]{}@*/\\&#%`^+<=>|~$0123456789abcdefghijklmnopqrstuvwxyz"
_ASCII_WEIGHTS: Final = bytes(_ASCII_ORDER.find(bytes([code]).lower()) + 1 for code in range(256))
_ASCII_IGNORED: Final = bytes(code for code in range(128) if not _ASCII_WEIGHTS[code])


@cache
def _page(number: int) -> list[str | None]:
    """Return the weights of 1,024 characters, with NUL between the levels. Each first one is stored as a difference."""
    found, last = [], 0
    for entry in read_table(f"order {number}") or ():
        if entry and entry[0]:
            last = entry[0][0] = entry[0][0] + last
        found.append(entry and "\0".join("".join(map(chr, level)) for level in entry))
    return found


def _weights(level: int, code: int) -> str:
    page = _page(code >> 10)
    if page and (entry := page[code & 1023]):
        return entry.split("\0")[level]
    return chr(table("unassigned")[level][0]) + chr(code) * (level == 0)


_LEVELS: Final = [Translation(partial(_weights, level)) for level in range(3)]


@cache
def _second_characters() -> frozenset[str]:
    return frozenset(text[1] for text in table("contractions"))


def weights_of(text: str, level: int = 0) -> str:
    """Return the weights of a text on one level."""
    if _second_characters().isdisjoint(text):
        return text.translate(_LEVELS[level])
    # A contraction is two or three characters with weights of their own, as a Thai vowel and the next consonant.
    contractions, parts, index = table("contractions"), list[str](), 0
    while index < len(text):
        if (part := text[index : index + 3]) in contractions or (part := part[:2]) in contractions:
            parts += map(chr, contractions[part][level])
            index += len(part)
        else:
            parts.append(_LEVELS[level][ord(text[index])])
            index += 1
    return "".join(parts)


_cached_key: Final = lru_cache(16_384)(weights_of)


def text_key(text: str) -> tuple[str, ...]:
    """Return a key for sorting."""
    return weights_of(text, 0), weights_of(text, 1), weights_of(text, 2), text


def compare_texts(left: str, right: str) -> int:
    """Compare as `text_key` does. The first level nearly always decides, so the others are not computed at once."""
    if left == right:
        return 0
    if left.isascii() and right.isascii():
        one = left.encode().translate(_ASCII_WEIGHTS, _ASCII_IGNORED)
        other = right.encode().translate(_ASCII_WEIGHTS, _ASCII_IGNORED)
        if one != other:
            return -1 if one < other else 1
    else:
        first = _cached_key(left) if len(left) <= _CACHED_LENGTH_MAX else weights_of(left)
        second = _cached_key(right) if len(right) <= _CACHED_LENGTH_MAX else weights_of(right)
        if first != second:
            return -1 if first < second else 1
    return -1 if text_key(left) < text_key(right) else 1
