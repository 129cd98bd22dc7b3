"""Sorts what an import writes, so that each write changes few pages of the target.

In the order of the source, each key or member would change a page of its own once the target is large. That page would
be read and written again for each of its elements.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import chain, repeat
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
from xxhash import xxh3_64_digest

from quorate.node.store import rdb
from quorate.node.transfer.pieces import Name, Piece, pieces_of
from quorate.node.transfer.scratch import Sorter

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_key: Final = msgspec.msgpack.Decoder(tuple[Name, rdb.Kind, int, msgspec.Raw]).decode

Step: TypeAlias = tuple[bytes, Piece]
"""A mode of QUORATE.LOAD, and its piece."""


class _Order(NamedTuple):
    """How one tree is filled."""

    key: Callable[[Any], bytes]
    first_mode: bytes = b"REPLACE"
    mode: bytes = b"APPEND"


_ORDERS: Final = {
    "set": [_Order(xxh3_64_digest)],
    "hash": [_Order(lambda pair: xxh3_64_digest(pair[0]))],
    "zset": [_Order(rdb.member_key, b"BEGIN", b"MEMBERS"), _Order(rdb.rank_key, b"RANKS", b"RANKS")],
}


def add_small_key(sorter: Sorter, piece: Piece) -> None:
    """Add a key that has one piece."""
    sorter.extend([(piece.name.key, _encode((piece.name, piece.kind, piece.expires_ms, piece.elements)))])


async def small_keys_in_order(sorter: Sorter) -> Iterator[Piece]:
    """Return what `add_small_key` has added, by key."""
    rows = map(_decode_key, await asyncio.to_thread(sorter.sorted))
    return (Piece(name, kind, ms, rdb.decode_elements(kind, bytes(data))) for name, kind, ms, data in rows)


async def steps_in_order(first: Piece, pieces: Iterator[Piece], stack: ExitStack) -> Iterator[Step]:
    """Return the steps that build a large value. They fill each of its trees from the first page to the last."""
    orders = _ORDERS.get(first.kind)
    if orders is None:
        return zip(chain([b"REPLACE"], repeat(b"APPEND")), pieces, strict=False)
    sorters = [stack.enter_context(Sorter()) for _ in orders]
    for piece in pieces:
        if piece.refusal:
            return iter([(b"REPLACE", piece)])
        encoded = list(map(_encode, piece.elements))
        for sorter, order in zip(sorters, orders, strict=True):
            sorter.extend(zip(map(order.key, piece.elements), encoded, strict=True))
        await asyncio.sleep(0)
    decode, passes = msgspec.msgpack.Decoder(rdb.ELEMENT_TYPES[first.kind]).decode, list[Iterator[Step]]()
    for sorter, order in zip(sorters, orders, strict=True):
        elements = map(decode, await asyncio.to_thread(sorter.sorted))
        modes = chain([order.first_mode], repeat(order.mode))
        passes.append(zip(modes, pieces_of(first.name, first.kind, first.expires_ms, elements), strict=False))
    return chain.from_iterable(passes)
