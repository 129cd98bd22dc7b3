"""What FLUSHDB leaves of jobs and runs, depending on the client and on the age of the cluster."""

import asyncio

import pytest

from quorate.client import Connection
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
        assert await after(fleet, db, "FLUSHALL") == (None, 0, 0)

    with World(1) as world:
        fleet = Fleet(world, group_count=group_count)
        fleet.run(main)


def test_flushdb_of_the_python_client_removes_all_keys():
    async def main(db):
        await db.queue("mail").put("ann")
        await db.execute("FLUSHDB")
        return await db.execute("DBSIZE")

    with World(1) as world:
        assert Fleet(world).run(main) == 0


@pytest.mark.parametrize(
    ("line", "job_count", "warning_count"),
    [("FLUSHDB", 0, 2), ("flushdb async", 0, 2), ("FLUSHDB SYNC keepservices", 1, 0), ("FLUSHALL", 0, 0)],
)
def test_the_python_client_warns_of_a_flushdb_that_erases_jobs(line, job_count, warning_count, caplog):
    """The node logs what it has removed, but the author of the program does not read that log."""

    async def main(db):
        await db.queue("mail").put("ann")
        await db.execute(*line.split())
        async with db.transaction() as tx:
            tx.execute(*line.split())
        return (await db.queue("mail").counts()).ready

    with World(1) as world:
        assert Fleet(world).run(main) == job_count
    assert caplog.text.count('execute("FLUSHDB", "KEEPSERVICES")') == warning_count


def test_an_existing_cluster_stays_as_it_is_and_logs_what_was_removed(monkeypatch, caplog):
    def make_node(env, config, **rest):
        node = Node(env, config, **rest)
        node.formats.initial = node.formats.required = 2
        return node

    async def main(db):
        assert await after(fleet, db, "FLUSHDB") == (None, 0, 0)
        assert "2 keys quorate:workflow:*" in caplog.text
        await fleet.cluster.live()[fleet.cluster.leader()].node.formats.finalize()
        await asyncio.sleep(1)
        assert await after(fleet, db, "FLUSHDB") == (None, 0, 0)
        assert await after(fleet, db, "FLUSHDB KEEPSERVICES") == (None, 1, 1)

    monkeypatch.setattr(simulated, "Node", make_node)
    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main)
