"""Limits on steps over all workers, and errors that name the time of the next attempt."""

import asyncio
import random
from datetime import UTC, datetime
from itertools import accumulate, pairwise
from typing import NamedTuple

import pytest

from quorate.kernel.errors import UsageError
from quorate.races.cluster import Fleet
from quorate.services import Limit
from quorate.services.workflows import (
    Failed,
    RetryAfter,
    SharedLimit,
    current_step,
    parallel,
    step,
    workflow,
)
from quorate.services.workflows.sent_steps import as_workflows
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow


@pytest.fixture(params=search([1, 3], quick_count=1), ids=["one group", "three groups"])
def fleet(request):
    with World(1) as world:
        yield Fleet(world, group_count=request.param)


def now():
    return asyncio.get_running_loop().time()


class Seen(NamedTuple):
    tenant: str
    page: int
    began_at: float


class Reader:
    """A workflow that reads pages with a step that has limits. All times are those of the simulator."""

    def __init__(self, fleet, *, takes_s=1.0, failing_attempt=0, **limits):
        self.calls, self.changes = [], []
        calls, changes = self.calls.append, self.changes.append
        clock = lambda: fleet.world.now / 1e9  # noqa: E731

        @step(delays=[0.1], **limits)
        async def read_page(tenant: str, page: int) -> int:
            calls(Seen(tenant, page, clock()))
            changes((tenant, 1))
            try:
                await asyncio.sleep(takes_s)
            finally:
                changes((tenant, -1))
            if current_step().number == failing_attempt:
                raise OSError("busy")
            return current_step().number

        @workflow
        async def document(tenant: str, count: int) -> list[int]:
            return await parallel(lambda page: read_page(tenant, page), range(count), concurrency=100, flat=True)

        self.document = document

    async def work(self, db):
        db.workflow_worker(self.document, concurrency=2, lease=3)

    def most_at_once(self, *tenants):
        return max(accumulate(change for tenant, change in self.changes if tenant in tenants))


BY_TENANT = {"group": lambda tenant, _page: tenant, "group_limit": Limit(concurrency=2)}


def test_the_backlog_of_one_tenant_holds_no_place_and_delays_no_other(fleet):
    reader = Reader(fleet, **BY_TENANT)

    async def main(db):
        fleet.start(reader.work, 2)
        large = [await db.start(reader.document, "large", 5) for _ in range(6)]
        await asyncio.sleep(2)
        assert await (await db.start(reader.document, "small", 2)).result(timeout=3) == [1, 1]
        assert [await run for run in large] == [[1] * 5] * 6, "waiting uses no attempt"

    fleet.run(main)
    assert (reader.most_at_once("large"), reader.most_at_once("large", "small")) == (2, 4)


def test_a_rate_counts_each_attempt_and_nothing_else(fleet):
    reader = Reader(fleet, takes_s=0, failing_attempt=1, limit=Limit(rate=4))

    async def main(db):
        fleet.start(reader.work, 2)
        assert await (await db.start(reader.document, "a", 10)) == [2] * 10

    fleet.run(main)
    times = [call.began_at for call in reader.calls]
    assert len(times) == 20
    assert min(later - earlier for earlier, later in zip(times, times[4:], strict=False)) > 0.9
    assert times[-1] - times[0] < 5


def test_a_cancel_ends_the_waiting_steps_at_once_and_leaves_their_rate_to_others(fleet):
    reader = Reader(fleet, takes_s=30, limit=Limit(rate=1, per="1m"))

    async def main(db):
        fleet.start(reader.work, 2)
        run = await db.start(reader.document, "cancelled", 10)
        await asyncio.sleep(3)
        await run.cancel()
        with pytest.raises(Failed, match="Cancelled"):
            await run.result(timeout=3)
        await (await db.start(reader.document, "next", 1)).result(timeout=100)

    fleet.run(main)
    assert [call.tenant for call in reader.calls] == ["cancelled", "next"]


def test_a_cancel_that_meets_the_start_of_an_attempt_is_no_failure_of_a_job(fleet, caplog):
    reader = Reader(fleet, takes_s=0.01, limit=Limit(concurrency=3))

    async def main(db):
        fleet.start(reader.work, 2)
        await asyncio.sleep(2)
        for _ in range(3):
            run, call_count = await db.start(reader.document, "a", 30), len(reader.calls)
            while len(reader.calls) == call_count:
                await asyncio.sleep(0.01)
            await run.cancel()
            with pytest.raises(Failed, match="Cancelled"):
                await run

    fleet.run(main)
    assert [record.getMessage() for record in caplog.records if record.name == "quorate.queues"] == []


