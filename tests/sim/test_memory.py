"""One limit for the memory of all groups of a node, and bulk work that needs no further writes."""

import asyncio

import pytest

from quorate.client import Database, LocalExecutor, RemoteExecutor
from quorate.kernel import seconds
from quorate.node.server import Storage
from quorate.node.storage import DiskBase
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World
from quorate.sim.env import make_env

pytestmark = pytest.mark.slow

LIMIT = 16 << 20
STORAGE = Storage(reserve_bytes=0, free_bytes_min=0, memory_bytes_max=LIMIT)


def run(main, group_count=1):
    with World(1) as world:
        cluster = SimCluster(world, node_count=1, group_count=group_count, storage=STORAGE)
        cluster.start()
        db = Database(RemoteExecutor(make_env(world.lab), [cluster.address_of(0)], timeout=seconds(20)))

        async def started():
            await db.put("up", 1)
            await main(db, next(iter(cluster.live().values())).node)

        world.run(started(), timeout=seconds(600))


@pytest.fixture
def slow_checkpoints(monkeypatch):
    write = DiskBase.checkpoint

    async def write_slowly(*args, **options):
        await asyncio.sleep(1)
        await write(*args, **options)

    monkeypatch.setattr(DiskBase, "checkpoint", write_slowly)


@pytest.mark.parametrize("place", [0, 1])
def test_a_deep_pipeline_waits_for_checkpoints_but_another_client_does_not(slow_checkpoints, place):
    with World(1) as world:
        cluster = SimCluster(world, node_count=3, storage=STORAGE)
        cluster.start()
        env = make_env(world.lab)
        loader, other = (
            Database(RemoteExecutor(env, [cluster.address_of(one)], timeout=seconds(60))) for one in (0, place)
        )

        async def load(client):
            for _ in range(12):
                await loader.put(f"k{await loader.execute('INCR', 'n')}", bytes(8_000))

        async def main():
            await asyncio.gather(loader.put("up", 1), other.put("up", 1))
            clock, waits_s = asyncio.get_running_loop().time, []
            loading = asyncio.gather(*map(load, range(100)))
            while not loading.done():
                began_at = clock()
                await other.put("probe", 1)
                waits_s.append(clock() - began_at)
                await asyncio.sleep(0.02)
            await loading
            assert await other.get("n") == b"1200"
            assert sorted(waits_s)[-3] < 0.1, "only two large batches are in flight when writes are first held"

        world.run(main(), timeout=seconds(600))


def test_changes_and_caches_of_all_groups_stay_within_the_limit_without_long_waits(slow_checkpoints):
    async def main(db, node):
        clock, used, waits_s = asyncio.get_running_loop().time, [], []
        for number in range(450):
            began_at = clock()
            await db.execute("SET", f"k{number}", bytes(20_000))
            waits_s.append(clock() - began_at)
            used.append(sum(one.changed_bytes for one in node.replicas.values()))
        await asyncio.sleep(3)
        assert LIMIT // 2 < max(used) < 0.85 * LIMIT
        assert max(waits_s) < 0.15
        assert LIMIT // 8 < sum(one.state.cache.clean_bytes for one in node.replicas.values()) <= LIMIT // 2

    run(main, group_count=3)


def test_a_mass_expiry_ends_soon_and_frees_the_disk_without_further_writes():
    async def main(db, node):
        await db.execute("EVAL", "for i = 1, 3000 do redis.call('SET', i, ARGV[1], 'PX', 2000) end", 0, bytes(1_500))
        await asyncio.sleep(1)
        assert node.first.base.usage.used_bytes > 4 << 20
        while node.first.state.key_count > 3_000:
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.3)  # one TICK per interval would have removed 1,400 keys
        assert node.first.state.key_count == 1
        await asyncio.sleep(6)
        assert node.first.base.usage.used_bytes < 10_000

    run(main)


def test_a_large_flush_reaches_watches_in_the_process(monkeypatch):
    monkeypatch.setattr("quorate.node.store.commands.flush.LISTED_COUNT_MAX", 100)

    async def main(db, node):
        executor, few, many = LocalExecutor(node, node.env), [], []
        await db.execute("MSET", "config:a", 1, *(word for one in range(1_001) for word in (f"cache:{one}", 1)))
        await executor.watch(b"cache:", many.append)
        await executor.watch(b"config:", few.append)
        await db.execute("FLUSHDB")
        assert ([(one.key, one.kind) for one in few], many) == ([(b"config:a", "delete")], [None])

    run(main)
