"""Clients queue for the turn, and the threads of one client build on commits that are still in progress."""

import asyncio
import contextlib
import sqlite3
import time

import pytest

import quorate.sql
from quorate.client import Connection
from quorate.kernel.errors import DiskFull
from quorate.sql import OperationalError
from tests.searches import search
from tests.sim.sql.campaign import CROWDED_SEED, QUESTIONS, run_campaign
from tests.sim.sql.test_databases import around_writes, simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


def increments(count):
    def work(sql):
        for _ in range(count):
            sql.execute("UPDATE t SET n = n + 1")

    return work


@contextlib.asynccontextmanager
async def clients(bed, nodes):
    async with contextlib.AsyncExitStack() as stack:
        yield [await stack.enter_async_context(bed.client(node=node)) for node in nodes]


async def increment_together(bed, dbs, count):
    """Return the time that it takes."""
    began = time.monotonic()
    await asyncio.gather(*(bed.in_thread(db, increments(count)) for db in dbs))
    return time.monotonic() - began


async def behind(bed, first_text, on_write, second):
    """Run a function on top of a statement of another thread, whose commit goes through `on_write`."""
    async with bed.client() as db:
        await bed.query(db, "UPDATE t SET n = 0")
        await asyncio.sleep(0.1)
        first = [on_write]
        around_writes(db, lambda write, send: first.pop()(write, send) if first else send())

        def write(sql):
            sql.execute("BEGIN IMMEDIATE")
            sql.execute(first_text)
            time.sleep(0.03)
            sql.commit()

        def follow(sql):
            time.sleep(0.015)
            return second(sql)

        return await asyncio.gather(bed.in_thread(db, write), bed.in_thread(db, follow), return_exceptions=True)


async def late(_write, send):
    await asyncio.sleep(0.3)
    await send()


async def lost(_write, _send):
    await asyncio.sleep(0.3)
    raise DiskFull("no space")


def read_and_then(ending):
    def work(sql):
        sql.execute("BEGIN IMMEDIATE")
        seen = sql.execute("SELECT sum(length(n)), max(n) FROM t").fetchone()
        sql.execute(ending)
        return seen, sql.execute("SELECT sum(length(n)), max(n) FROM t").fetchone()

    return work


@pytest.mark.parametrize("seed", search(range(CROWDED_SEED, CROWDED_SEED + 24), quick_count=1))
def test_crowded_clients_and_nodes_fail_without_an_anomaly_or_damage(seed, monkeypatch):
    assert run_campaign(seed, monkeypatch, span_s=5 if seed == CROWDED_SEED else 10) > 10


@pytest.mark.parametrize(("pause_s", "count_max"), [(0, 2), (0.01, 4.3)])
@simulated
async def test_passing_the_turn_among_eight_clients_takes_few_requests(bed, db, pause_s, count_max):
    """A turn with a single transaction takes four: to queue, for the head, for changed pages, and to commit."""

    def work(sql):
        for _ in range(20):
            sql.execute("UPDATE t SET n = n + 1")
            time.sleep(pause_s)

    requests, send = [], Connection.send
    async with clients(bed, [1] * 8) as dbs:
        await increment_together(bed, dbs, 2)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Connection, "send", lambda *args: requests.append(args) or send(*args))
            await asyncio.gather(*(bed.in_thread(one, work) for one in dbs))
    assert 1 <= len(requests) / 160 <= count_max
    assert await bed.query(db, "SELECT n FROM t") == [(176,)]


@pytest.mark.parametrize("is_own_node", [False, True])
@simulated
async def test_the_loss_of_the_leader_is_invisible_to_them(bed, db, is_own_node):
    leader = bed.cluster.leader()
    async with clients(bed, [leader if is_own_node else leader % 3 + 1] * 5) as dbs:
        work = asyncio.ensure_future(increment_together(bed, dbs, 60))
        while await bed.query(db, "SELECT n < 100 FROM t") == [(1,)]:
            await asyncio.sleep(0.005)
        assert not work.done()
        bed.cluster.host_of(leader).crash()
        await work
    assert await bed.query(db, "SELECT n FROM t") == [(300,)]


