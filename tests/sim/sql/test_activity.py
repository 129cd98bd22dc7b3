"""Timeouts name the holder, and operators see and end transactions, with row locks and with the turn."""

import asyncio
import contextlib
import itertools
import os
import re
import socket
import sqlite3
import time

import pytest

import quorate.sql
import quorate.sync
from quorate.api.blocking.database import BorrowedDatabase
from quorate.kernel.errors import Refused
from quorate.services.sql_activity import ListedDatabase, end_sql_transaction, sql_activity_of
from quorate.services.workflows import step, workflow
from quorate.sqlbase.core import without_literals
from tests.sim.sql.test_databases import simulated
from tests.sim.sql.test_waits import READ, start_jobs

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

APP = ListedDatabase("", "app")
WRITE, SHOWN = "UPDATE t SET n = n + 1 WHERE n != 'secret' -- secret", "UPDATE t SET n = n + ? WHERE n != ?"
# The level of a connection, and how its transaction begins.
KINDS = {"turn": (None, "BEGIN"), "rows": ("read committed", "BEGIN"), "all": ("read committed", "BEGIN IMMEDIATE")}


def start(db, kind, work, *, after_s=0.0, timeout=30):
    def run():
        time.sleep(after_s)
        with contextlib.closing(quorate.sql.open(blocking, "app", isolation=KINDS[kind][0], timeout=timeout)) as sql:
            return work(sql)

    blocking = BorrowedDatabase(db, asyncio.get_running_loop())
    return asyncio.ensure_future(asyncio.to_thread(run))


def writer(db, kind, pause_s=0, **options):
    def work(sql):
        with sql:
            sql.execute(KINDS[kind][1]).execute(WRITE)
            time.sleep(pause_s)

    return start(db, kind, work, **options)


def numbers(bed):
    return bed.cluster.servers[bed.cluster.leader()].node.sql.numbers()


@pytest.mark.parametrize("is_local", [False, True])
@simulated
async def test_every_kind_of_waiter_names_every_kind_of_holder(bed, db, is_local):
    process = f"process {os.getpid()} on {socket.gethostname()}"
    named = rf"transaction \w{{16}} of {process} \(user default\), open for 1.\d s, last statement: {re.escape(SHOWN)}$"
    async with bed.client() as other:
        for first, second in itertools.product(KINDS, KINDS):
            holder = writer(db, first, 2)
            with pytest.raises(quorate.sql.LockTimeout, match=named):
                await writer(db if is_local else other, second, after_s=0.7, timeout=0.5)
            await holder


@simulated
async def test_a_holder_that_has_not_reported_yet_is_named_by_its_process(bed, db):
    async with bed.client() as other:
        holder = writer(db, "turn", 1)
        with pytest.raises(quorate.sql.LockTimeout, match=f"^database is locked by process {os.getpid()} on "):
            await writer(other, "turn", after_s=0.02, timeout=0)
        await holder


