"""Wrong clocks delete nothing. docs/contributing/automatic-deletions.md lists every deletion, with its tests."""

import asyncio

import pytest

from quorate.kernel import seconds
from quorate.node.server import Keyspace, Replication
from quorate.services.objects.payloads import Payloads
from quorate.services.workflows import repair, workflow
from quorate.services.workflows.records import Records
from tests.sim.test_backup_accidents import following
from tests.sim.test_backups import simulated
from tests.sim.test_wrong_clocks import RANGES, simulate

pytestmark = pytest.mark.slow

MONTH_S = 30 * 86_400


@workflow(name="short")
async def short() -> str:
    return "done"


async def fill(db):
    """Store one thing of each kind that has a retention. Return a function that uses and checks them all."""
    calls = []

    @db.once(key="charge:{order}", keep="1d")
    async def charge(order: int) -> None:
        calls.append(order)

    async def work(job):
        if job.payload == "bad":
            raise ValueError
        return "sent"

    mail = db.queue("mail", keep_results="1h", attempts=1)
    mail.worker()(work)
    db.workflow_worker(short)
    sent = await mail.put("good", key="once")
    await mail.put("bad")
    run = await db.start(short, id="run")
    orders = db.stream("orders", keep="7d", partitions=1)
    await orders.append("paid", id="first")
    await charge(1)
    files = db.objects("files")
    await files.put("deleted", bytes(1_100_000))
    await files.delete("deleted")
    await db.put("session", "ann", ttl=3_600)
    shop = db.ranges("shop")
    version = await shop.put("price", "old")
    await shop.put("price", "new")
    await asyncio.sleep(1)

    async def check():
        assert await db.get("session") == b"ann"
        assert await mail.result(sent, str) == "sent"
        assert await mail.put("good", key="once") == sent
        assert (await mail.counts()).failed == 1
        await repair.Sweep(Records(db, "short")).run()
        assert await run.result() == "done"
        await orders.append("again", id="first")
        assert [event.payload async for event in orders.read()] == ["paid"]
        await charge(1)
        assert calls == [1]
        assert await files.collect() == 0
        assert await shop.get("price", as_of=version) == b"old"

    return check


@pytest.mark.parametrize(("who", "span_s"), [("client", 15), ("leader", 15), ("all nodes", 5)])
def test_a_clock_that_is_a_month_ahead_ends_no_retention(who, span_s):
    async def main(bed):
        check = await fill(bed.db)
        leader = bed.cluster.host_of(bed.cluster.leader())
        for step_s, wait_s in ((MONTH_S, span_s), (-MONTH_S, 1)):
            for host in {"client": [bed.world.lab.host], "leader": [leader], "all nodes": bed.hosts}[who]:
                host.jump_wall(seconds(step_s))
            await asyncio.sleep(wait_s)
            await check()
        assert (await bed.db.workflow_counts())["short"]["succeeded"] == 1

    simulate(main, keyspaces=RANGES)


def test_a_wrong_time_that_all_nodes_believe_deletes_nothing_without_a_retention():
    async def main(bed):
        db = bed.db
        large = "x" * 1_100_000
        await db.objects("files").put("kept", large.encode())
        await db.queue("mail").put(large)
        await db.stream("ledger", keep=None).append("paid")
        await db.ranges("shop").put("price", "new")
        for step_s in (MONTH_S, -MONTH_S):
            bed.jump(step_s)
            await asyncio.sleep(15)
            await db.objects("files").collect()
            await Payloads(db, b"mail")._chunks_of(db).collect()
        payloads = asyncio.Queue()

        @db.queue("mail").worker()
        async def work(job):
            payloads.put_nowait(job.payload)

        assert await asyncio.wait_for(payloads.get(), 5) == large
        assert await db.objects("files").get("kept") == large.encode()
        assert [event.payload async for event in db.stream("ledger", keep=None).read()] == ["paid"]
        assert await db.ranges("shop").get("price") == b"new"

    simulate(main, 1, keyspaces=RANGES)


def test_a_wrong_time_that_all_nodes_believe_brings_no_deleted_key_back():
    async def main(bed):
        await bed.ask("SET k:deleted v")
        await asyncio.sleep(0.5)
        bed.hosts[2].crash()
        await bed.ask("DEL k:deleted")
        for step_s, wait_s in ((MONTH_S, 15), (-MONTH_S, 2)):
            bed.jump(step_s)
            await asyncio.sleep(wait_s)
        assert [bed.node(host).keyspaces["k"].counters()["tombstones"] for host in bed.hosts[:2]] == [1, 1]
        bed.hosts[2].restart()
        await asyncio.sleep(3)
        assert await bed.ask("GET k:deleted") is None

    simulate(main, keyspaces={"k": Keyspace(prefix="k:", replication=Replication(by="leaderless", read="all"))})


@simulated(node_count=1)
async def test_what_a_believed_wrong_time_expires_stays_in_the_backups(bed):
    async with following(bed, every_s=5):
        before = await bed.run("SET session 1 EX 3600")
        await asyncio.sleep(1)
        for step_s, wait_s in ((MONTH_S, 17), (-MONTH_S, 2)):
            bed.cluster.hosts[0].jump_wall(seconds(step_s))
            await asyncio.sleep(wait_s)
            assert await bed.db.get("session") is None
    assert await bed.keys(bed.timeline.before(before)) == {"session": 1}


def test_a_backup_from_the_future_is_a_problem():
    async def main(bed):
        node = bed.node(bed.hosts[0])
        await node.members.run([b"SET", b"backup:backup", b"%d" % (bed.date(MONTH_S) * 1_000)])
        assert "dated in the future" in node.info().backup_problems[0]

    simulate(main, 1)
