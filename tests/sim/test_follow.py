"""Following keys on a simulated cluster: whatever fails, the follower ends with the state of the store."""

import asyncio

import pytest

from quorate.client import Database, Item, RemoteExecutor
from quorate.kernel import SECOND, Duration, seconds
from quorate.kernel.errors import QuorateError
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World
from quorate.sim.env import make_env
from tests.searches import search

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", search(range(3), quick_count=1))
def test_a_follower_ends_with_the_state_of_the_store(seed: int) -> None:
    """Nodes crash, and are cut off for long enough to need a snapshot. Removed keys are reported too."""
    with World(seed) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()
        dice = world.choices.random("test")
        seen: dict[bytes, Item] = {}

        async def follow(db: Database) -> None:
            async for item in db.follow("k"):
                assert seen.get(item.key) != item, "every state is reported once"
                seen[item.key] = item

        async def write(db: Database) -> None:
            for number in range(600):
                key = f"k{dice.randrange(20)}"
                try:
                    await (db.delete(key) if dice.random() < 0.3 else db.put(key, number))
                except QuorateError:
                    await asyncio.sleep(0.1)
                await asyncio.sleep(0.02)

        async def disturb() -> None:
            for _ in range(5):
                host = dice.choice(cluster.hosts)
                if dice.random() < 0.5:
                    host.crash()
                    await asyncio.sleep(1)
                    host.restart()
                else:
                    world.partitions.isolate(host, cluster.hosts)
                    await asyncio.sleep(3)
                    world.partitions.heal()
                await asyncio.sleep(0.5)

        async def main() -> None:
            addresses = [cluster.address_of(place) for place in range(3)]
            db = Database(RemoteExecutor(make_env(world.lab), addresses, timeout=seconds(5)))
            await db.put("other", 1)
            following = asyncio.create_task(follow(db))
            await asyncio.gather(write(db), disturb())
            await asyncio.sleep(10)
            present = {key: item for key, item in seen.items() if item.version}
            assert present == {item.key: item async for item in db.scan("k")}
            assert not following.done()
            await db.close()
            await following

        world.run(main(), timeout=Duration(300 * SECOND))


def test_a_watch_on_a_follower_does_not_wait_for_a_heartbeat() -> None:
    """Locks, jobs and results are handed over by watches, after which the cluster is often idle."""
    with World(1) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()

        async def main() -> None:
            await asyncio.sleep(3)
            leader = (cluster.leader() or 0) - 1
            writer, watcher = (
                Database(RemoteExecutor(make_env(world.lab), [cluster.address_of(place % 3)]))
                for place in (leader, leader + 1)
            )
            async with watcher.watch("k") as changes:
                for _ in range(20):
                    await asyncio.sleep(0.013)
                    await writer.put("k", 1)
                    written_at = world.now
                    await anext(changes)
                    assert world.now - written_at < SECOND // 100

        world.run(main(), timeout=seconds(60))
