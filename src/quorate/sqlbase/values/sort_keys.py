"""Keys that SQLite sorts by their bytes, in place of a collation that it would call for each comparison."""

from decimal import Decimal
from functools import cache, partial
from typing import Final

from quorate.sqlbase.values.collations import equality_key
from quorate.sqlbase.values.decimals import number
from quorate.sqlbase.values.dictionary import text_key, weights_of
from quorate.sqlbase.values.json_text import parsed
from quorate.sqlbase.values.letters import Translation
from quorate.sqlbase.values.signatures import function

PREFIX_LENGTH: Final = 3
PLAIN_PREFIX: Final = "[a-zA-Z0-9 ]" * PREFIX_LENGTH + "*"
"""A pattern for GLOB. The `text_prefix` of such a text is its start, apart from case."""
_PLAIN: Final = " 0123456789abcdefghijklmnopqrstuvwxyz"
_COMPLEMENTS: Final = str.maketrans("0123456789", "9876543210")
_ASCII: Final = bytes(range(128)).decode()


def _spelled(names: dict[str, str], weight: int) -> str:
    """Return the name of a weight, or else a text above all that begin with the name of the next lower one."""
    lower = max((one for one in names if one <= chr(weight)), default="")
    if lower == chr(weight):
        return names[lower]
    return names.get(lower, "\x01") + f"~{weight:06x}"


@cache
def _plain_spellings() -> Translation:
    return Translation(partial(_spelled, {weights_of(one): one for one in _PLAIN}))


@cache
def _ranks() -> Translation:
    """Return spellings for the first weights, of which those of ASCII have one byte."""
    weights = sorted(set(weights_of(_ASCII)))
    return Translation(partial(_spelled, {one: chr(rank) for rank, one in enumerate(weights, 2)}))


def _levels(text: str) -> list[bytes]:
    first, *others = text_key(text)
    return [one.encode() for one in (first.translate(_ranks()), *others)]


@cache
def _ascii_tables() -> tuple[bytes, ...]:
    """Return the characters without weights, and a table of `bytes.translate` for each level."""
    ignored = bytes(ord(one) for one in _ASCII if not weights_of(one))
    tables = (b"".join(_levels(one)[level] or b"\0" for one in _ASCII) + bytes(128) for level in range(3))
    return ignored, *tables


@function(is_storable=False)
def _text_order(text: str | bytes) -> bytes:
    if isinstance(text, bytes):  # a connection without types has stored it, and SQLite sorts it after all texts
        return b"\xff" + text
    if not text.isascii():
        return b"\0".join(_levels(text))
    ignored, letters, accents, cases = _ascii_tables()
    whole = text.encode()
    kept = whole.translate(None, ignored)
    return b"\0".join((kept.translate(letters), kept.translate(accents), kept.translate(cases), whole))


@function(is_storable=False)
def _text_prefix(text: str | bytes) -> str | bytes:
    """Return a key for the first letters. If it is lower than that of another text, so is the whole text."""
    if isinstance(text, bytes):
        return text
    return weights_of(text)[:PREFIX_LENGTH].translate(_plain_spellings())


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
