"""Asynchronous connections in the simulator, while their tasks are cancelled and the leader fails."""

import asyncio
import contextlib
import itertools
import random
import sqlite3

import pytest

import quorate.sql
from quorate.kernel import seconds
from quorate.sim import World
from tests.searches import search
from tests.sim.sql.campaign import Bed

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


@pytest.mark.parametrize("seed", search(range(1, 13), quick_count=1))
def test_a_cancelled_block_commits_completely_or_not_at_all(seed):
    rng, numbers, ended, confirmed = random.Random(seed), itertools.count(), set(), set()

    async def block(db, sql, number):
        async with sql:
            await sql.execute("INSERT INTO t VALUES (?)", [number])
            db.queue("app").put_in(sql, number)
            await asyncio.sleep(rng.choice([0, 0.004]))
            await sql.execute("INSERT INTO t VALUES (?)", [number])
            ended.add(number)
        confirmed.add(number)

    async def work(db):
        async with contextlib.aclosing(await quorate.sql.open_async(db, "app")) as sql:
            for _ in range(10):
                with contextlib.suppress(TimeoutError, sqlite3.OperationalError):
                    await asyncio.wait_for(block(db, sql, next(numbers)), rng.choice([0.002, 0.01, 0.03, 30]))

    async def main():
        await asyncio.sleep(2)
        async with bed.client() as db, bed.client() as other:
            await bed.query(db, "CREATE TABLE t (n)")
            workers = asyncio.gather(work(db), work(db), work(other))
            await asyncio.sleep(rng.uniform(0, 0.1))
            bed.cluster.host_of(bed.cluster.leader()).crash()
            await workers
            jobs = (await db.queue("app").jobs("ready", limit=100)).jobs
            return await bed.query(db, "SELECT n FROM t ORDER BY n"), sorted(job.payload for job in jobs)

    with World(seed, patch=True) as world:
        bed = Bed(world)
        rows, jobs = world.run(main(), timeout=seconds(900))
    assert rows == [(number,) for number in jobs for _ in range(2)]
    assert set() < confirmed <= set(jobs) <= ended < set(range(30))
