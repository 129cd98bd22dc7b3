"""Stored values, and the terms under which indexes list them.

value = [EXPIRING, ms since 1970] (STRING, bytes | COLLECTION, encoded Redis collection)
"""

import re
import struct
from collections.abc import Iterable
from itertools import accumulate
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from quorate.base.common.range_messages import STRING

COLLECTION: Final = b"\1"
EXPIRING: Final = b"\2"
TERM_BYTES_MAX: Final = 160
"""Index entries hold only this much of a term, so readers compare the whole term again."""
_SIGN: Final = 1 << 63
# Arrays and objects at a greater depth count as null. Far below the recursion limit, which depends on the caller.
_DEPTH_MAX: Final = 64
_STRING: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
_STRING_OR_BRACKET: Final = re.compile(_STRING.pattern + rb"|[\[{]|[\]}]", re.DOTALL)
# Translate brackets to the signed bytes 1 and -1, and delete all other bytes.
_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_OTHERS: Final = bytes(range(256)).translate(None, b"[{]}")
_MARK: Final = float("inf")
_MARK_START: Final = b'[1e999,"'
_parse_marks: Final = msgspec.json.Decoder(float_hook=float).decode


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
        found = _parse(_shallow(text))
        for name in field.split("."):
            if not isinstance(found, dict) or name not in found:
                return b""
            found = _unmarked(found[name])
        return encode_ordered([None if isinstance(found, list | dict) else found])
    except msgspec.DecodeError, ValueError, OverflowError:
        return encode_ordered([None])


def _parse(text: bytes) -> Any:
    """Parse JSON, in which the marks of typed values (`payloads/marks.py`) become arrays that begin with `_MARK`."""
    try:
        return msgspec.json.decode(text)
    except msgspec.ValidationError:
        if _MARK_START not in text:
            raise
    return _parse_marks(text)


def _unmarked(tree: Any) -> Any:
    """Return the object, time or path that a mark stands for, as plain JSON; None for infinity."""
    match tree:
        case [float(first), "type", _, content] if first == _MARK:
            return _unmarked(content)
        case [float(first), "datetime" | "time" | "path", str(text), *_] if first == _MARK:
            return text
    return None if tree in (_MARK, -_MARK) else tree


def _shallow(text: bytes) -> bytes:
    """Replace what is nested too deeply in JSON by null, so that every replica and client can parse it."""
    if text.count(b"[") + text.count(b"{") <= _DEPTH_MAX:
        return text
    steps = memoryview(_STRING.sub(b"", text).translate(_STEPS, _OTHERS)).cast("b")
    if max(accumulate(steps), default=0) <= _DEPTH_MAX:
        return text
    kept: list[bytes] = []
    start = depth = 0
    for token in _STRING_OR_BRACKET.finditer(text):
        if token[0] in (b"[", b"{"):
            depth += 1
            if depth == _DEPTH_MAX + 1:
                kept += text[start : token.start()], b"null"
        elif token[0] in (b"]", b"}"):
            depth -= 1
            if depth == _DEPTH_MAX:
                start = token.end()
    return b"".join(kept) + (text[start:] if depth <= _DEPTH_MAX else b"")


class LargeCollection(NamedTuple):
    """Stands for a collection above 16 MiB in a change feed. Read its elements with a Redis client."""

    # As in the reply to TYPE.
    type: str
    length: int


Plain: TypeAlias = (
    bytes
    | list[bytes]
    | set[bytes]
    | dict[bytes, bytes]
    | dict[bytes, float]
    | dict[bytes, list[bytes]]
    | LargeCollection
)
"""A string, list, set, hash, sorted set, or the fields and values of a stream's entries by ID."""
