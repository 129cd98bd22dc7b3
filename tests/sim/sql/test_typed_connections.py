"""Typed connections beside each other: changed schemas, sequences, clocks and advisory locks, also under faults."""

import asyncio
import contextlib
import random
import sqlite3
import time
from decimal import Decimal

import pytest

import quorate.sql
from quorate.api.blocking.database import BorrowedDatabase
from quorate.kernel import seconds
from quorate.node.server import leases
from quorate.sim import World
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.typed.advisory_locks import LEASE_S, AdvisoryLocks
from quorate.sql.typed.connection_functions import ConnectionFunctions
from tests.searches import search
from tests.sim.sql.row_bed import RowBed

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

SCHEMA = """CREATE SEQUENCE invoice START 10 INCREMENT 5;
CREATE TABLE t (id serial PRIMARY KEY, n integer, number bigint UNIQUE DEFAULT nextval('invoice'),
  made timestamptz DEFAULT now());
COMMIT;
INSERT INTO t (n) VALUES (10)"""


class Stage(RowBed):
    async def connect(self, **options):
        """Return a function that starts some statements on a new client, and returns the first value of the last."""
        db = BorrowedDatabase(await self.stack.enter_async_context(self.client()), asyncio.get_running_loop())
        options = {"dialect": "postgresql", "autocommit": True, "check_same_thread": False} | options
        sql = await asyncio.to_thread(quorate.sql.open, db, "app", **options)
        self.stack.push_async_callback(asyncio.to_thread, sql.close)

        def run(text):
            return asyncio.create_task(asyncio.to_thread(lambda: (sql.execute(text).fetchall() or [[None]])[0][0]))

        run.sql = sql
        return run


def play(scene, seed=1, node_count=1):
    async def main():
        await asyncio.sleep(2)
        async with contextlib.AsyncExitStack() as stage.stack:
            one, other = await stage.connect(), await stage.connect()
            await one(SCHEMA)
            await scene(stage, one, other)

    with World(seed, patch=True) as world:
        stage = Stage(world, node_count=node_count)
        world.run(main(), timeout=seconds(900))


async def a_statement_follows_a_changed_type(stage, one, other):
    for text in ("SELECT n / 4 FROM t", "UPDATE t SET n = n RETURNING n / 4"):
        for kind, expected in (("integer", 2), ("numeric(5, 1)", Decimal("2.5")), ("integer", 2)):
            await other(f"ALTER TABLE t ALTER n TYPE {kind}")
            assert await one(text) == expected
    await one("BEGIN; SAVEPOINT a; ALTER TABLE t ALTER n TYPE float8")
    assert [await each("SELECT n / 4 FROM t") for each in (one, other)] == [2.5, 2]
    assert await one("ROLLBACK TO a; SELECT n / 4 FROM t") == 2


async def a_sequence_neither_waits_nor_repeats_nor_skips(stage, one, other):
    assert await one("BEGIN; SELECT nextval('invoice')") == 15
    assert await other("BEGIN; INSERT INTO t (n) VALUES (1) RETURNING number") == 20
    assert await one("INSERT INTO t (n) VALUES (2) RETURNING number") == 25  # it runs again for another id
    assert await one("ROLLBACK; SELECT currval('invoice')") == 25
    await other("ROLLBACK")
    await asyncio.sleep(100)
    assert await (await stage.connect(dialect="sqlite"))("INSERT INTO t (n) VALUES (3) RETURNING number") == 30
    assert await one("SELECT setval('invoice', 7); SELECT nextval('invoice')") == 12
    with pytest.raises(sqlite3.DataError, match="reached the end"):
        await one("ALTER SEQUENCE invoice MAXVALUE 16; SELECT nextval('invoice')")
    assert await one("BEGIN; CREATE SEQUENCE late INCREMENT -1; SELECT nextval('late')") == -1
    with pytest.raises(sqlite3.ProgrammingError, match='"late" does not exist'):
        await one("ROLLBACK; SELECT nextval('late')")


async def generated_ids_have_a_sequence(stage, one, other):
    assert await one("SELECT setval(pg_get_serial_sequence('t', 'id'), max(id) + 50) FROM t") == 51
    assert await one("SELECT nextval('t_id_seq')") == 52
    assert await other("INSERT INTO t (n) VALUES (1) RETURNING id") == 53