@pytest.mark.parametrize("kind", ["turn", "rows"])
@simulated
async def test_a_change_of_the_schema_is_named_and_then_listed_as_slow(_bed, db, kind):
    def build(sql):
        sql.create_function("slow", 1, lambda _n: time.sleep(2))
        sql.execute("CREATE TABLE u AS SELECT slow(7)")

    holder = start(db, kind, build)
    with pytest.raises(quorate.sql.LockTimeout, match=r"CREATE TABLE u AS SELECT slow\(\?\)$"):
        await writer(db, "rows" if kind == "turn" else "turn", after_s=0.2, timeout=1)
    assert (await sql_activity_of(db, APP)).transactions[0].state == "running"
    await holder
    await asyncio.sleep(70)  # longer than an idle coordinator lives
    slowest = [(one.statement, one.count, one.longest_ms // 1000) for one in (await sql_activity_of(db, APP)).slowest]
    assert slowest == [("CREATE TABLE u AS SELECT slow(?)", 1, 2), (SHOWN, 1, 1)]


@pytest.mark.parametrize("first", KINDS)
@simulated
async def test_an_operator_sees_waits_and_ends_both_sides_through_a_node_that_is_not_the_leader(bed, db, first):
    async with bed.client(node=bed.cluster.leader() % 3 + 1) as other:
        for count, second in enumerate(KINDS, 1):
            holder, waited_ms = writer(db, first, 5), numbers(bed)["sql_wait_ms"]
            ended, last = writer(other, second, after_s=0.8), writer(db, second, after_s=1)
            await asyncio.sleep(2.5)
            activity = await sql_activity_of(other, APP)
            one, two, three = activity.transactions
            assert (one.statement, one.state[:8], activity.waiting_count) == (SHOWN, "idle for", 2)
            assert one.holds == ("locks in t" if first == "rows" else "the database")
            assert (one.blockers, two.blockers, three.blockers) == ([], [one.id], [one.id])
            assert "secret" not in str(activity)
            assert numbers(bed)["sql_oldest_blocker_ms"] == pytest.approx(2_500, abs=100)
            assert 2_000 < numbers(bed)["sql_wait_ms"] - waited_ms < 3_600
            await end_sql_transaction(other, APP, two.id)
            with pytest.raises(sqlite3.OperationalError, match="an operator has ended"):
                await asyncio.wait_for(ended, 0.5)
            await end_sql_transaction(other, APP, one.id)
            await asyncio.wait_for(last, 0.8)
            with pytest.raises(sqlite3.OperationalError, match="an operator has ended"):
                await holder
            assert await bed.query(db, READ) == [(count,)]
            assert (await sql_activity_of(other, APP)).transactions == []
            with pytest.raises(Refused, match="has no open transaction"):
                await end_sql_transaction(other, APP, one.id)


@pytest.mark.parametrize("text", [READ, WRITE])
@pytest.mark.parametrize("kind", ["turn", "rows"])
@simulated
async def test_an_ended_transaction_refuses_statements_until_its_rollback(bed, db, kind, text):
    def work(sql):
        sql.execute("BEGIN").execute(text).fetchall()
        time.sleep(5)
        for refused in (READ, WRITE):
            with pytest.raises(sqlite3.OperationalError, match="an operator has ended"):
                sql.execute(refused)
        sql.rollback()
        with sql:
            sql.execute(WRITE)

    task = start(db, kind, work)
    await asyncio.sleep(2.5)
    [one] = (await sql_activity_of(db, APP)).transactions
    await end_sql_transaction(db, APP, one.id)
    await task
    assert await bed.query(db, READ) == [(1,)]


@simulated
async def test_a_deadlock_is_counted(bed, db):
    def work(sql):
        sql.execute(f"{READ} FOR SHARE").fetchall()
        time.sleep(1)
        with contextlib.suppress(quorate.sql.Deadlock):
            sql.execute(WRITE)

    await asyncio.gather(start(db, "rows", work), start(db, "rows", work))
    assert numbers(bed)["sql_deadlocks"] == 1


def write_and_wait(tx, kind):
    quorate.sql.open(tx, "app", isolation=KINDS[kind][0]).execute(WRITE)
    time.sleep(3)


@step(attempts=1)
def hold(kind: str) -> None:
    write_and_wait(quorate.sync.current_step().tx, kind)


@workflow
async def holding(kind: str) -> None:
    await hold(kind)


@pytest.mark.parametrize("kind", ["turn", "rows"])
@simulated
async def test_a_handler_is_shown_with_its_queue_or_workflow_and_fails_when_it_is_ended(bed, db, kind):
    blocking = BorrowedDatabase(db, asyncio.get_running_loop())
    await start_jobs(db, lambda job: write_and_wait(job.tx, kind), [1])
    await asyncio.sleep(1)
    await asyncio.to_thread(lambda: (blocking.workflow_worker(holding), blocking.start(holding, kind)))
    await asyncio.sleep(1)
    job, run = (await sql_activity_of(db, APP)).transactions
    assert re.search(r", queue work\).*, workflow \S*holding\)", job.client + run.client)
    await end_sql_transaction(db, APP, job.id)
    await asyncio.sleep(4.5)
    assert ((await db.queue("work").counts()).failed, await bed.query(db, READ)) == (1, [(1,)])
    assert (await sql_activity_of(db, APP)).transactions == []


@simulated
async def test_a_new_leader_learns_who_has_the_turn_and_does_not_end_it_for_being_idle(bed, db):
    both = asyncio.gather(writer(db, "turn", 65), writer(db, "rows", after_s=1, timeout=90))
    await asyncio.sleep(2)
    bed.cluster.host_of(bed.cluster.leader()).crash()
    await asyncio.sleep(6)
    one, two = (await sql_activity_of(db, APP)).transactions
    assert (one.statement, two.blockers, one.age_ms > 7_500) == (SHOWN, [one.id], True)
    await both


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("SELECT 'it''s', x'00', -1.5e-3, 0x1F /* secret */, :name, 'cut", "SELECT ?, ?, -?, ? , :name, ?"),
        ('UPDATE "t" SET "a" = "secret" WHERE "t"."b" IN ("secret")', 'UPDATE "t" SET "a" = ? WHERE "t"."b" IN (?)'),
        ('INSERT INTO "t" ("a", "b") VALUES ("secret", "secret")', 'INSERT INTO "t" ("a", "b") VALUES (?, ?)'),
        ('SELECT a IS DISTINCT FROM "secret" FROM "t"', 'SELECT a IS DISTINCT FROM ? FROM "t"'),
    ],
)
def test_no_literal_is_shown(text, shown):
    assert without_literals(text) == shown
