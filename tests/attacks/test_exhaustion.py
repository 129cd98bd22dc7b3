"""A client that may write tries to fill the memory or the disks of the nodes."""

import asyncio

import pytest

from quorate.client import Database, RemoteExecutor
from quorate.kernel import seconds
from quorate.kernel.errors import DiskFull
from quorate.node.server import Storage
from quorate.node.storage import DiskBase
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World
from quorate.sim.env import make_env

pytestmark = pytest.mark.slow


def start(world: World, node_count: int = 3, **storage: int) -> tuple[SimCluster, Database]:
    cluster = SimCluster(world, node_count=node_count, storage=Storage(reserve_bytes=0, free_bytes_min=0, **storage))
    cluster.start()
    addresses = [cluster.address_of(place) for place in range(node_count)]
    return cluster, Database(RemoteExecutor(make_env(world.lab), addresses, timeout=seconds(20)))


@pytest.mark.parametrize(
    ("node_count", "args"), [(3, ["COPY", "big", "k", "REPLACE"]), (1, ["SET", "k", bytes(10**6)])]
)
def test_copies_wait_for_slow_checkpoints_but_never_stop(monkeypatch, node_count: int, args: list) -> None:
    is_stuck, write = [False], DiskBase.checkpoint

    async def write_late(*args: object, **options: object) -> None:
        while is_stuck[0]:
            await asyncio.sleep(0.1)
        await write(*args, **options)

    monkeypatch.setattr(DiskBase, "checkpoint", write_late)

    async def main() -> None:
        await db.put("big", bytes(1_000_000))
        for _ in range(2):
            is_stuck[0], times = True, []
            for _ in range(110):
                await db.execute(*args)
                times.append(asyncio.get_running_loop().time())
            # 64 MB pass at once, and then 3.2 MB per second.
            assert times[60] - times[0] < 3
            assert 5 < times[89] - times[69] < 8
            assert all(server.node.first.counters()["checkpoint_waits"] for server in cluster.live().values())
            is_stuck[0] = False
            await asyncio.sleep(3)

    with World(1) as world:
        cluster, db = start(world, node_count, checkpoint_entry_count=25_000, checkpoint_log_bytes=32_000_000)
        world.run(main(), timeout=seconds(600))


def test_above_the_quota_only_deletes_are_accepted() -> None:
    async def main() -> None:
        await db.put("big", bytes(200_000))
        await asyncio.sleep(2)
        with pytest.raises(DiskFull, match=r"more than 100,000 bytes \(storage.state_bytes_max\)"):
            await db.put("small", 1)
        await db.delete("big")
        await asyncio.sleep(3)
        await db.put("small", 1)

    with World(1) as world:
        _, db = start(world, state_bytes_max=100_000)
        world.run(main(), timeout=seconds(600))


def test_leaderless_collections_stay_small(secured) -> None:
    @secured(3, {"carts": {"replication": {"by": "leaderless"}, "prefix": "c:"}})
    async def _(site):
        big = bytes(1_100_000)
        assert [await site.admin(f"HSET c:h {field}", big) for field in "aab"] == [1, 0, "TOOLARGE"]
        assert [await site.admin("SADD c:s", big + end) for end in (b"a", b"b")] == [1, "TOOLARGE"]