async def now_stays_for_a_transaction(stage, one, other):
    began = await one("BEGIN; SELECT now()")
    await asyncio.sleep(1)
    assert await one("INSERT INTO t (n) VALUES (1) RETURNING made") == began < await one("SELECT statement_timestamp()")
    assert await one("COMMIT; SELECT now()") > began


async def advisory_locks_are_counted_and_end_with_their_owner(stage, one, other):
    await one("SELECT pg_advisory_lock(1), pg_advisory_lock(1), pg_advisory_lock_shared(2); VACUUM")
    assert [
        await other(f"SELECT pg_try_advisory_xact_lock{key}")
        for key in ("(1)", "_shared(1)", "(0, 1)", "(2)", "_shared(2)")
    ] == [False, False, True, False, True]
    waiting = other("BEGIN; SELECT pg_advisory_xact_lock(1)")
    assert await one("SELECT pg_advisory_unlock(1)")
    await asyncio.sleep(2 * LEASE_S)
    assert not waiting.done()
    assert [await one("SELECT pg_advisory_unlock(1)") for _ in range(2)] == [True, False]
    await waiting
    with pytest.raises(quorate.sql.LockTimeout, match="advisory lock 1"):
        await one("SELECT pg_advisory_lock(1)")
    await other("COMMIT")
    assert await one("SELECT pg_try_advisory_lock(1)")
    await asyncio.to_thread(one.sql.close)
    assert await other("SELECT pg_try_advisory_lock(1) AND pg_try_advisory_lock(2)")


async def a_deadlock_of_advisory_locks_fails_one_side(stage, one, other):
    await one("BEGIN; SELECT pg_advisory_xact_lock(1)"), await other("BEGIN; SELECT pg_advisory_xact_lock(2)")
    sides = {one("SELECT pg_advisory_xact_lock(2)"): one, other("SELECT pg_advisory_xact_lock(1)"): other}
    (failed,), (waiting,) = await asyncio.wait(sides, return_when=asyncio.FIRST_COMPLETED)
    assert isinstance(failed.exception(), quorate.sql.Deadlock)
    await sides[failed]("ROLLBACK")
    await waiting


async def a_former_holder_cannot_commit(stage, one, other):
    def work(sql):
        sql.execute("BEGIN; SELECT pg_advisory_xact_lock(1); INSERT INTO t (n) VALUES (1)")
        time.sleep(2)
        with contextlib.suppress(sqlite3.OperationalError):
            sql.execute("COMMIT")

    async def main(env):
        async with stage.client(env) as db:
            await stage.in_thread(db, work, dialect="postgresql")

    (host := stage.world.host("paused")).start(main)
    await asyncio.sleep(1)
    host.pause()
    assert await one("SELECT pg_advisory_lock(1); SELECT count(*) FROM t") == 1
    host.resume()
    await asyncio.sleep(10)
    assert await one("SELECT count(*) FROM t") == 1


async def an_advisory_lock_outlasts_a_stall_of_the_node(stage, one, other):
    def work(sql):
        sql.execute("SELECT pg_advisory_lock(1)")
        time.sleep(3 * LEASE_S)
        with contextlib.suppress(sqlite3.OperationalError):
            sql.execute("UPDATE t SET n = 2")

    async def main(env):
        async with stage.client(env) as db:
            await stage.in_thread(db, work, dialect="postgresql")

    (host := stage.world.host("holder")).start(main)
    node = stage.leader()
    for pause_s, action in ((1, host.pause), (0, node.pause), (LEASE_S + 2, node.resume), (1, host.resume)):
        await asyncio.sleep(pause_s)
        action()
    await asyncio.sleep(2 * LEASE_S)
    assert await one("SELECT n FROM t") == 2


async def timeouts_that_were_set_end_waits(stage, one, other):
    async def seconds_until(error, text):
        began = time.monotonic()
        with pytest.raises(error):
            await one(text)
        return round(time.monotonic() - began)

    lock, statement, write = quorate.sql.LockTimeout, quorate.sql.StatementTimeout, "UPDATE t SET n = 2"
    await other("BEGIN; UPDATE t SET n = 1")
    assert await seconds_until(lock, f"SET lock_timeout = '2s'; COMMIT; {write}") == 2
    assert await seconds_until(lock, "SET LOCAL lock_timeout = '3s'; ALTER TABLE t ADD x int") == 3
    assert await seconds_until(lock, f"BEGIN; SET lock_timeout = '4s'; ROLLBACK; {write}") == 2
    assert await seconds_until(statement, f"SET lock_timeout = 0; SET statement_timeout = '3s'; COMMIT; {write}") == 3
    assert await seconds_until(statement, "ALTER TABLE t ADD x int") == 3
    assert await seconds_until(statement, "SELECT pg_sleep(9)") == 3
    assert await one("RESET ALL; SELECT pg_sleep(4); SHOW lock_timeout") == "30s"


