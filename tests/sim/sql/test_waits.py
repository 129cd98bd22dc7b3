"""Under the turn, readers and slow queries hold up no writer, repetitions succeed, and a wait repeats no handler."""

import asyncio
import contextlib
import time

import pytest

import quorate.sql
from quorate.api.blocking.database import BorrowedDatabase
from quorate.kernel import marks
from quorate.kernel.errors import Conflict
from tests.sim.sql.test_databases import around_writes, simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

ADD, READ = "UPDATE t SET n = n + 1", "SELECT n FROM t"


@contextlib.asynccontextmanager
async def busy_writer(bed, text=ADD, pause_s=0.04):
    """Yield the times that the statements of another client take."""
    times, is_over = [], []

    def work(sql):
        while not is_over:
            began = time.monotonic()
            sql.execute(text)
            times.append(time.monotonic() - began)
            time.sleep(pause_s)

    async with bed.client() as other:
        task = asyncio.ensure_future(bed.in_thread(other, work))
        try:
            yield times
        finally:
            is_over.append(True)
            await task


def attempt(sql, pause_s):
    sql.execute("BEGIN")
    [(n,)] = sql.execute(READ)
    time.sleep(pause_s)
    with contextlib.suppress(quorate.sql.SerializationFailure), sql:
        return sql.execute("UPDATE t SET n = ?", [n + 1000]).rowcount
    return 0


def holds_for(span_s):
    def work(sql):
        sql.executescript(f"BEGIN; {ADD}")
        time.sleep(span_s)
        sql.commit()

    return work


async def start_jobs(db, handler, payloads, **options):
    queue = BorrowedDatabase(db, asyncio.get_running_loop()).queue("work", attempts=1)
    await asyncio.to_thread(lambda: (queue.put_many(payloads), queue.worker(**options)(handler)))


@pytest.mark.parametrize(("pause_s", "attempt_count_max"), [(0.07, 2), (0.5, 3), (1.2, 4)])
@simulated
async def test_a_repeated_transaction_wins_against_a_busy_writer(bed, db, pause_s, attempt_count_max):
    async with busy_writer(bed) as times:
        assert await bed.in_thread(db, lambda sql: any(attempt(sql, pause_s) for _ in range(attempt_count_max)))
    assert await bed.query(db, READ) == [(1000 + len(times),)]


@simulated
async def test_a_report_after_a_conflict_fails_no_writer_and_waits_for_no_slow_one(bed, db):
    def work(sql):
        other = quorate.sql.open(sql.blocking, "app", timeout=0, isolation_level=None)
        for before in ("", "BEGIN IMMEDIATE"):
            sql.execute("BEGIN").execute(READ).fetchall()
            other.execute(ADD)
            time.sleep(3)
            with pytest.raises(quorate.sql.SerializationFailure), sql:
                sql.execute(ADD)
            time.sleep(0.01)
            other.execute(before)
            began = time.monotonic()
            sql.execute("BEGIN").execute(READ).fetchall()
            other.execute(ADD)
            assert time.monotonic() - began < 0.2
            sql.rollback()
        other.close()

    await bed.in_thread(db, work)


@simulated
async def test_a_handler_that_only_reads_holds_up_no_writer_after_the_conflict_of_another(bed, db):
    def handle(job):
        sql, is_report = quorate.sql.open(job.tx, "app"), job.payload == "report"
        calls.append(job.payload)
        sql.execute("SELECT count(*) FROM t" if is_report else READ).fetchall()
        time.sleep(1.5 if is_report else 0.1)
        sql.execute("" if is_report else ADD)

    calls = []
    async with busy_writer(bed) as times:
        await start_jobs(db, handle, ["add", "report"], concurrency=1)
        await asyncio.sleep(2.5)
    assert (calls, (await db.queue("work").counts()).done) == (["add", "add", "report"], 2)
    assert max(times) < 0.5


@pytest.mark.parametrize("is_local", [False, True])
@simulated
async def test_waiting_for_a_slow_writer_repeats_no_handler(bed, db, is_local):
    def handle(job):
        calls.append(job.payload)
        quorate.sql.open(job.tx, "app").execute(job.payload).fetchall()

    calls, texts = [], ["BEGIN IMMEDIATE", "SELECT count(*) FROM t", ADD]
    async with bed.client() as other:
        slow = asyncio.ensure_future(bed.in_thread(db if is_local else other, holds_for(12)))
        await asyncio.sleep(0.5)
        await start_jobs(db, handle, texts)
        await slow
    await asyncio.sleep(1)
    assert (sorted(calls), (await db.queue("work").counts()).done, await bed.query(db, READ)) == (texts, 3, [(2,)])


