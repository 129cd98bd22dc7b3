"""A short disk on one node used to stop all writes: leadership stayed there, and deletes were refused too."""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any

import msgspec
import pytest

from quorate.client import Database, RemoteExecutor
from quorate.kernel import Duration, NodeId, seconds
from quorate.kernel.errors import DiskFull
from quorate.node.server import Storage
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World
from quorate.sim.env import make_env

pytestmark = pytest.mark.slow

FLOOR_BYTES = 200_000
VALUE = b"x" * 5_000


class Town:
    """Three nodes whose disks can be made small."""

    def __init__(self, world: World) -> None:
        storage = Storage(segment_bytes_max=64 << 10, reserve_bytes=0, free_bytes_min=FLOOR_BYTES)
        self.world = world
        self.cluster = SimCluster(world, node_count=3, storage=storage)
        self.cluster.start()
        addresses = [self.cluster.address_of(place) for place in range(3)]
        self.db = Database(RemoteExecutor(make_env(world.lab), addresses, timeout=seconds(20)))

    def leave_free(self, node: NodeId, free_bytes: int) -> None:
        disk = self.cluster.host_of(node).disk
        disk.policy = msgspec.structs.replace(disk.policy, capacity_bytes=disk.used_bytes + free_bytes)

    def run(self, main: Coroutine[Any, Any, None]) -> None:
        self.world.run(main, timeout=Duration(600 * 10**9))


async def until(is_so: Callable[[], Any]) -> None:
    for _ in range(300):
        if is_so():
            return
        await asyncio.sleep(0.1)
    raise AssertionError("it never became so")


def test_a_leader_that_is_short_of_space_hands_over_and_writes_go_on(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    with World(5) as world:
        town = Town(world)

        async def main() -> None:
            await town.db.put("before", 1)
            first = town.cluster.leader()
            assert first is not None
            caplog.clear()
            town.leave_free(first, FLOOR_BYTES // 2)
            await until(lambda: town.cluster.leader() != first)
            for number in range(20):
                await town.db.put(f"k{number}", "small")
            info = town.cluster.live()[first].node.info()
            assert (info.counters["disk_is_short"], info.write_refusal) == (1, None)
            # One line on each node for the new leader, and one on the node that is short.
            lines = [record.message for record in caplog.records]
            assert sum("leads in term" in line for line in lines) == 3
            assert sum("is short of space" in line for line in lines) == 1

        town.run(main())


def test_when_all_are_short_deletes_work_and_bring_writes_back() -> None:
    with World(6) as world:
        town = Town(world)

        async def main() -> None:
            for number in range(100):
                await town.db.put(f"k{number}", VALUE)
            for node in town.cluster.live():
                town.leave_free(node, FLOOR_BYTES // 2)
            await asyncio.sleep(1)
            with pytest.raises(DiskFull, match="deletes and reads still work, nothing was done"):
                await town.db.put("new", VALUE)
            assert await town.db.get("k1") == VALUE
            assert await town.db.execute("expire", "k1", 1) == 1
            async with town.db.transaction() as t:
                t.delete("k2")
            for number in range(3, 100):
                await town.db.delete(f"k{number}")
            await until(lambda: all(node.node.info().write_refusal is None for node in town.cluster.live().values()))
            await town.db.put("new", VALUE)
            # `k1` has expired meanwhile, which also takes a command in the log.
            assert await town.db.execute("dbsize") == 2

        town.run(main())


def test_a_follower_whose_disk_is_full_loses_nothing_and_comes_back() -> None:
    with World(7) as world:
        town = Town(world)

        async def main() -> None:
            await town.db.put("before", 1)
            follower = next(node for node in town.cluster.live() if node != town.cluster.leader())
            town.leave_free(follower, 50_000)
            for number in range(100):
                await town.db.put(f"k{number}", VALUE)
            behind = town.cluster.live()[follower].node
            assert behind.wal.is_full
            assert "no space is left on this node's disk" in str(behind.info().write_refusal)
            town.leave_free(follower, 1 << 30)
            await until(lambda: behind.first.state.key_counts()[0] == 101)
            await until(lambda: behind.info().write_refusal is None)

        town.run(main())
