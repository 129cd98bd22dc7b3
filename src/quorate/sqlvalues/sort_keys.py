"""Keys that SQLite sorts by their bytes, in place of a collation that it would call for each comparison."""

import bisect
from decimal import Decimal
from functools import cache, lru_cache
from typing import Final

from quorate.sqlvalues.collations import equality_key
from quorate.sqlvalues.decimals import number
from quorate.sqlvalues.dictionary import text_key, weights_of
from quorate.sqlvalues.json_text import parsed
from quorate.sqlvalues.letters import Translation
from quorate.sqlvalues.signatures import function

PREFIX_LENGTH: Final = 3
PLAIN_PREFIX: Final = "[a-zA-Z0-9 ]" * PREFIX_LENGTH + "*"
"""A pattern for GLOB. The `text_prefix` of such a text is its start, apart from case."""
_PLAIN: Final = " 0123456789abcdefghijklmnopqrstuvwxyz"
_COMPLEMENTS: Final = str.maketrans("0123456789", "9876543210")
_CACHED_LENGTH_MAX: Final = 100


def _whole_key(text: str) -> bytes:
    return "\0".join(text_key(text)).encode(errors="surrogatepass")


_cached_key: Final = lru_cache(8192)(_whole_key)


@function(is_storable=False)
def _text_order(text: str | bytes) -> bytes:
    if isinstance(text, bytes):  # a connection without types has stored it, and SQLite sorts it after all texts
        return b"\xff" + text
    return _cached_key(text) if len(text) <= _CACHED_LENGTH_MAX else _whole_key(text)


@cache
def _plain_weights() -> str:
    return weights_of(_PLAIN)


def _spelled(weight: int) -> str:
    """Return the plain character with a weight, or else a text above all that begin with the next lower one."""
    place = bisect.bisect(_plain_weights(), chr(weight)) - 1
    if place < 0:
        return f"\t{weight:06x}"
    if _plain_weights()[place] == chr(weight):
        return _PLAIN[place]
    return f"{_PLAIN[place]}~{weight:06x}"


_SPELLINGS: Final = Translation(_spelled)


@function(is_storable=False)
def _text_prefix(text: str | bytes) -> str | bytes:
    """Return a key for the first letters. If it is lower than that of another text, so is the whole text."""
    if isinstance(text, bytes):
        return text
    return weights_of(text)[:PREFIX_LENGTH].translate(_SPELLINGS)


@function(is_storable=False)
def _numeric_order(text: str) -> bytes:
    """The key has the sign, the exponent and the digits. A negative number has their complements, and a high end."""
    value = number(text)
    if not value:
        return b"="
    digits = f"{value:f}".replace(".", "").strip("-0")
    magnitude = f"{value.adjusted() + 500_000}{digits}"
    return (f">{magnitude}" if value > 0 else f"<{magnitude.translate(_COMPLEMENTS)}~").encode()


@function(is_storable=False)
def _jsonb_identity(text: str) -> int | str:
    """Return a key for the equality of a number, an array or an object. That of a whole number is the number."""
    value = parsed(text)
    if isinstance(value, Decimal) and -(2**63) <= value < 2**63 and value == int(value):
        return int(value)
    return equality_key("pg_jsonb", text)
