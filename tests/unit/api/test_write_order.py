"""An import writes in an order in which neighbouring elements share pages."""

import asyncio
import random
from contextlib import ExitStack

import pytest

from quorate.api.transfer import write_order
from quorate.api.transfer.pieces import Name, Piece, pieces_of
from quorate.api.transfer.scratch import Sorter
from quorate.store import rdb
from quorate.store.pages.names import key_of

COUNT, PAGE_COUNT = 20_000, 10


def ordered(kind, elements):
    async def main():
        pieces = list(pieces_of(Name(0, b"k"), kind, 0, elements))
        with ExitStack() as stack:
            return [piece.elements for piece in await write_order.members_in_order(pieces[0], iter(pieces), stack)]

    return asyncio.run(main())


def changed_page_count(pieces, key):
    """Return how many pages the pieces change in a tree with this order, if each piece is counted alone."""
    pages = {one: place // PAGE_COUNT for place, one in enumerate(sorted(sum(pieces, []), key=key))}  # noqa: RUF017
    return sum(len({pages[one] for one in piece}) for piece in pieces)


@pytest.mark.slow
def test_the_pieces_of_a_sorted_set_change_few_pages_of_both_trees():
    rng = random.Random(1)
    members = [(b"%d" % number, rng.expovariate(1)) for number in range(COUNT)]
    members += [(b"low", float("-inf")), (b"high", float("inf")), (b"zero", -0.0)]
    pieces = ordered("zset", members)
    assert sorted(map(repr, (one for piece in pieces for one in piece))) == sorted(map(repr, members))
    for key in (lambda one: key_of(one[0]), lambda one: one[1]):
        assert changed_page_count(pieces, key) < 0.55 * COUNT  # in a random order: 0.8


def test_small_keys_come_back_unchanged_and_in_order():
    entry = [rdb.EntryRecord((1, 0), [b"f", b"v"]), rdb.IdsRecord((1, 0), (0, 0), 1)]
    pieces = [
        Piece(Name("named", b"\xff"), "zset", 5, [(b"m", 1.5)]),
        Piece(Name(3, b"b"), "stream", 0, entry),
        Piece(Name(3, b"a"), "string", 0, [b"first"]),
        Piece(Name(3, b"a"), "string", 0, [b"second"]),
    ]
    with Sorter() as sorter:
        for piece in pieces:
            write_order.add_small_key(sorter, piece)
        found = list(asyncio.run(write_order.small_keys_in_order(sorter)))
    assert found == [pieces[2], pieces[3], pieces[1], pieces[0]]
