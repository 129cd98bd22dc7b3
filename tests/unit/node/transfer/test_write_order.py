"""An import writes in an order in which neighbouring elements share pages."""

import asyncio
import random
from contextlib import ExitStack
from math import inf

import pytest

from quorate.base.datatypes.pages.names import key_of
from quorate.kernel import LogIndex
from quorate.node.store import Command, KeyValueStore, MemoryBase, rdb
from quorate.node.transfer import write_order
from quorate.node.transfer.keyspaces import load_command
from quorate.node.transfer.pieces import Name, Piece, pieces_of
from quorate.node.transfer.scratch import Sorter


def steps(kind, elements):
    async def main():
        pieces = list(pieces_of(Name(0, b"k"), kind, 0, elements))
        with ExitStack() as stack:
            found = await write_order.steps_in_order(pieces[0], iter(pieces), stack)
            return [(mode, piece.elements) for mode, piece in found]

    return asyncio.run(main())


def changed_row_count(count):
    """Return how many rows the pieces of a sorted set change, if each piece is counted alone."""
    rng, store, total = random.Random(1), KeyValueStore(MemoryBase()), 0
    members = [(b"%d" % number, rng.expovariate(1)) for number in range(count)]
    members += [(b"low", -inf), (b"high", inf), (b"zero", -0.0), (b"", 0.0), (b"negative", -1.5)]
    for index, (mode, elements) in enumerate(steps("zset", members), 1):
        changed = set()
        store.pages.on_write = changed.add
        command = Command(0, load_command(b"k", mode, Piece(Name(0, b"k"), "zset", 0, elements), 0))
        assert store.apply(LogIndex(index), 1, [command]) == [1]
        total += len(changed)
    assert store.query(Command(0, b"ZRANGE k 0 -1".split()), 1) == [
        one for _, one in sorted((b, a) for a, b in members)
    ]
    return total


@pytest.mark.slow
def test_the_pages_that_a_sorted_set_changes_grow_as_the_set_does():
    assert changed_row_count(50_000) < 11 * changed_row_count(5_000)


@pytest.mark.parametrize("kind", ["set", "hash", "list"])
def test_other_collections_replace_a_key_and_then_append_in_the_order_of_their_tree(kind):
    names = [b"%d" % number for number in range(2_500)]
    found = steps(kind, [(name, b"v") for name in names] if kind == "hash" else names)
    assert [mode for mode, _ in found] == [b"REPLACE", b"APPEND", b"APPEND"]
    written = [one[0] if kind == "hash" else one for _, elements in found for one in elements]
    assert written == (names if kind == "list" else sorted(names, key=key_of))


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
