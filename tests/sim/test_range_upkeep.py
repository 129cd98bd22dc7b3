"""Ranges follow their load, and leave nodes that stay down, without an operator."""

import asyncio
import logging
from collections import Counter

import pytest

from quorate.node.server import Keyspace, Placement, Replication, Timing
from quorate.node.server.ranges import steward
from tests.sim.test_backups import simulated

pytestmark = pytest.mark.slow

KEYS = "abcdef"
SHOP = {"shop": Keyspace(Placement("range", split_at=tuple(KEYS[1:])))}
TIMING = Timing(election_timeout_ms=1_200, heartbeat_interval_ms=400, replace_after_ms=10_000)


def part_of(bed, node=None):
    return bed.cluster.live()[node or bed.cluster.leader()].node.keyspaces["shop"]


def placement(bed):
    return [report.voters for report in part_of(bed).ranges()]


def copies(bed):
    return Counter(node for voters in placement(bed) for node in voters)


async def write_all(bed, value):
    await asyncio.gather(*(bed.db.ranges("shop").put(key, value) for key in KEYS))


async def balanced(bed):
    await asyncio.sleep(18)
    assert sorted(copies(bed).values()) == [3, 3, 4, 4, 4]
    return [node for node in bed.cluster.live() if node != bed.cluster.leader()]


@simulated(node_count=5, keyspaces=SHOP, timing=TIMING)
async def test_five_nodes_lose_two_one_after_the_other_and_one_returns(bed, caplog):
    caplog.set_level(logging.INFO, "quorate.ranges")
    first = (await balanced(bed))[0]
    await write_all(bed, 1)
    before = placement(bed)
    bed.cluster.host_of(first).crash()
    await asyncio.sleep(8)
    assert placement(bed) == before
    assert part_of(bed).counters()["ranges_degraded"] == copies(bed)[first]
    assert part_of(bed).placement()[-1].endswith("copies; they are replaced after 10 s")
    await asyncio.sleep(10)
    assert (copies(bed)[first], part_of(bed).counters()["ranges_degraded"]) == (0, 0)
    assert f"node {first} is unreachable for 10 s; replacing its copies" in caplog.text

    bed.cluster.host_of(second := bed.cluster.leader()).crash()
    await asyncio.sleep(6)
    assert await bed.db.ranges("shop").get_many(list(KEYS)) == [b"1"] * 6
    await write_all(bed, 2)
    await asyncio.sleep(14)
    assert copies(bed) == dict.fromkeys({1, 2, 3, 4, 5} - {first, second}, 6)

    bed.cluster.host_of(first).restart()
    await asyncio.sleep(15)
    assert sorted(copies(bed).values()) == [4, 4, 5, 5]
    assert part_of(bed, first).copies.held.keys() == {one.id for one in part_of(bed).ranges() if first in one.voters}
    assert await bed.db.ranges("shop").get_many(list(KEYS)) == [b"2"] * 6


@simulated(node_count=5, keyspaces=SHOP, timing=TIMING)
async def test_restarts_and_one_broken_link_copy_nothing(bed):
    node = (await balanced(bed))[0]
    host, before = bed.cluster.host_of(node), placement(bed)
    for _ in range(2):
        host.crash()
        await asyncio.sleep(7)
        host.restart()
        await asyncio.sleep(3)
    bed.world.partitions.cut_both(host, bed.cluster.host_of(bed.cluster.leader()))
    await asyncio.sleep(20)
    assert part_of(bed).placement()[-1].endswith("still reach it")
    assert placement(bed) == before


@simulated(node_count=3, keyspaces={"shop": Keyspace(SHOP["shop"].placement, Replication(replicas=1))}, timing=TIMING)
async def test_two_busy_ranges_on_one_node_are_separated_and_stay(bed, monkeypatch):
    monkeypatch.setattr(steward, "_SMOOTHING", 0.2)
    await asyncio.sleep(15)
    busy = [at for at, voters in enumerate(placement(bed)) if voters == placement(bed)[0]]
    assert len(busy) == 2
    seen = []
    for _ in range(20):
        await bed.db.ranges("shop").get_many([f"{KEYS[at]}{number}" for at in busy for number in range(200)])
        await asyncio.sleep(1)
        seen.append(placement(bed))
    assert seen[-1][busy[0]] != seen[-1][busy[1]]
    assert seen[-7:] == [seen[-1]] * 7