@simulated
async def test_a_client_of_the_leader_gets_a_turn_while_those_of_another_node_are_busy(bed, db):
    leader, is_over = bed.cluster.leader(), []

    def keep_writing(sql):
        while not is_over:
            sql.execute("UPDATE t SET n = n + 1")

    async with clients(bed, [leader, *[leader % 3 + 1] * 3]) as (lone, *crowd):
        work = asyncio.gather(*(bed.in_thread(one, keep_writing) for one in crowd))
        await asyncio.sleep(0.3)
        assert await increment_together(bed, [lone], 1) < 0.6, "each of the three keeps it for at most 150 ms"
        is_over.append(True)
        await work
    assert await increment_together(bed, [db], 1) < 0.1, "the turn was released"


@simulated
async def test_a_large_commit_waits_for_the_one_before_it(bed, db):
    def grow(sql):
        sql.execute("INSERT INTO t SELECT printf('%.*c', 1500000, n) FROM t")

    assert await behind(bed, "UPDATE t SET n = 5", late, grow) == [None, None]
    assert await bed.query(db, "SELECT substr(n, -2) FROM t") == [("5",), ("55",)]


@simulated
async def test_what_a_transaction_has_seen_stays_visible_after_its_rollback(bed, _db):
    assert await behind(bed, "UPDATE t SET n = 5", late, read_and_then("ROLLBACK")) == [None, ((1, 5), (1, 5))]


@pytest.mark.parametrize("writes", [False, True])
@simulated
async def test_a_transaction_on_top_of_a_lost_commit_fails_and_the_next_one_works(bed, db, writes):
    def second(sql):
        with pytest.raises(sqlite3.OperationalError, match="whose commit has failed"):
            (increments(1) if writes else read_and_then("COMMIT"))(sql)
        sql.rollback()
        increments(1)(sql)

    failure, result = await behind(bed, "UPDATE t SET n = 5", lost, second)
    assert (type(failure), result) == (OperationalError, None)
    assert await bed.query(db, "SELECT n FROM t") == [(1,)]
    await bed.assert_sound()


@simulated
async def test_a_slow_writer_keeps_its_turn_beyond_the_lease(bed, db):
    def slow(sql):
        sql.executescript("BEGIN; UPDATE t SET n = n + 1000")
        time.sleep(3.5)
        sql.commit()

    async with clients(bed, [1] * 3) as dbs:
        await increment_together(bed, dbs, 20)
        await asyncio.gather(bed.in_thread(dbs[0], slow), increment_together(bed, dbs[1:], 20))
    assert await bed.query(db, "SELECT n FROM t") == [(1100,)]


@pytest.mark.parametrize("method", ["execute", "executemany"])
@simulated
async def test_a_reader_whose_write_does_not_begin_does_not_go_on_with_a_lost_commit(bed, _db, method):
    def second(sql):
        sql.executemany("UPDATE t SET n = ?", [])  # prepares it, and expects no later write
        sql.execute("BEGIN")
        sql.execute("SELECT count(*) FROM t").fetchall()
        with pytest.raises(quorate.sql.SerializationFailure):
            getattr(sql, method)("UPDATE t SET n = ?", [])
        return sql.in_transaction, sql.execute("SELECT n FROM t").fetchall()

    assert (await behind(bed, "UPDATE t SET n = 5", lost, second))[1] == (False, [(0,)])


@simulated
async def test_a_row_that_was_in_the_way_is_visible_to_all_while_the_transaction_is_open(bed, db):
    def second(sql):
        sql.execute("BEGIN IMMEDIATE")
        with pytest.raises(sqlite3.IntegrityError):
            sql.execute("INSERT INTO u VALUES (1)")
        with contextlib.closing(quorate.sql.open(sql.blocking, "app")) as other:
            seen = other.execute("SELECT id FROM u").fetchall()
        sql.execute("INSERT INTO u VALUES (2)")
        sql.commit()
        return seen

    await bed.query(db, "CREATE TABLE u (id INTEGER PRIMARY KEY)")
    assert await behind(bed, "INSERT INTO u VALUES (1)", late, second) == [None, [(1,)]]
    assert await bed.query(db, "SELECT id FROM u") == [(1,), (2,)]


@pytest.mark.parametrize("begin", ["", "BEGIN"])
@simulated
async def test_no_error_count_or_row_is_about_a_commit_that_fails(bed, db, begin):
    def second(sql):
        sql.execute("BEGIN IMMEDIATE" if how == "row" else begin)
        return QUESTIONS[how](sql, 1)

    await bed.query(db, "CREATE TABLE claims (id INTEGER PRIMARY KEY)")
    for how in QUESTIONS:
        _, answer = await behind(bed, "INSERT INTO claims VALUES (1)", lost, second)
        assert isinstance(answer, quorate.sql.SerializationFailure), how
        await asyncio.sleep(4)
