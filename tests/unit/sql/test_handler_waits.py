"""Every wait for a row ends, and a deadlock costs a handler no attempt."""

import asyncio
import contextlib
import itertools

import pytest

import quorate
import quorate.sql
from quorate.services.workflows import current_step, step, workflow
from quorate.sql.concurrent import holder

ADD = "UPDATE t SET n = n + 1 WHERE id = ?"


def connect(source, name="a", **options):
    return quorate.sql.open_async(source, name, isolation="read committed", **options)


@contextlib.asynccontextmanager
async def two_databases():
    async with asyncio.timeout(60), quorate.open(":memory:") as db:
        both = [await connect(db, name) for name in "ab"]
        for sql in both:
            await sql.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 0), (2, 0)")
        yield db, *both
        for sql in both:
            await sql.close()


async def total(sql):
    return (await (await sql.execute("SELECT sum(n) FROM t")).fetchone())[0]


async def as_jobs(db, work):
    queue = db.queue("q", attempts=1, keep_results="1h")

    @queue.worker(concurrency=2)
    async def handle(job):
        await work(job.tx, job.payload)

    await asyncio.gather(*[queue.result(await queue.put(way)) for way in (1, -1)])


async def as_steps(db, work):
    @step(attempts=1)
    async def move(way: int) -> None:
        await work(current_step().tx, way)

    @workflow
    async def moving(way: int) -> None:
        await move(way)

    db.workflow_worker(moving)
    await asyncio.gather(*[await db.start(moving, way) for way in (1, -1)])


async def as_events(db, work):
    async def handle(event):
        attempts.append(event.attempt)
        await work(event.tx, event.payload)
        event.tx.execute("INCR", "done")

    attempts = []
    for way in (1, -1):
        await db.stream(f"s{way}").append(way)
        db.stream(f"s{way}").consumer("c")(handle)
    while await db.get("done") != b"2":
        await asyncio.sleep(0.01)
    assert set(attempts) == {1}


async def as_bodies(db, work):
    await asyncio.gather(db.run(lambda tx: work(tx, 1)), db.run(lambda tx: work(tx, -1)))


@pytest.mark.parametrize(
    ("run", "other"), [(as_jobs, "a"), (as_steps, "a"), (as_events, "a"), (as_bodies, "a"), (as_jobs, "b")]
)
def test_the_loser_of_a_deadlock_runs_again_without_using_an_attempt(run, other, monkeypatch):
    monkeypatch.setattr(holder, "DEADLOCK_AFTER_S", 0.1)
    calls, together = itertools.count(), asyncio.Barrier(2)

    async def work(tx, way):
        first, second = [("a", 1), (other, 2)][::way]
        await (await connect(tx, first[0])).execute(ADD, first[1:])
        if next(calls) < 2:
            await together.wait()
        await (await connect(tx, second[0])).execute(ADD, second[1:])

    async def main():
        async with two_databases() as (db, a, b):
            await run(db, work)
            return await total(a) + await total(b)

    assert asyncio.run(main()) == 4
    assert next(calls) >= 3


def test_a_cancelled_task_stops_waiting_and_keeps_its_transaction():
    async def main():
        async with two_databases() as (db, a, _):
            await a.execute(ADD, [1])
            await (waiter := await connect(db, timeout=600)).execute(ADD, [2])
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(waiter.execute(ADD, [1]), 0.1)
            await waiter.commit()
            await waiter.close()
            return await total(a)

    assert asyncio.run(main()) == 2


def test_the_statement_timeout_ends_a_wait_for_the_whole_database():
    async def main():
        async with two_databases() as (db, a, _):
            await a.execute(ADD, [1])
            waiter = await connect(db, timeout=600, statement_timeout=0.1)
            for text in ("BEGIN IMMEDIATE", "BEGIN; PRAGMA user_version = 1"):
                with pytest.raises(quorate.sql.StatementTimeout, match="locked by"):
                    await waiter.executescript(text)
            await waiter.close()

    asyncio.run(main())
