"""How many blocks are in progress, and how they are compressed."""

import zlib

from quorate.node.backups.compression import compress, decompress
from quorate.node.backups.postgresql.threads import Window, in_threads


def settled(window, **conditions):
    for _ in range(20):
        window.adapt(**conditions)
    return window.count


def test_a_transfer_takes_idle_cores_and_gives_them_back():
    window = Window(cores=16)
    assert settled(window, item_s=0.1, idle_cores=8) == 10
    assert settled(window, item_s=0.1, idle_cores=1) == 4


def test_a_slow_link_carries_one_block_at_a_time_until_it_recovers():
    window = Window(cores=16)
    assert settled(window, item_s=30, idle_cores=8) == 1
    assert settled(window, item_s=3, idle_cores=8) == 1
    assert settled(window, item_s=0.1, idle_cores=0) == 4


def test_results_keep_their_order_and_few_items_are_taken_ahead():
    taken = []
    items = (taken.append(number) or number for number in range(100))
    for number, result in enumerate(in_threads(lambda item: -item, items)):
        assert result == -number
        assert len(taken) <= number + 11
    assert len(taken) == 100


def test_objects_of_both_compressions_are_read():
    for data in (b"", b"page" * 10_000):
        assert decompress(compress(data)) == decompress(memoryview(zlib.compress(data, 1))) == data
