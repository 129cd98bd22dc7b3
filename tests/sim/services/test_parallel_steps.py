"""A worker that keeps its lease through an outage interrupts no step."""

import asyncio
import itertools

import pytest

from quorate.kernel.errors import TimedOut
from quorate.races.cluster import Fleet
from quorate.services.workflows import current_step, parallel, step, workflow
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow


@step(attempts=1)
async def part(number: int) -> int:
    await asyncio.sleep(1 + number / 10)
    if number % 2:
        current_step().tx.execute("INCR", "count")
    return current_step().number


@workflow
async def whole() -> list[int]:
    return await parallel(part, range(12), flat=True)


@pytest.mark.parametrize("method", ["read", "write"])
def test_lost_replies_use_no_attempt(method, monkeypatch):
    async def work(db):
        db.workflow_worker(whole, lease=60)
        request = getattr(db.executor, method)
        numbers = itertools.count()

        async def lose_some(args, *rest):
            reply = await request(args, *rest)
            if args[0] in (b"QUORATE.EXEC", b"QUORATE.EXTEND", b"LINDEX") and next(numbers) % 3 != 2:
                raise TimedOut("the reply was lost")
            return reply

        monkeypatch.setattr(db.executor, method, lose_some)

    async def main(db):
        assert await (await db.start(whole)).result() == [1] * 12
        assert await db.get("count") == b"6"

    with World(1) as world:
        fleet = Fleet(world)
        fleet.start(work)
        fleet.run(main)


@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
def test_a_long_failover_uses_no_attempt(seed):
    async def work(db):
        db.workflow_worker(whole, lease=60)

    async def main(db):
        runs = [await db.start(whole) for _ in range(6)]
        await asyncio.sleep(1.1 + seed / 97)
        for host in fleet.cluster.hosts:
            host.crash()
        await asyncio.sleep(15)
        for host in fleet.cluster.hosts:
            host.restart()
        assert [await run.result() for run in runs] == [[1] * 12] * 6
        assert await db.get("count") == b"36"

    with World(seed) as world:
        fleet = Fleet(world)
        fleet.start(work)
        fleet.run(main)