@pytest.mark.parametrize("service", ["stream", "once"])
@simulated
async def test_the_handlers_of_other_services_wait_too(bed, db, service):
    def add(tx):
        calls.append(service)
        quorate.sql.open(tx, "app", timeout=0.5).execute(ADD)

    def start(sql):
        time.sleep(0.2)
        if service == "once":
            sql.blocking.once("{key}")(lambda key: add(sql.blocking.once_transaction()))(1)
        else:
            sql.blocking.stream("s").append(1)
            sql.blocking.stream("s").consumer("g")(lambda event: add(event.tx))

    calls = []
    await asyncio.gather(bed.in_thread(db, holds_for(3)), bed.in_thread(db, start), asyncio.sleep(4))
    assert (calls, await bed.query(db, READ)) == ([service], [(2,)])


@simulated
async def test_the_wait_ends_with_the_timeout_of_a_job_or_of_a_plain_transaction(bed, db):
    def write(sql):
        with pytest.raises(Conflict, match="database is locked"), sql.blocking.transaction() as tx:
            quorate.sql.open(tx, "app", timeout=4).execute(ADD)

    slow = asyncio.ensure_future(bed.in_thread(db, holds_for(7)))
    await asyncio.sleep(0.5)
    await start_jobs(db, lambda job: quorate.sql.open(job.tx, "app").execute(ADD), [1], timeout=1)
    await bed.in_thread(db, write)
    assert (await db.queue("work").counts()).failed == 1
    await slow
    assert await bed.query(db, f"{ADD} RETURNING n") == [(2,)]


@pytest.mark.parametrize("second", ["other", "lock"])
@simulated
async def test_handlers_that_wait_for_each_other_both_finish(_bed, db, second):
    def handle(job):
        with contextlib.ExitStack() as stack:
            for name in job.payload:
                if name == "lock":
                    stack.enter_context(blocking.lock(name))
                else:
                    quorate.sql.open(job.tx, name).execute(f"CREATE TABLE t{job.id} (n)")
                time.sleep(0.2)

    blocking = BorrowedDatabase(db, asyncio.get_running_loop())
    await start_jobs(db, handle, [["app", second], [second, "app"]])
    await asyncio.sleep(8)
    assert (await db.queue("work").counts()).done == 2


@pytest.mark.parametrize("is_joined", [False, True])
@simulated
async def test_a_slow_query_is_not_repeated_while_others_wait(bed, db, is_joined):
    def report(sql):
        with sql.blocking.transaction() as tx, quorate.sql.open(tx, "app") if is_joined else sql as own:
            own.create_function("slow", 1, lambda n: time.sleep(1) or n, deterministic=True)
            own.execute("BEGIN").execute("SELECT count(*) FROM t").fetchall()  # its page changes all the time
            own.execute("INSERT INTO sales VALUES (?)", own.execute("SELECT sum(slow(n)) FROM sales").fetchone())

    await bed.query(db, "CREATE TABLE sales AS SELECT 5 AS n")
    async with busy_writer(bed, pause_s=0.1) as times:
        with marks.expect("sql: slow queries were repeated without the turn"):
            await bed.in_thread(db, report)
    assert max(times) < 0.2
    assert await bed.query(db, "SELECT sum(n) FROM sales") == [(10,)]


CHANGES = {
    "row": (READ, ADD),
    "in progress": (READ, ADD),
    "index of blocks": (READ, "UPDATE t SET n = printf('%.*c', 400000, 'x')"),
    "schema": (READ, "ALTER TABLE t RENAME n TO m"),
    "size": ("SELECT * FROM pragma_page_count", "INSERT INTO u VALUES (zeroblob(9000))"),
    "virtual table": ("SELECT count(*) FROM words('tea')", "INSERT INTO words VALUES ('tea')"),
}


@pytest.mark.parametrize("case", CHANGES)
@simulated
async def test_a_change_during_the_repetition_of_a_slow_query_is_a_conflict(bed, db, case):
    async def late(_write, send):
        await asyncio.sleep(1)
        await send()

    def report(sql):
        sql.create_function("slow", 1, lambda n: time.sleep(1) or n, deterministic=True)
        sql.execute("BEGIN").execute("SELECT count(*) FROM t, words('milk')").fetchall()  # fills the caches of SQLite
        sql.execute(f"SELECT slow(({query}))").fetchall()
        with pytest.raises(quorate.sql.SerializationFailure):
            sql.execute("INSERT INTO u VALUES (1)")

    def write(sql):
        time.sleep(0.5)
        sql.execute("INSERT INTO u VALUES (0)")
        time.sleep(1.4)
        if case == "in progress":
            around_writes(db, late)
            sql.executescript(f"BEGIN; {change}")
            sql._file.session.store.writers._turn_ends_ns += 10**9
            time.sleep(0.2)
            sql.commit()
        else:
            sql.execute(change)

    query, change = CHANGES[case]
    await bed.query(db, "CREATE TABLE u (n)")
    await bed.query(db, "CREATE VIRTUAL TABLE words USING fts5 (body)")
    await asyncio.gather(bed.in_thread(db, report), bed.in_thread(db, write))
