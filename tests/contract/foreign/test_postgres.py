"""A real PostgreSQL server behind the simulated network: waits, time, faults and repeatability."""

import asyncio
import contextlib
import datetime as dt
import gc
import random
import re
import runpy
import socket
import sys
import time
from pathlib import Path

import asyncpg
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from quorate.kernel.errors import UsageError
from quorate.postgresql.programs import Programs
from quorate.sim import NotRepeatable, ProgramFailed, Recipe, Setup, campaign, run_trial, settings
from quorate.sim.postgres.backend import PROTOCOL_3, Backend, message
from quorate.sim.postgres.installation import Installation
from quorate.sim.postgres.substitutes import rewritten
from tests.searches import search, sized

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

EXAMPLE = Path(__file__).parents[3] / "examples" / "simulated_postgres"
SCHEMA = """
CREATE TABLE rows (id int PRIMARY KEY, log text NOT NULL DEFAULT '');
INSERT INTO rows VALUES (1), (2);
CREATE TABLE events (n serial, id uuid DEFAULT gen_random_uuid(), at timestamptz DEFAULT CURRENT_TIMESTAMP, x float8);
"""
APPEND = "UPDATE rows SET log = log || $1 WHERE id = $2"


@pytest.fixture(autouse=True)
def postgresql(monkeypatch):
    Programs()
    monkeypatch.setattr(settings, "reports", None)
    connect, connections = asyncpg.connect, []

    async def connect_and_keep(*args, **keywords):
        connections.append(await connect(*args, **keywords))
        return connections[-1]

    monkeypatch.setattr(asyncpg, "connect", connect_and_keep)
    yield
    # Their worlds have ended. asyncpg would warn about each one when it is freed.
    for connection in connections:
        connection._aborted = True


def run(test, *, seed=0, count=2, schema=SCHEMA):
    """Call a test with the world, the server and some connections; return its result and the run's hash."""
    results = []

    async def main(world):
        server = await world.postgres(schema=schema).ready()
        results.append(await test(world, server, *[await asyncpg.connect(server.url) for _ in range(count)]))

    outcome = run_trial(main, Setup(), Recipe(seed=seed))
    if outcome.error is not None:
        raise outcome.error
    return results[0], outcome.trace_hash


def test_waiters_for_a_row_wait_in_simulated_time_and_continue_in_an_order_of_the_seed():
    async def test(world, server, holder, *waiters):
        await holder.execute("BEGIN; SELECT * FROM rows FOR UPDATE")
        tasks = [asyncio.create_task(db.execute(APPEND, str(n), 1)) for n, db in enumerate(waiters)]
        await asyncio.sleep(300)
        assert not any(task.done() for task in tasks)
        await holder.execute("UPDATE rows SET log = '>'; COMMIT")
        await asyncio.gather(*tasks)
        return await holder.fetchval("SELECT log FROM rows WHERE id = 1")

    runs = [run(test, seed=seed, count=5) for seed in range(sized(quick=2, soak=30))]
    assert runs == [run(test, seed=seed, count=5) for seed in range(len(runs))]
    assert {"".join(sorted(log)) for log, _ in runs} == {"0123>"}
    assert len({log for log, _ in runs}) > 1


@pytest.fixture
def slow_rollbacks(monkeypatch):
    """The server sends an error before it releases locks. Report them as held for as long as it may hold them."""
    receive, blockers, failed, last = Backend.receive, Installation.blockers, set(), {}

    def receive_and_note(self, timeout_s):
        received = receive(self, timeout_s)
        if received is not None:
            (failed.add if received[0] == b"E" else failed.discard)(self.pid)
        return received

    def late_blockers(self, pids):
        held = {pid: last[pid] for pid in pids if failed.intersection(last.get(pid, ()))}
        found = blockers(self, pids) | held
        last.update(found)
        return found

    monkeypatch.setattr(Backend, "receive", receive_and_note)
    monkeypatch.setattr(Installation, "blockers", late_blockers)


@pytest.mark.usefixtures("slow_rollbacks")
def test_an_error_releases_the_locks_of_its_transaction_in_the_same_step():
    """Otherwise real time decides when a waiter continues. This client sends no Sync, which would hide that."""

    async def test(world, server, waiter):
        reader, holder = await asyncio.open_connection("postgres", 5432)
        with contextlib.closing(holder):
            holder.write(message(b"", PROTOCOL_3 + b"user\0postgres\0\0"))
            holder.write(message(b"Q", b"BEGIN; SELECT * FROM rows FOR UPDATE\0"))
            await reader.readuntil(message(b"Z", b"T"))
            waiting = asyncio.create_task(waiter.execute(APPEND, "a", 1))
            await asyncio.sleep(5)
            assert not waiting.done()
            holder.write(message(b"P", b"\0not SQL\0\0\0"))
            await reader.readuntil(b"syntax error")
            await asyncio.sleep(5)
            return waiting.done()

    assert run(test, count=1)[0]


