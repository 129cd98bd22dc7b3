"""Stored values, and the terms under which indexes list them.

value = [EXPIRING, ms since 1970] (STRING, bytes | COLLECTION, encoded Redis collection)
"""

import struct
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from quorate.protocols.transactions.messages import STRING

COLLECTION: Final = b"\1"
EXPIRING: Final = b"\2"
TERM_BYTES_MAX: Final = 160
"""Index entries hold only this much of a term, so readers compare the whole term again."""
_SIGN: Final = 1 << 63


def split_expiry(stored: bytes) -> tuple[int, bytes]:
    """Return the expiry of a stored value (ms since 1970; 0: none), and the rest of it."""
    return (int.from_bytes(stored[1:9]), stored[9:]) if stored[:1] == EXPIRING else (0, stored)


def encode_ordered(values: Iterable[Any]) -> bytes:
    """Return bytes that compare as the values do in SQLite: NULL, numbers, texts, blobs."""
    key = b""
    for value in values:
        if value is None:
            key += b"\1"
        elif isinstance(value, int | float):
            # The nearest float (never -0.0), then the distance of a large integer from it.
            bits = int.from_bytes(struct.pack(">d", value + 0.0))
            rest = value - int(float(value)) if isinstance(value, int) and abs(value) < 2 * _SIGN else 0
            key += struct.pack(">BQH", 2, bits ^ (2 * _SIGN - 1 if value < 0 else _SIGN), rest + 0x8000)
        else:
            tagged = b"\3" + value.encode() if isinstance(value, str) else b"\4" + value
            key += tagged.replace(b"\0", b"\0\1") + b"\0\0"
    return key


def term_of(stored: bytes | None, field: str) -> bytes:
    """Return the encoded field of a JSON object; b"" if the value is not an object or lacks the field.

    A damaged object, and a field that is an array or object, get the term of null, so that users can find them.
    """
    value = split_expiry(stored or b"")[1]
    if value[:1] != STRING or not (text := value[1:].lstrip()).startswith(b"{"):
        return b""
    try:
        found = msgspec.json.decode(text)
        for name in field.split("."):
            if not isinstance(found, dict) or name not in found:
                return b""
            found = found[name]
        return encode_ordered([None if isinstance(found, list | dict) else found])
    except (msgspec.DecodeError, ValueError, OverflowError, RecursionError):
        return encode_ordered([None])
