"""Encodes replies for RESP2 and RESP3.

The most common replies are checked first and take a few hundred nanoseconds. `quorate.base.common.reply` has a table of
the encodings.

Source: Redis serialization protocol specification, versions 2 and 3.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from math import isinf, isnan
from typing import Any, Final, TypeAlias

import msgspec

from quorate.node.store import (
    OK,
    Coordinate,
    KeyedRows,
    NilArray,
    Pairs,
    Reply,
    ReplyError,
    ReplySet,
    SimpleString,
    commands,
    format_double,
)

RESP2: Final = 2
RESP3: Final = 3

# Headers of smaller lengths and integers are precomputed.
_TABLE_COUNT: Final = 4096
BULK_HEADERS: Final = [b"$%d\r\n" % length for length in range(_TABLE_COUNT)]
_INTEGERS: Final = [b":%d\r\n" % value for value in range(_TABLE_COUNT)]
_OK_BYTES: Final = b"+OK\r\n"
# Target size of the parts from `encode_parts`. The first part has few items, because their size is still unknown.
_PART_BYTES: Final = 64 * 1024
_FIRST_PART_COUNT: Final = 16


class Verbatim(msgspec.Struct, frozen=True, gc=False):
    """Human-readable text: `=` with format `txt` in RESP3, a bulk string in RESP2."""

    text: bytes


class Push(msgspec.Struct, frozen=True, gc=False):
    """An unsolicited message: `>` in RESP3, a plain array in RESP2."""

    items: "Sequence[DoorReply]"


DoorReply: TypeAlias = Reply | Verbatim | Push | Sequence["DoorReply"] | Mapping[bytes, "DoorReply"]
"""Everything that can be encoded: the replies of the store, `Verbatim` and `Push`."""


def encode(reply: DoorReply, protocol: int) -> bytes:
    r"""Encode a reply for RESP2 or RESP3.

    Complexity: O(bytes returned).

    Example:
        >>> encode([b"a", 1, None], RESP2), encode([b"a", 1, None], RESP3)
        (b'*3\r\n$1\r\na\r\n:1\r\n$-1\r\n', b'*3\r\n$1\r\na\r\n:1\r\n_\r\n')
    """
    if reply is OK:
        return _OK_BYTES
    if type(reply) is bytes:
        length = len(reply)
        if length < _TABLE_COUNT:
            return BULK_HEADERS[length] + reply + b"\r\n"
        return b"$%d\r\n%b\r\n" % (length, reply)
    if reply is None:
        return b"$-1\r\n" if protocol == RESP2 else b"_\r\n"
    if type(reply) is int:
        return _INTEGERS[reply] if 0 <= reply < _TABLE_COUNT else b":%d\r\n" % reply
    opener = ARRAYS.get(type(reply))
    if opener is None:
        return _ENCODERS[type(reply)](reply, protocol)
    header, items = opener(reply, protocol)
    return header + _join(items, protocol)


def _join(items: Iterable["DoorReply"], protocol: int) -> bytes:
    return b"".join([encode(item, protocol) for item in items])


def encode_parts(reply: DoorReply, protocol: int) -> Iterator[bytes]:
    """Yield the bytes of `encode` in parts that are encoded on demand.

    A large reply needs little memory if the caller requests the next part only after the client has read the last one.
    """
    opener = ARRAYS.get(type(reply))
    if opener is None:
        yield encode(reply, protocol)
        return
    header, items = opener(reply, protocol)
    yield header
    start, count = 0, _FIRST_PART_COUNT
    while start < len(items):
        out: list[bytes] = []
        for item in items[start : start + count]:
            if type(item) is bytes and len(item) < _TABLE_COUNT:
                out.append(BULK_HEADERS[len(item)] + item + b"\r\n")
            elif type(item) is int:
                out.append(b":%d\r\n" % item)
            elif type(item) in ARRAYS:
                yield b"".join(out)
                out.clear()
                yield from encode_parts(item, protocol)
            else:
                out.append(data := encode(item, protocol))
                if len(data) >= _TABLE_COUNT:  # `count` is an estimate from earlier items, which may have been short
                    yield b"".join(out)
                    out.clear()
        part = b"".join(out)
        yield part
        start += count
        count = max(1, min(count * 8, count * _PART_BYTES // (len(part) + 1)))


def _text(text: str) -> bytes:
    """Encode text for a single line, with line breaks replaced."""
    return text.encode("utf-8", "replace").replace(b"\r", b" ").replace(b"\n", b" ")


def _encode_float(reply: float, protocol: int) -> bytes:
    digits = b"nan" if isnan(reply) else format_double(reply)
    if protocol == RESP2:
        return encode(digits, protocol)
    # The shortest representation that parses to the same number.
    is_exact = isinf(reply) or isnan(reply) or reply == int(reply)
    return b",%b\r\n" % (digits if is_exact else repr(reply).encode())


def _encode_verbatim(reply: Verbatim, protocol: int) -> bytes:
    return (
        encode(reply.text, protocol) if protocol == RESP2 else b"=%d\r\ntxt:%b\r\n" % (len(reply.text) + 4, reply.text)
    )


def _open_dict(reply: dict[Any, Any], protocol: int) -> tuple[bytes, Sequence[Any]]:
    header = b"*%d\r\n" % (2 * len(reply)) if protocol == RESP2 else b"%%%d\r\n" % len(reply)
    return header, list(chain.from_iterable(reply.items()))


def _open_pairs(reply: Pairs, protocol: int) -> tuple[bytes, Sequence[Any]]:
    items: Sequence[Any] = list(chain.from_iterable(reply.items)) if protocol == RESP2 else reply.items
    return b"*%d\r\n" % len(items), items


ARRAYS: Final[dict[type, Callable[[Any, int], tuple[bytes, Sequence[Any]]]]] = {
    list: lambda reply, _: (b"*%d\r\n" % len(reply), reply),
    dict: _open_dict,
    ReplySet: lambda reply, protocol: (
        b"%b%d\r\n" % (b"*" if protocol == RESP2 else b"~", len(reply.items)),
        reply.items,
    ),
    Pairs: _open_pairs,
    KeyedRows: lambda reply, protocol: (
        (b"*%d\r\n" % len(reply), reply) if protocol == RESP2 else _open_dict(dict(reply), protocol)
    ),
}
"""Reply types with a variable number of items, each with a function that returns header and items."""

_ENCODERS: Final[dict[type, Callable[[Any, int], bytes]]] = {
    NilArray: lambda _, protocol: b"*-1\r\n" if protocol == RESP2 else b"_\r\n",
    bool: lambda reply, protocol: (b":%d\r\n" % reply) if protocol == RESP2 else (b"#t\r\n" if reply else b"#f\r\n"),
    float: _encode_float,
    Coordinate: lambda reply, protocol: (
        encode(format_double(reply), protocol) if protocol == RESP2 else b",%b\r\n" % format_double(reply)
    ),
    # One of the pairs of `Pairs` in RESP3.
    tuple: lambda reply, protocol: b"*%d\r\n%b" % (len(reply), _join(reply, protocol)),
    SimpleString: lambda reply, _: b"+%b\r\n" % _text(reply.text),
    ReplyError: lambda reply, _: b"-%b\r\n" % _text(f"{reply.code} {reply.text}" if reply.text else reply.code),
    commands.BigNumber: lambda reply, protocol: (
        encode(bytes(reply), protocol) if protocol == RESP2 else b"(%b\r\n" % reply
    ),
    commands.VerbatimText: lambda reply, protocol: (
        encode(bytes(reply), protocol)
        if protocol == RESP2
        else b"=%d\r\n%b:%b\r\n" % (len(reply) + 4, reply.kind, reply)
    ),
    Verbatim: _encode_verbatim,
    Push: lambda reply, protocol: (
        (b"*%d\r\n%b" if protocol == RESP2 else b">%d\r\n%b") % (len(reply.items), _join(reply.items, protocol))
    ),
}
