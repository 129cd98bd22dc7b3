"""Stored rows of format 4 keep their meaning: patches of a sorted set, and the shares, excuses and hangs of a queue.

`python -m tests.releases.test_patches_and_shares` writes them.
"""

import asyncio
import lzma

import msgspec
import pytest

from quorate.base.common.limits import PageLimits
from quorate.base.common.queue_messages import REMOTE_WORKER, hang_key
from quorate.base.datatypes.pages.page import NUMBER_BYTES
from quorate.base.datatypes.pages.patches import reference_for
from quorate.node.store import KeyValueStore, Limits, MemoryBase
from quorate.node.store.queues.dispatch import Dispatch
from tests.releases.trees import HERE
from tests.unit.node.store.test_queue_shares import put_again
from tests.unit.node.store.test_queues import QUEUE, Cluster, Worker

PACKED = HERE / "patches-and-shares-4.xz"
# Small pages, so that a small set has patches.
LIMITS = Limits(database_count=17, system_database=16, pages=PageLimits(whole_count_max=8, cell_count_max=12))
ADDED = [(b"m%d" % (number % 300), number * 7_919 % 1_009) for number in range(400)]


def opened(meta=None, rows=()):
    cluster = Cluster()
    cluster.store, cluster.replica = (KeyValueStore(MemoryBase(meta, rows), LIMITS) for _ in range(2))
    return cluster


@pytest.fixture
def cluster():
    return opened(*msgspec.msgpack.decode(lzma.decompress(PACKED.read_bytes())))


def test_a_sorted_set_with_patches_is_read_and_changed(cluster):
    scores = dict(ADDED)
    for tree in cluster.store.spaces[0].find(b"z").value.trees():
        assert any(len(reference_for(tree, key)) > NUMBER_BYTES for key in tree.keys(0, tree.count))
        tree.check_invariants()
    assert cluster.run(b"ZMSCORE", b"z", *scores) == list(scores.values())
    assert cluster.run(b"ZREMRANGEBYRANK", b"z", b"0", b"99") == 100
    assert cluster.run(b"ZADD", b"z", b"2000", b"last") == 1
    assert cluster.run(b"ZRANGE", b"z", b"0", b"-1") == [*sorted(scores, key=scores.get)[100:], b"last"]


def test_a_queue_keeps_its_shares_excuses_hangs_and_second_runs(cluster):
    late = Worker(cluster)
    assert late.take() == [5]  # the others are kept for the worker that was woken
    cluster.run(b"QUORATE.QEXCUSE", QUEUE, REMOTE_WORKER + b"3")
    queue = Dispatch(cluster.store.spaces[0], QUEUE)
    assert [queue.find(one).loss_count for one in (1, 2, 3)] == [1, 0, 0]  # the first has used up its excuses
    assert queue.find(2).error == b"TimeoutError: here"
    cluster.wall_ms += 60_000
    assert sorted(late.take()) == [1, 2, 3, 6]
    assert (late.end(3), late.taken.deliveries[0].payload) == ([4], b"2")


if __name__ == "__main__":
    new = opened()
    for member, score in ADDED:
        new.run(b"ZADD", b"z", b"%d" % score, member)
    new.put()
    for number in range(4):
        (worker := Worker(new, REMOTE_WORKER + b"%d" % number)).take(1)
        if number < 3:
            new.run(b"QUORATE.QEXCUSE", QUEUE, worker.name)
    assert new.put() + put_again(new, b"1") == worker.take(2)
    put_again(new, b"2")
    new.run(b"SET", hang_key(QUEUE, b"2"), b"here")
    Worker(new).take()
    new.put(2)
    asyncio.run(new.store.checkpoint())
    PACKED.write_bytes(lzma.compress(msgspec.msgpack.encode([new.store.base.meta, [*new.store.base.scan(b"", None)]])))
