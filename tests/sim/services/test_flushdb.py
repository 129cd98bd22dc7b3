"""What a flush leaves of jobs and runs, and who may erase them."""

import asyncio

import msgspec
import pytest

from quorate.client import Connection
from quorate.kernel.errors import QuorateError
from quorate.node.server import Node
from quorate.races.cluster import Fleet
from quorate.races.cluster import cluster as simulated
from quorate.services.workflows import signal, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow


@workflow
async def checkout() -> bool:
    return await signal("approved")


async def after(fleet, db, lines):
    """Return the cached value, the number of jobs and the number of runs after some commands of a Redis client."""
    await db.put("cached", "page")
    await db.queue("mail").put("ann")
    await db.start(checkout, id="order")
    connection = await Connection.open(db.executor.env.streams, fleet.cluster.address_of(1))
    for line in lines.split(";"):
        await connection.request(line.encode().split())
    connection.close()
    return await db.get("cached"), (await db.queue("mail").counts()).ready, len([_ async for _ in db.workflow_runs()])


@pytest.mark.parametrize(
    ("lines", "group_count"), [("FLUSHDB", 3), ("flushdb async", 1), ("MULTI;FlushDB;EXEC", 1), ("FLUSHDB SYNC", 1)]
)
def test_a_new_cluster_keeps_its_services_through_flushdb_and_a_crash(lines, group_count):
    async def main(db):
        assert await after(fleet, db, lines) == (None, 1, 1)
        await fleet.strike("crash leader", None)
        db.workflow_worker(checkout)
        await db.workflow_run(checkout, "order").signal("approved")
        assert await db.workflow_run(checkout, "order") is True
        assert await after(fleet, db, "FLUSHALL") == (None, 2, 1)
        erase = f"AUTH admin {simulated.ADMIN_PASSWORD};QUORATE.ERASE SERVICES"
        assert await after(fleet, db, erase) == (None, 0, 0)

    with World(1) as world:
        fleet = Fleet(world, group_count=group_count)
        fleet.run(main)


@pytest.mark.parametrize("line", ["FLUSHDB", "flushdb async", "FLUSHALL", "EVAL redis.call('flushall') 0"])
def test_the_python_client_keeps_the_services_too(line):
    async def main(db):
        await db.queue("mail").put("ann")
        await db.put("cached", "page")
        await db.execute(*line.split())
        async with db.transaction() as tx:
            tx.execute(*line.split())
        return await db.get("cached"), (await db.queue("mail").counts()).ready

    with World(1) as world:
        assert Fleet(world).run(main) == (None, 1)


def test_the_leader_gives_a_cache_its_limit():
    async def main(db):
        await db.put("django:{shop:}::1:page", "text")
        await asyncio.sleep(1)
        return msgspec.json.decode(await db.executor.admin([b"STATUS"]))["counters"]

    with World(1) as world:
        counters = Fleet(world, group_count=3).run(main)
    assert (counters["django_cache_used_bytes"], counters["django_cache_limit_bytes"]) == (226, 1 << 30)


def test_only_an_administrator_erases_the_services():
    async def main(db):
        with pytest.raises(QuorateError, match="AUTH admin"):
            await after(fleet, db, "QUORATE.ERASE SERVICES")
        with pytest.raises(QuorateError, match=r"send QUORATE\.ERASE SERVICES"):
            await after(fleet, db, f"AUTH admin {simulated.ADMIN_PASSWORD};QUORATE.ERASE KEYS")
        assert await after(fleet, db, "PING") == (b"page", 3, 1)

    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main)


def test_an_old_cluster_keeps_its_services_through_flushdb_at_once_and_through_flushall_when_finalized(monkeypatch):
    def make_node(env, config, **rest):
        node = Node(env, config, **rest)
        node.formats.initial = node.formats.required = 6
        return node

    async def main(db):
        assert await after(fleet, db, "FLUSHALL") == (None, 0, 0)
        assert await after(fleet, db, "FLUSHDB") == (None, 1, 1)
        await db.execute("FLUSHDB")
        await fleet.cluster.live()[fleet.cluster.leader()].node.formats.finalize()
        assert await after(fleet, db, "FLUSHALL") == (None, 2, 1)

    monkeypatch.setattr(simulated, "Node", make_node)
    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main)