@pytest.mark.parametrize("seed", search(range(8), quick_count=1))
def test_limits_hold_while_workers_and_leaders_crash(seed):
    async def main(db):
        fleet.start(reader.work, 2)
        runs = [await db.start(reader.document, tenant, 8) for tenant in "ab"]
        rng = random.Random(seed)
        for fault in ("crash", "crash leader", "partition"):
            await asyncio.sleep(1 + rng.random())
            await fleet.strike(fault, rng.choice(fleet.hosts), length_s=4)
        assert [len(await run) for run in runs] == [8, 8]

    with World(seed) as world:
        fleet = Fleet(world)
        reader = Reader(fleet, limit=Limit(concurrency=3), **BY_TENANT)
        fleet.run(main)
    times = sorted(call.began_at for call in reader.calls if call.tenant == "a")
    assert min(later - earlier for earlier, later in zip(times, times[2:], strict=False)) > 0.9


def test_steps_of_two_workflows_with_their_own_workers_share_the_limits(fleet):
    model, calls = SharedLimit("model", Limit(rate=4), group_limit=Limit(concurrency=1)), []

    def flow_of(name):
        @step(name=name, limit=model, group=lambda tenant: tenant)
        async def ask(tenant: str) -> str:
            calls.append((fleet.world.now / 1e9, tenant))
            await asyncio.sleep(0.5)
            return name

        @workflow(name=name)
        async def flow() -> list[str]:
            return await parallel(ask, "aabcdef")

        return flow

    flows = [flow_of("read"), flow_of("think")]

    async def main(db):
        for flow in flows:
            db.workflow_worker(flow)
        runs = [await db.start(flow) for flow in flows]
        assert [await run for run in runs] == [["read"] * 7, ["think"] * 7]

    fleet.run(main)
    times, of_one = [at for at, _ in calls], [at for at, tenant in calls if tenant == "a"]
    assert len(times) == 14
    assert times[-1] - times[0] < 4, "no worker has had to pass a step on"
    assert min(later - earlier for earlier, later in zip(times, times[4:], strict=False)) > 0.9
    assert min(later - earlier for earlier, later in pairwise(of_one)) >= 0.5


def test_a_second_worker_refuses_another_function_with_the_name_of_a_step_that_has_limits(fleet):
    async def main(db):
        db.workflow_worker(step(name="ask", limit=Limit(rate=1))(now))
        with pytest.raises(UsageError, match="need different names"):
            db.workflow_worker(step(name="ask", limit=Limit(rate=1))(main))

    fleet.run(main)


def test_shared_limits_that_cannot_hold_are_refused():
    model = SharedLimit("now", group_limit=Limit(rate=1))
    shared = step(name="shared", limit=model, group=str)(now)
    for options, reason in (
        ({}, "group and group_limit belong together"),
        ({"group": str, "group_limit": Limit(rate=2)}, "give the group_limit to the SharedLimit"),
        ({"group": str, "workers": "gpu"}, "need the same workers"),
    ):
        with pytest.raises(UsageError, match=reason):
            step(limit=model, **options)(now)
    with pytest.raises(UsageError, match="different limits with the same name"):
        as_workflows([shared, step(limit=Limit(rate=5))(now)])
    with pytest.raises(UsageError, match="needs a limit"):
        SharedLimit("empty")


def test_a_step_with_limits_is_undone_with_its_result(fleet):
    undone = []

    async def release() -> None:
        undone.append(current_step().undoes.result)

    @step(limit=Limit(concurrency=1), undo=release)
    async def reserve() -> int:
        return 7

    @workflow(fail_on=OSError)
    async def order() -> None:
        await reserve()
        raise OSError

    async def main(db):
        db.workflow_worker(order)
        with pytest.raises(Failed, match="OSError"):
            await (await db.start(order))

    fleet.run(main)
    assert undone == [7]


@pytest.mark.parametrize(
    "options",
    [{"group": str}, {"group_limit": Limit(rate=1)}, {"limit": 4}, {"group": "a", "group_limit": Limit(rate=1)}],
)
def test_incomplete_limits_are_refused(options):
    with pytest.raises(UsageError):
        step(**options)(now)


@pytest.mark.parametrize("limit", [None, Limit(concurrency=1)])
def test_an_error_names_the_time_of_the_next_attempt(limit):
    times = []

    @step(attempts=2, retry_on=OSError, limit=limit)
    async def ask() -> None:
        times.append(now())
        raise RetryAfter("120", "too many requests")

    @workflow
    async def flow() -> None:
        await ask()

    async def main(db):
        db.workflow_worker(flow)
        with pytest.raises(Failed, match="RetryAfter: too many requests"):
            await (await db.start(flow))

    with World(1) as world:
        Fleet(world).run(main)
    assert len(times) == 2
    assert 120 <= times[1] - times[0] < 151


@pytest.mark.parametrize("when", [90, "90", "90s", "Thu, 01 Jan 1970 00:01:40 GMT", datetime.fromtimestamp(100, UTC)])
def test_the_time_may_be_a_span_a_date_or_a_header(when):
    assert RetryAfter(when).delay_s(now=10) == 90
