"""`quorate.sql.open_async`. The store runs on the loop of the test, so a call that blocked that loop would never return."""

import asyncio
import contextlib
import sqlite3
import threading
import time

import pytest

import quorate
from quorate import sql as quorate_sql
from quorate.services import workflows

pytestmark = [pytest.mark.real]

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n WHERE started(i)"


def with_database(test):
    async def run():
        async with (
            asyncio.timeout(60),
            quorate.open(":memory:") as db,
        ):
            sql = await quorate_sql.open_async(db, "app")
            await sql.executescript("CREATE TABLE t (a)")
            await test(db, sql)
            await sql.close()

    return lambda: asyncio.run(run())


async def column(sql):
    return [a async for (a,) in await sql.execute("SELECT a FROM t ORDER BY a")]


async def handled(db, count):
    """Return the payloads of the first jobs."""
    arrived = asyncio.Queue()

    @db.queue("mail").worker()
    async def take(job):
        arrived.put_nowait(job.payload)

    return [await arrived.get() for _ in range(count)]


@with_database
async def test_rows_arrive_in_order_however_they_are_fetched(db, sql):
    async with sql:
        assert (await sql.executemany("INSERT INTO t VALUES (?)", [(a,) for a in range(350)])).rowcount == 350
        assert sql.in_transaction
    sql.row_factory = sqlite3.Row
    cursor = await sql.execute("SELECT a FROM t")
    rows = [await cursor.fetchone(), *await cursor.fetchmany(120), await anext(cursor), *await cursor.fetchall()]
    assert [row["a"] for row in rows] == list(range(350))
    assert await cursor.fetchone() is None


@with_database
async def test_a_dropped_cursor_ends_its_snapshot(db, sql):
    await sql.executemany("INSERT INTO t VALUES (?)", [(a,) for a in range(350)])
    await sql.commit()
    await sql.execute("SELECT a FROM t")
    other = await quorate_sql.open_async(db, "app")
    await other.executescript("DELETE FROM t")
    assert await column(sql) == []


@with_database
async def test_a_job_is_put_only_if_its_place_in_the_transaction_commits(db, sql):
    mail = db.queue("mail")
    mail.put_in(sql, "rolled back")
    await sql.rollback()
    async with sql:
        mail.put_in(sql, "first")
        await sql.execute("SAVEPOINT inner")
        mail.put_in(sql, "in the savepoint")
        await sql.execute("ROLLBACK TO inner")
        mail.put_in(sql, "last")
    assert await handled(db, 2) == ["first", "last"]


@with_database
async def test_rows_do_not_commit_without_a_job_that_was_refused(db, sql):
    def refuse(_step):
        raise sqlite3.OperationalError("refused")

    await sql.run(setattr, "_join", refuse)
    with pytest.raises(sqlite3.OperationalError, match="refused"):
        async with sql:
            await sql.execute("INSERT INTO t VALUES (1)")
            db.queue("mail").put_in(sql, 1)
    await sql.commit()
    assert await column(sql) == []


@with_database
async def test_the_rows_and_jobs_of_a_handler_commit_with_its_acknowledgement(db, sql):
    orders = db.queue("orders", backoff=(0.001, 0.001))

    @orders.worker()
    async def handle(job):
        inner = await quorate_sql.open_async(job.tx, "app")
        assert inner is await quorate_sql.open_async(job.tx, "app")
        await inner.execute("INSERT INTO t VALUES (?)", [job.attempt])
        with contextlib.suppress(TimeoutError):  # the thread is still busy when the handler ends
            await asyncio.wait_for(inner.run(lambda _: time.sleep(0.1)), 0.001)
        db.queue("mail").put_in(inner, job.attempt)
        if job.attempt == 1:
            raise RuntimeError("the first attempt fails")

    await orders.put("tea")
    assert await handled(db, 1) == [2]
    assert await column(sql) == [2]


@workflows.step
async def insert(a: int) -> None:
    sql = await quorate_sql.open_async(workflows.current_step().tx, "app")
    await sql.execute("INSERT INTO t VALUES (?)", [a])


@workflows.workflow
async def insert_twice(a: int) -> None:
    await insert(a)
    await insert(a + 1)


@with_database
async def test_a_workflow_starts_with_a_transaction_and_its_steps_write_rows(db, sql):
    db.workflow_worker(insert_twice)
    async with sql:
        run = await db.start_in(sql, insert_twice, 5)
    await run
    assert await column(sql) == [5, 6]


@with_database
async def test_cancelling_a_query_interrupts_it_and_keeps_the_transaction(db, sql):
    is_running = threading.Event()
    await sql.create_function("started", 1, lambda _: is_running.set())
    await sql.execute("INSERT INTO t VALUES (1)")
    query = asyncio.create_task(sql.execute(ENDLESS))
    await asyncio.to_thread(is_running.wait)
    query.cancel()
    await sql.commit()
    assert await column(sql) == [1]


@with_database
async def test_cancelling_a_write_does_not_roll_back_the_transaction(db, sql):
    is_running, is_cancelled = threading.Event(), threading.Event()
    await sql.create_function("started", 1, lambda _: is_running.set() or is_cancelled.wait())
    await sql.execute("INSERT INTO t VALUES (1)")
    write = asyncio.create_task(sql.execute("INSERT INTO t " + ENDLESS.replace("FROM n)", "FROM n LIMIT 10000)")))
    await asyncio.to_thread(is_running.wait)
    write.cancel()
    is_cancelled.set()
    await sql.commit()
    assert await column(sql) == [1, 10000]


@with_database
async def test_a_connection_that_is_dropped_gives_up_its_turn(db, sql):
    other = await quorate_sql.open_async(db, "app")
    await other.execute("INSERT INTO t VALUES (1)")
    del other
    await sql.executescript("PRAGMA busy_timeout = 50000; INSERT INTO t VALUES (2)")
    assert await column(sql) == [2]