async def a_skipping_insert_waits_for_the_row_in_its_way(stage, one, other):
    await one("CREATE TABLE e (id serial PRIMARY KEY, a int, b int, EXCLUDE USING gist (int4range(a, b) WITH &&))")
    insert = "INSERT INTO e (a, b) VALUES ({0}, {0} + 2) ON CONFLICT DO NOTHING RETURNING a".format
    for start, end, expected in ((10, "ROLLBACK", 11), (20, "COMMIT", None)):
        await other(f"BEGIN; {insert(start)}")
        waiting = one(insert(start + 1))
        await asyncio.sleep(1)
        await other(end)
        assert await waiting == expected
    await one("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM e")
    await other(insert(30))
    with pytest.raises(quorate.sql.SerializationFailure):
        await one(insert(31))
    text = "INSERT INTO e (a, b) VALUES (?, ?), (?, 99) ON CONFLICT DO NOTHING"
    assert (await asyncio.to_thread(other.sql.executemany, text, [(1, 2, 90), (3, 4, 91)])).rowcount == 3


async def holders_exclude_each_other_through_elections(stage, one, other):
    async def client(run, rng):
        for _ in range(12):
            mode = rng.choice(["", "_shared"])
            await run(f"SELECT pg_advisory_lock{mode}(5)")
            inside.append(mode)
            assert len(inside) == 1 or all(inside)
            numbers.append(await run("SELECT nextval('invoice')"))
            await asyncio.sleep(rng.random() / 5)
            inside.remove(mode)
            await run(f"SELECT pg_advisory_unlock{mode}(5)")
            run.sql._driver.companion.locks.check_invariants()

    inside, numbers, leader = [], [], stage.leader()
    stage.later(1, leader.crash)
    rng = random.Random(stage.env.rng.getrandbits(32))
    clients = [client(run, rng) for run in (one, other, await stage.connect())]
    assert await asyncio.gather(*clients, return_exceptions=True) == [None] * 3
    assert sorted(numbers) == list(range(15, 195, 5))


@pytest.mark.parametrize(
    "scene",
    [
        a_statement_follows_a_changed_type,
        a_sequence_neither_waits_nor_repeats_nor_skips,
        generated_ids_have_a_sequence,
        now_stays_for_a_transaction,
        advisory_locks_are_counted_and_end_with_their_owner,
        a_deadlock_of_advisory_locks_fails_one_side,
        a_former_holder_cannot_commit,
        an_advisory_lock_outlasts_a_stall_of_the_node,
        timeouts_that_were_set_end_waits,
        a_skipping_insert_waits_for_the_row_in_its_way,
    ],
)
def test_on_one_node(scene):
    play(scene)


@pytest.mark.parametrize("seed", search(range(40), quick_count=1))
def test_on_three_nodes(seed):
    play(holders_exclude_each_other_through_elections, seed, node_count=3)


@pytest.mark.parametrize(
    ("owner", "name", "bug", "scene"),
    [
        (Workspace, "check_schema", lambda _: None, a_statement_follows_a_changed_type),
        (
            ConnectionFunctions,
            "_once",
            lambda _, _name, call, *values: call(*values),
            a_sequence_neither_waits_nor_repeats_nor_skips,
        ),
        (leases, "_GAP_MAX", seconds(900), an_advisory_lock_outlasts_a_stall_of_the_node),
        (ConnectionFunctions, "before_commit", lambda *_: None, a_former_holder_cannot_commit),
        (
            AdvisoryLocks,
            "_other_holders",
            lambda *_: asyncio.sleep(0),
            advisory_locks_are_counted_and_end_with_their_owner,
        ),
    ],
)
def test_a_planted_bug_is_found(monkeypatch, owner, name, bug, scene):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises((AssertionError, sqlite3.DataError)):
        play(scene)
