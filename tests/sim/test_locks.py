"""Locks on a simulated cluster: holders are paused, killed and cut off, leaders change, clocks drift."""

import asyncio
import random
from typing import Any

import pytest

from quorate.base.env import Env
from quorate.client import Database, LocalExecutor, RemoteExecutor
from quorate.kernel import SECOND, Duration, NodeId
from quorate.kernel.errors import Conflict, Fenced, LeaseLost, QuorateError
from quorate.races.cluster import Fleet, SimCluster
from quorate.services import Client
from quorate.sim import Host, World
from quorate.sim.env import make_env
from tests.searches import search

pytestmark = pytest.mark.slow

RUN_S = 120
DRIFT_PPB = 5_000_000


class Workers:
    """Clients that hold one lock after the other, and note with which token they act and write."""

    def __init__(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        # Tokens in the order of the actions, and (version, token) of every accepted write.
        self.actions: list[int] = []
        self.writes: list[tuple[int, int]] = []
        self.holder: NodeId | None = None
        self.lost_count = 0
        self.fenced_count = 0

    async def main(self, env: Env) -> None:
        """Work forever."""
        addresses = [self.cluster.address_of(place) for place in range(len(self.cluster.hosts))]
        db = Database(RemoteExecutor(env, addresses))
        while True:
            try:
                async with db.lock("job", lease=3) as held:
                    self.holder = env.node
                    await self._work(db, held)
            except LeaseLost:
                self.lost_count += 1
            except QuorateError:
                await asyncio.sleep(0.2)

    async def _work(self, db: Database, held: Any) -> None:
        for _ in range(10):
            if held.remaining:
                self.actions.append(held.fencing_token)
            try:
                version = await db.put("result", held.fencing_token, while_held=held)
                self.writes.append((version, held.fencing_token))
            except Fenced:
                self.fenced_count += 1
            await asyncio.sleep(0.3)


async def disturb(world: World, workers: Workers, hosts: list[Host], dice: random.Random) -> None:
    """Pause, kill and cut off holders for longer than their lease, and stop leaders, one after the other."""
    cluster = workers.cluster
    for _ in range(RUN_S // 6):
        worker = next((host for host in hosts if host.node == workers.holder), hosts[0])
        node = cluster.leader() or NodeId(1)
        match dice.choice(["pause", "kill", "cut off", "stop the leader", "kill both"]):
            case "pause":
                worker.pause()
                await asyncio.sleep(5)
                worker.resume()
            case "kill":
                worker.crash()
                await asyncio.sleep(1)
                worker.restart()
            case "cut off":
                world.partitions.isolate(worker, cluster.hosts)
                await asyncio.sleep(5)
                world.partitions.heal()
            case "stop the leader":
                cluster.host_of(node).crash()
                await asyncio.sleep(3)
                cluster.host_of(node).restart()
            case _:
                worker.crash()
                cluster.host_of(node).crash()
                await asyncio.sleep(1)
                cluster.host_of(node).restart()
                worker.restart()
        await asyncio.sleep(1)


@pytest.mark.parametrize("seed", search(range(4), quick_count=1))
def test_one_client_acts_at_a_time_and_no_former_holder_writes(seed: int) -> None:
    """Tokens grow in the order of actions and of writes, and every failure is followed by a new holder."""
    with World(seed) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()
        workers = Workers(cluster)
        hosts = [world.host(f"worker-{number}") for number in range(4)]
        for number, host in enumerate(hosts):
            host.set_drift(DRIFT_PPB * (number % 3 - 1))
            host.start(workers.main)

        world.run(disturb(world, workers, hosts, random.Random(seed)), timeout=Duration(10 * RUN_S * SECOND))

        count = len(workers.actions)
        world.run_for(Duration(20 * SECOND))
        assert len(workers.actions) > count, "the lock is free again after the last failure"
        assert workers.actions == sorted(workers.actions)
        tokens = [token for _version, token in sorted(workers.writes)]
        assert tokens == sorted(tokens)
        assert len(set(tokens)) > RUN_S / 10
        assert workers.lost_count


def test_a_paused_holder_is_fenced() -> None:
    """It wakes after its lease, writes before its block is cancelled, and the write is refused."""
    with World(5) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()

        async def main() -> None:
            db = Database(RemoteExecutor(make_env(world.lab), [cluster.address_of(0)]))
            former = db.lock("job", lease=1)
            held = await former.acquire()
            former.stop_renewals()
            async with db.lock("job", lease=1) as successor:
                assert successor.fencing_token > held.fencing_token
                with pytest.raises(Fenced):
                    await db.put("x", 1, while_held=held)
                with pytest.raises(Fenced):
                    async with db.transaction(while_held=held) as tx:
                        tx.put("x", 1)
                await db.put("x", 2, while_held=successor)
            assert await db.get("x") == b"2"
            await db.executor.close()

        world.run(main(), timeout=Duration(60 * SECOND))


def test_a_client_that_waits_keeps_its_place() -> None:
    """Even if the holder keeps the lock for many times the lease of the client that waits."""
    with World(7) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()

        async def main() -> None:
            db = Database(RemoteExecutor(make_env(world.lab), [cluster.address_of(0)]))
            order = []

            async def enter(name: str) -> None:
                async with db.lock("job", lease=1):
                    order.append(name)

            async with asyncio.TaskGroup() as group, db.lock("job"):
                group.create_task(enter("first"))
                await asyncio.sleep(6)
                group.create_task(enter("second"))
                await asyncio.sleep(0.5)
            assert order == ["first", "second"]
            await db.executor.close()

        world.run(main(), timeout=Duration(60 * SECOND))


def test_a_semaphore_admits_as_many_clients_as_it_has_places() -> None:
    """Ten clients, three places; a place of a client that is gone is free after its lease."""
    with World(6) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()

        async def main() -> None:
            db = Database(RemoteExecutor(make_env(world.lab), [cluster.address_of(0)]))
            gone = db.semaphore("places", 3, lease=1)
            await gone.acquire()
            gone.stop_renewals()
            inside, most = 0, 0

            async def enter() -> None:
                nonlocal inside, most
                async with db.semaphore("places", 3):
                    inside += 1
                    most = max(most, inside)
                    await asyncio.sleep(0.5)
                    inside -= 1

            await asyncio.gather(*(enter() for _ in range(10)))
            assert most == 3
            await db.executor.close()

        world.run(main(), timeout=Duration(60 * SECOND))


def test_a_release_wakes_only_the_next_client() -> None:
    """Regression: every release made all waiting clients ask again, which overloaded the cluster."""
    with World(8) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()
        takes = 0

        class Counting(RemoteExecutor):
            async def write(self, args: list[bytes]) -> Any:
                nonlocal takes
                takes += args[0] == b"QUORATE.TAKE"
                return await super().write(args)

        async def main() -> None:
            db = Database(Counting(make_env(world.lab), [cluster.address_of(0)]))

            async def enter() -> None:
                async with db.lock("job", lease=60):
                    pass

            await asyncio.gather(*(enter() for _ in range(50)))
            assert takes <= 3 * 50
            await db.close()

        world.run(main(), timeout=Duration(60 * SECOND))


def test_members_of_a_cluster_exclude_each_other() -> None:
    """All embedded members once drew the same holder name, so each of them got the lock."""
    with World(1) as world:
        fleet = Fleet(world)

        async def main(db: Database) -> list[int]:
            await db.put("ready", 1)
            nodes = [server.node for server in fleet.cluster.live().values()]
            locks = [Database(LocalExecutor(node, node.env)).lock("job") for node in nodes]
            return [await db.execute(*lock._request) for lock in locks]

        assert fleet.run(main) == [1, 0, 0]


def test_a_key_that_is_bound_to_a_tenure_ends_with_it() -> None:
    """A client that does not wait leaves no place in the queue, and a former holder cannot bind a key."""

    async def main(db: Database) -> None:
        lock = db.lock("job", lease=1)
        held = await lock.acquire()
        await db.put("owner", "me")
        await db.execute("QUORATE.ATEND", "job", held.fencing_token, "DEL", "owner")
        with pytest.raises(Conflict):
            await db.lock("job", wait=False).acquire()
        await asyncio.sleep(3)
        assert await db.get("owner") == b"me"
        lock.stop_renewals()
        await asyncio.sleep(2)
        assert await db.get("owner") is None
        assert await db.execute("QUORATE.HOLDERS", "job") == []
        with pytest.raises(Fenced):
            await db.execute("QUORATE.ATEND", "job", held.fencing_token, "DEL", "owner")

    with World(1) as world:
        Fleet(world).run(main)


def test_candidates_wait_through_an_outage_and_the_leader_can_be_looked_up() -> None:
    """The name of a leader ends with its lease."""

    async def lead(db: Client) -> None:
        async with db.leadership("reports", str(db.executor.env.node), lease=3):
            await asyncio.Event().wait()

    async def main(db: Client) -> None:
        for node in fleet.cluster.hosts:
            node.crash()
        await asyncio.sleep(30)
        for node in fleet.cluster.hosts:
            node.restart()
        while candidates:
            await asyncio.sleep(8)
            candidates.pop(await db.leader("reports")).crash()
        await asyncio.sleep(8)
        assert await db.leader("reports") is None

    with World(1) as world:
        fleet = Fleet(world)
        candidates = {str(host.node): host for host in fleet.start(lead, 2)}
        fleet.run(main)
