"""Versions of workflows, attributes of runs, and a cancel in a transaction."""

import asyncio
import contextlib

import pytest

from quorate.base.common.queue_messages import key_of, parts_prefix
from quorate.kernel.errors import UsageError
from quorate.node.store.access import User
from quorate.races.cluster import Fleet
from quorate.services.workflows import (
    Failed,
    continue_as_new,
    signal,
    sleep,
    step,
    workflow,
)
from quorate.sim import World
from quorate.sqlalchemy import connection_of
from tests.searches import search
from tests.sim.services import test_tickets

pytestmark = pytest.mark.slow


@pytest.fixture(params=search([1, 3], quick_count=1), ids=["one group", "three groups"])
def fleet(request):
    with World(1) as world:
        yield Fleet(world, group_count=request.param)


def now():
    return asyncio.get_running_loop().time()


def order_of(version, continues=(), **options):
    @workflow(name="order", version=version, continues=continues, **options)
    async def order() -> list[int]:
        first = await note(version)
        await sleep(1)
        if await signal("go") == "again":
            continue_as_new()
        return [first, await note(version)]

    return order


@step
async def note(version: int) -> int:
    return version


async def rows(db):
    return [tuple(one[1:]) for one in await db.workflow_versions("order")]


def test_each_run_stays_with_the_workers_of_its_version(fleet):
    old, new = order_of(1), order_of(2)

    async def main(db):
        worker = db.workflow_worker(old)
        db.workflow_worker(new)
        runs = [await db.start(flow) for flow in (old, new) * 4]
        await asyncio.sleep(3)
        assert await rows(db) == [(1, 4, 1), (2, 4, 1)]
        await worker.stop()
        for run in runs:
            await run.signal("go")
        assert [await run for run in runs[1::2]] == [[2, 2]] * 4
        await asyncio.sleep(20)
        assert await rows(db) == [(1, 4, 0), (2, 0, 1)]
        assert "no worker runs the workflow 'order'" in (await runs[0].info()).reason
        db.workflow_worker(order_of(3, continues=[1]))
        assert [await run for run in runs[::2]] == [[1, 3]] * 4

    fleet.run(main)


def test_a_later_version_alone_is_listed_has_its_timeout_and_says_that_it_lacks_workers(fleet):
    new = order_of(2, timeout=10)

    @workflow
    async def parent() -> None:
        await new()

    async def main(db):
        db.workflow_worker(order_of(1), parent)
        run = await db.start(parent)
        await asyncio.sleep(2)
        assert "child workflow 'order' in version 2" in (await run.info()).reason
        assert sorted(await db.workflow_counts()) == ["order", "parent"]
        for server in fleet.cluster.live().values():
            assert sorted(server.overview(True).workflows) == ["order", "parent"]
        db.workflow_worker(new)
        with pytest.raises(Failed, match="TimeoutError"):
            await run

    fleet.run(main)


def test_a_run_that_continues_as_new_gets_the_version_of_its_worker_and_keeps_its_timeout(fleet):
    async def main(db):
        worker = db.workflow_worker(order_of(2, continues=[1]))
        run, started_at = await db.start(order_of(1, timeout=60)), now()
        await run.signal("go", "again")
        await asyncio.sleep(5)
        assert await rows(db) == [(1, 0, 1), (2, 1, 1)]
        await worker.stop()
        db.workflow_worker(order_of(2))
        with pytest.raises(Failed, match="TimeoutError"):
            await run
        assert 59 < now() - started_at < 62

    fleet.run(main)


@pytest.mark.parametrize("options", [{"version": 0}, {"version": 2, "continues": [2]}, {"version": 2, "continues": 1}])
def test_impossible_versions_are_refused(options):
    with pytest.raises(UsageError):
        order_of(**options)


def test_attributes_find_runs_and_children_in_each_status(fleet):
    @workflow(keep=50, attributes=lambda tenant, number: {"tenant": tenant, "number": number})
    async def report(tenant: str, number: int = 0) -> None:
        if number == 1:
            await report(tenant)
        if number:
            await signal("go")

    async def found(db, status=None, **attributes):
        infos = db.workflow_runs(status=status, attributes=attributes)
        return sorted([(info.attributes["tenant"], info.attributes["number"]) async for info in infos])

    async def main(db):
        db.workflow_worker(report)
        runs = [await db.start(report, tenant, number=number) for tenant in "ab" for number in (1, 2)]
        await runs[1].signal("go")
        await asyncio.sleep(3)
        assert await found(db, tenant="a") == [("a", "0"), ("a", "1"), ("a", "2")]
        assert await found(db, "running", tenant="a") == [("a", "1")]
        assert await found(db, number=2, tenant="b") == [("b", "2")]
        page = await db.workflow_page(report, attributes={"tenant": "a"}, limit=2)
        assert len((await db.workflow_page(report, attributes={"tenant": "a"}, after=page.next)).runs) == 1
        await asyncio.sleep(60)
        assert await found(db, number=2) == [("b", "2")]
        with pytest.raises(UsageError, match="attribute 'tenant'"):
            await db.start(report, "x" * 200)

    fleet.run(main)


def test_a_cancel_is_applied_only_with_its_transaction_of_the_cluster():
    async def main(db):
        db.workflow_worker(flow := order_of(1))
        run = await db.start(flow)
        with contextlib.suppress(OSError):
            async with db.transaction() as tx:
                await run.cancel_in(tx)
                raise OSError
        await asyncio.sleep(3)
        assert await run.status() == "running"
        async with db.transaction() as tx:
            await run.cancel_in(tx)
        with pytest.raises(Failed, match="Cancelled"):
            await run

    with World(1) as world:
        Fleet(world).run(main)


def test_a_cancel_commits_with_rows_of_postgresql_and_may_come_twice():
    async def story(shop, db):
        engine, _, deliver = shop.connect(db)
        shop.fleet.start(shop.work)
        run = await db.start(deliver, 1)
        for commits, status in ((False, "running"), (True, "cancelled"), (True, "cancelled")):
            async with engine.connect() as sql:
                await sql.begin()
                await run.cancel_in(await connection_of(sql))
                await (sql.commit if commits else sql.rollback)()
            await asyncio.sleep(5)
            assert await run.status() == status
        assert await shop.count("quorate_tickets WHERE state = 'failed'") == 0

    test_tickets.run(story)


def test_the_rule_for_a_workflow_covers_the_queues_of_its_versions_and_no_other_workflow():
    user, own = User("ann", ["workflow=order"]), key_of("workflow.order{v2}")
    assert user.may("W", own)
    assert user.may("W", parts_prefix(own) + b"worker:1")
    assert not user.may("R", key_of("workflow.orders{v2}"))