def test_deadlocks_timeouts_and_cancellations_end_waits_in_simulated_time():
    async def test(world, server, one, other):
        async def seconds_until(error, match, waiting):
            began = world.now
            with pytest.raises(error, match=match):
                await waiting
            return round((world.now - began) / 1e9, 1)

        await one.execute("BEGIN; UPDATE rows SET log = 'a' WHERE id = 1")
        assert await seconds_until(TimeoutError, None, other.execute(APPEND, "b", 1, timeout=7)) == 7
        await other.execute("SET lock_timeout = '20s'")
        assert await other.fetchval("SHOW lock_timeout") == "20s"
        assert await seconds_until(asyncpg.LockNotAvailableError, "lock timeout", other.execute(APPEND, "b", 1)) == 20
        hasty = await asyncpg.connect(server.url, server_settings={"statement_timeout": "30"})
        assert await seconds_until(asyncpg.QueryCanceledError, "statement", hasty.execute("SELECT pg_sleep(9)")) == 0
        await other.execute("RESET ALL; BEGIN; UPDATE rows SET log = 'b' WHERE id = 2")
        first = asyncio.create_task(other.execute(APPEND, "b", 1))
        await asyncio.sleep(0.5)
        second = asyncio.create_task(one.execute(APPEND, "a", 2))
        assert await seconds_until(asyncpg.DeadlockDetectedError, "deadlock", first) == 0.5
        await second
        await one.execute("SET idle_in_transaction_session_timeout = 5000")
        await other.execute("ROLLBACK")
        await other.execute(APPEND, "c", 1)
        assert one.is_closed()
        return await other.fetchval("SELECT string_agg(log, ',' ORDER BY id) FROM rows")

    assert run(test)[0] == "c,"


async def transfer(url):
    db = await asyncpg.connect(url)
    for _ in range(4):
        with contextlib.suppress(asyncpg.DeadlockDetectedError, asyncpg.SerializationError):
            async with db.transaction(isolation=("read_committed", "serializable")[random.getrandbits(1)]):
                for row in random.sample([1, 2], 2):
                    await db.execute(APPEND, socket.gethostname(), row)
    await db.close()


@pytest.mark.parametrize("seed", search(range(25), quick_count=1))
def test_contending_transactions_repeat_exactly(seed):
    async def test(world, server, db):
        for task in [world.host(name).launch(transfer, server.url) for name in "abcde"]:
            await world.result(task)
        return [log for (log,) in await db.fetch("SELECT log FROM rows")]

    first = run(test, seed=seed, count=1)
    assert first == run(test, seed=seed, count=1)
    assert first[0][0] == first[0][1] != ""


def test_sql_has_the_time_and_the_randomness_of_the_run():
    async def test(world, server, db):
        await asyncio.sleep(100)
        await db.execute("BEGIN; SELECT pg_sleep(50)")
        await db.execute("INSERT INTO events (x) SELECT random() FROM generate_series(1, 3); COMMIT")
        assert abs((await db.fetchval("SELECT now()")).timestamp() - time.time()) < 1
        assert round(world.now / 1e9) == 150
        return [tuple(row) for row in await db.fetch("SELECT * FROM events")]

    rows, again, other = (run(test, seed=seed, count=1)[0] for seed in (0, 0, 1))
    assert rows == again
    assert [row[0] for row in other] == [1, 2, 3]
    assert len({row[1] for row in rows + other}) == len({row[3] for row in rows + other}) == 6
    assert {(row[1].version, f"{row[2]:%F %T}", 0 <= row[3] < 1) for row in rows} == {(4, "2026-01-01 00:01:40", True)}


def test_a_crash_keeps_commits_and_nothing_else():
    async def test(world, server, holder, waiter):
        await holder.execute(APPEND, "kept", 1)
        await holder.execute("BEGIN; UPDATE rows SET log = 'open'")
        waiting = asyncio.create_task(waiter.execute(APPEND, "waiting", 1))
        await asyncio.sleep(0.1)
        server.host.crash()
        with pytest.raises(asyncpg.ConnectionDoesNotExistError):
            await waiting
        server.host.restart()
        db = await asyncpg.connect((await server.ready()).url)
        return await db.fetchval("SELECT string_agg(log, ',' ORDER BY id) FROM rows")

    assert run(test)[0] == "kept,"


def test_pools_copies_cursors_notifications_and_errors_work():
    async def test(world, server, db, listener):
        heard = []
        await listener.add_listener("news", lambda _, pid, channel, payload: heard.append((pid, payload)))
        await db.execute("NOTIFY news, 'now()'")
        await asyncio.sleep(0.1)
        assert heard == [(db.get_server_pid(), "now()")]
        await db.copy_records_to_table("rows", records=[(n, "x" * 999) for n in range(3, 1_000)])
        with pytest.raises(asyncpg.UniqueViolationError):
            await db.copy_records_to_table("rows", records=[(1, "")])
        with pytest.raises(asyncpg.UniqueViolationError):
            await db.executemany("INSERT INTO rows VALUES ($1)", [(-1,), (1,), (-2,)])
        async with asyncpg.create_pool(
            "postgresql://ann:secret@postgres/shop", min_size=2, statement_cache_size=0
        ) as pool:
            async with pool.acquire() as own, own.transaction(isolation="serializable"):
                assert len([row async for row in own.cursor("SELECT * FROM rows", prefetch=400)]) == 999
            await pool.execute("SELECT pg_terminate_backend($1)", await listener.fetchval("SELECT pg_backend_pid()"))
        await asyncio.sleep(0.1)
        return listener.is_closed()

    assert run(test)[0]


