"""Sorts what an import writes, so that each write changes few pages of the target.

In the order of the source, each key or member would change a page of its own once the target is large. That page would
be read and written again for each of its elements.
"""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import islice
from typing import Any, Final

import msgspec
from xxhash import xxh3_64_digest

from quorate.api.transfer.pieces import PIECE_COUNT_MAX, Name, Piece, pieces_of
from quorate.api.transfer.scratch import Sorter
from quorate.store import rdb

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_key: Final = msgspec.msgpack.Decoder(tuple[Name, rdb.Kind, int, msgspec.Raw]).decode
# Each byte with a zero bit before each of its bits.
_SPREAD: Final = [int(f"{byte:b}", 4) for byte in range(256)]


def add_small_key(sorter: Sorter, piece: Piece) -> None:
    """Add a key that has one piece."""
    sorter.extend([(piece.name.key, _encode((piece.name, piece.kind, piece.expires_ms, piece.elements)))])


async def small_keys_in_order(sorter: Sorter) -> Iterator[Piece]:
    """Return what `add_small_key` has added, by key."""
    rows = map(_decode_key, await asyncio.to_thread(sorter.sorted))
    return (Piece(name, kind, ms, rdb.decode_elements(kind, bytes(data))) for name, kind, ms, data in rows)


async def members_in_order(first: Piece, pieces: Iterator[Piece], stack: ExitStack) -> Iterator[Piece]:
    """Sort the members of a large set, hash or sorted set. The pages of the first two are ordered by a checksum."""
    decode, count = msgspec.msgpack.Decoder(rdb.ELEMENT_TYPES[first.kind]).decode, 0
    sorter = stack.enter_context(Sorter())
    for piece in pieces:
        if piece.refusal:
            return iter([piece])
        sorter.extend((_rank(first.kind, one), _encode(one)) for one in piece.elements)
        count += len(piece.elements)
        await asyncio.sleep(0)
    rows = await asyncio.to_thread(sorter.sorted)
    if first.kind == "zset":
        rows = await _in_z_order(rows, count, stack.enter_context(Sorter()))
    return pieces_of(first.name, first.kind, first.expires_ms, map(decode, rows))


def _rank(kind: rdb.Kind, element: Any) -> bytes | float:
    return element[1] if kind == "zset" else xxh3_64_digest(element if kind == "set" else element[0])


async def _in_z_order(by_score: Iterator[bytes], count: int, sorter: Sorter) -> Iterator[bytes]:
    """Interleave the bits of each member's positions in the two trees of a sorted set: by score, and by checksum.

    No order suits both trees. In this one, any m of n members that follow each other lie within about √(m n) members
    of each tree.
    """
    decode, rows = msgspec.msgpack.Decoder(tuple[bytes, float]).decode, enumerate(by_score)
    while some := list(islice(rows, PIECE_COUNT_MAX)):
        sorter.extend(
            (_SPREAD[256 * position // count] << 1 | _SPREAD[xxh3_64_digest(decode(data)[0])[0]], data)
            for position, data in some
        )
        await asyncio.sleep(0)
    return await asyncio.to_thread(sorter.sorted)
