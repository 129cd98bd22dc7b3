"""Changes that wait in the parents of leaves are invisible to commands and moves, and spare most writes of pages."""

import asyncio
import random

import pytest

from quorate.base.common.limits import PageLimits
from quorate.base.datatypes import rows
from quorate.base.datatypes.pages.page import NUMBER_BYTES, Page
from quorate.node.store import Limits, moves, transaction
from quorate.node.store.range_pages.move_source import MoveSource
from quorate.node.store.state.page_audit import audit_pages
from tests.searches import search
from tests.unit.node.store.conftest import Driven

pytestmark = pytest.mark.slow

LINES = ["ZADD z # m#"] * 14 + [
    "ZADD z GT CH # m# # m#",
    "ZINCRBY z # m#",
    "ZREM z m# m#",
    "ZPOPMIN z",
    "ZRANK z m#",
    "ZSCORE z m#",
    "ZCOUNT z # #",
    "ZRANGE z # # BYSCORE",
]
RARE = [
    "ZREMRANGEBYSCORE z # #",
    "ZREMRANGEBYRANK z 2 -3",
    "ZPOPMAX z 60",
    "COPY z y REPLACE",
    "RENAME y z",
    "ZUNION 2 y z",
]


def patch_count(store):
    pages = [entry.value for entry in store.pages.table.values() if entry and type(entry.value) is Page]
    return sum(len(value) > NUMBER_BYTES for page in pages if page.height for value in page.values)


def members_in(copied, head, number):
    page = rows.decode_page(copied[rows.RESERVED + head.file.id + number])
    return [key for child in page.values for key in members_in(copied, head, child)] if page.height else page.keys


@pytest.mark.parametrize("seed", search(range(30), quick_count=2))
def test_patches_change_no_reply_and_no_moved_row(seed):
    rng, seen_count = random.Random(seed), 0
    limits = Limits(pages=PageLimits(whole_count_max=0, cell_count_max=rng.choice([4, 7])), cache_bytes_max=40_000)
    paged, whole = Driven(limits), Driven(Limits(pages=None))
    source, copied = MoveSource([paged.store], moves.Move(0, b""), 0, lambda: False), {}

    def draw():
        first, *rest = rng.choice(RARE if rng.random() < 0.015 else LINES).split("#")
        return paged.command(first + "".join(f"{rng.randrange(400)}{part}" for part in rest))

    for step in range(1, 1_200):
        undone = transaction(0, [], [draw(), draw(), paged.command("NOTHING")], is_atomic=True)
        command = undone if step % 9 == 0 else draw()
        assert paged.send(command) == whole.send(command)
        if step % 40 == 0 and (stored := source.row(b"z")):
            seen_count += patch_count(paged.store)
            keys = [*source.changed, *(key for span in source.found for key in source.keys(*span, 10**6))]
            source.changed, source.found = {}, []
            copied |= {key: source.row(key) for key in keys}
            head, expected = rows.head_in(stored), whole.ask("ZRANGE z 0 -1")
            assert [key[9:] for key in members_in(copied, head, head.ranks.root)] == expected
            assert sorted(key[6:] for key in members_in(copied, head, head.names.root)) == sorted(expected)
            asyncio.run(paged.store.checkpoint())
            assert not audit_pages(paged.store, is_deep=True)
    assert seen_count > 50
    asyncio.run(paged.store.checkpoint())
    paged.restart()
    assert paged.ask("ZRANGE z 0 -1 WITHSCORES") == whole.ask("ZRANGE z 0 -1 WITHSCORES")


@pytest.mark.parametrize(("cluster_format", "page_counts"), [(3, range(100, 200)), (4, range(40))])
def test_scattered_members_change_few_pages(cluster_format, page_counts):
    driven, rng = Driven(Limits(pages=PageLimits(cell_count_max=64))), random.Random(1)
    driven.store.format = cluster_format
    for count in (4_500, 700, *[1] * 80):
        driven.do("ZADD z" + "".join(f" {rng.random()} {rng.random()}" for _ in range(count)))
        if count > 1:
            asyncio.run(driven.store.checkpoint())
    assert len(driven.store.pages.dirty) in page_counts
    assert bool(patch_count(driven.store)) == (cluster_format == 4)