def test_an_answer_that_differs_in_a_second_run_is_reported():
    async def test(world):
        db = await asyncpg.connect((await world.postgres("localhost", schema=SCHEMA).ready()).url)
        await db.fetch("SELECT now(), random()")
        await db.fetch("SELECT txid_current()")

    with pytest.warns(NotRepeatable, match=r"seed 0 .*`SELECT txid_current\(\)`"):
        campaign(test, Setup(), range(1))


def test_an_attempt_to_connect_can_be_cancelled():
    async def test(world, server):
        server.host.pause()
        with contextlib.suppress(TimeoutError):
            await asyncpg.connect(server.url, timeout=1)
        await asyncio.sleep(1)
        gc.collect(1)
        server.host.resume()
        return await (await asyncpg.connect(server.url)).fetchval("SELECT 1")

    assert run(test, count=0)[0] == 1


def test_a_timeout_that_would_run_in_real_time_is_refused():
    async def test(world, server, db):
        await db.execute("SELECT set_config($1, '1s', false)", "lock_timeout")

    with pytest.raises(ProgramFailed, match="lock_timeout would run in real time"):
        run(test, count=1)


async def create_tables(url):
    engine = create_async_engine(url.replace("postgresql:", "postgresql+asyncpg:"))
    async with engine.begin() as db:
        await db.execute(text("CREATE TABLE made AS SELECT 7 AS n"))
        await db.execute(text("CREATE VIEW today AS SELECT n, CURRENT_DATE FROM made"))
    await engine.dispose()


def test_a_function_can_create_the_schema():
    async def test(world, server, db):
        return tuple(await db.fetchrow("SELECT * FROM today"))

    assert run(test, count=1, schema=create_tables)[0] == (7, dt.date(2026, 1, 1))


@pytest.mark.long
def test_roles_do_not_outlive_a_run_and_a_broken_schema_is_named():
    """Each of these needs a new server."""

    async def test(world, server, db):
        await db.execute("CREATE ROLE ann LOGIN")
        return await (await asyncpg.connect("postgresql://ann@postgres")).fetchval("SELECT current_user")

    assert run(test, count=1)[0] == run(test, count=1)[0] == "ann"
    with pytest.raises(UsageError, match='syntax error at or near "TABEL"'):
        run(test, schema="CREATE TABEL x ()")


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("select Current_Date, localtime (2)", 'select "current_date"(), "localtime" (2)'),
        ("SELECT 'current_date', E'\\' current_date', $x$current_date$x$, \"current_date\" -- current_date", None),
        ("SELECT t.current_date AS current_time, current_date_1; UPDATE t SET lock_timeout = 1", None),
        ("DO $$ current_date $$", 'DO $$ "current_date"() $$'),
        ("BEGIN; SET LOCAL lock_timeout = 1", "BEGIN; SET LOCAL quorate.lock_timeout = 1"),
        (
            "SELECT set_config('lock_timeout', 'localtime', true)",
            "SELECT set_config('quorate.lock_timeout', 'localtime', true)",
        ),
    ],
)
def test_only_keywords_and_settings_are_rewritten(sql, expected):
    assert rewritten(sql.encode()).decode() == (expected or sql)


@pytest.mark.parametrize("name", ["test_no_deposit_is_lost", "test_a_payment_counts_once"])
def test_the_bugs_of_the_example_are_found_shrunk_and_replayed(name, monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLE)
    monkeypatch.delitem(sys.modules, "wallet", raising=False)
    monkeypatch.setattr(settings, "shrink_run_count", 3)
    test = runpy.run_path(str(EXAMPLE / "test_wallet.py"))[name]
    inner, setup = test.__wrapped__, test.quorate_setup
    monkeypatch.setitem(inner.__globals__, "IS_CAREFUL", False)
    with pytest.raises(AssertionError) as caught:
        # Seeds that are known to fail come first.
        campaign(inner, setup, [1, 41, *range(100)])
    shrunk = Recipe.from_token(re.search(r"shrunk in .* --sim-seed (\S+)", "\n".join(caught.value.__notes__))[1])
    first, second = (run_trial(inner, setup, shrunk) for _ in range(2))
    assert isinstance(first.error, AssertionError)
    assert first.trace_hash == second.trace_hash
    assert "COMMIT" in first.observer.diagram(row_count_max=600)
    monkeypatch.setitem(inner.__globals__, "IS_CAREFUL", True)
    campaign(inner, setup, range(sized(quick=1, soak=60)))
