"""LOCK TABLE, refreshes of materialized views and keys of citext beside other connections, also under faults."""

import asyncio
import sqlite3
import time

import pytest

import quorate.sql
from quorate.api.blocking.database import BorrowedDatabase
from tests.sim.sql.test_typed_connections import play

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

APPEND = "INSERT INTO t (n) SELECT max(n) + 1 FROM t RETURNING n"


async def waiting(task):
    await asyncio.sleep(1)
    assert not task.done()
    return task


async def a_writer_waits_and_then_sees_what_the_holder_wrote(stage, one, other):
    await one("BEGIN; LOCK t IN SHARE ROW EXCLUSIVE MODE")
    writer = await waiting(other(APPEND))
    await one(f"{APPEND}; COMMIT")
    assert await writer == 12


async def the_snapshot_begins_after_the_lock(stage, one, other):
    await one("CREATE VIEW v AS SELECT n FROM t")
    for expected, level in ((12, "READ COMMITTED"), (14, "REPEATABLE READ"), (16, "SERIALIZABLE")):
        await other(f"BEGIN; {APPEND}")
        await one(f"BEGIN ISOLATION LEVEL {level}")
        locker = await waiting(one("LOCK v"))
        await other("COMMIT")
        await locker
        assert await one(APPEND) == expected
        await one("COMMIT")


async def the_weakest_lock_keeps_migrations_out(stage, one, other):
    await one("BEGIN; LOCK t IN ACCESS SHARE MODE")
    assert await other(APPEND) == 11
    migration = await waiting(other("ALTER TABLE t DROP n"))
    await one("COMMIT")
    await migration


async def a_lock_lasts_through_a_migration(stage, one, other):
    await one("BEGIN; CREATE TABLE u (n int); LOCK t, u; INSERT INTO u SELECT n FROM t")
    writer = await waiting(other(APPEND))
    await one("UPDATE t SET n = 20; COMMIT")
    assert await writer == 21


async def a_holder_that_was_overtaken_cannot_commit(stage, one, other):
    outcomes = []

    def work(db):
        sql = quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)
        outcomes.append(sql.execute("BEGIN; LOCK t; SELECT max(n) FROM t").fetchone())
        time.sleep(2)
        with pytest.raises(quorate.sql.SerializationFailure):
            sql.execute("INSERT INTO t (n) VALUES (11); COMMIT")
        sql.close()
        outcomes.append("refused")

    async def main(env):
        async with stage.client(env) as db:
            await asyncio.to_thread(work, BorrowedDatabase(db, asyncio.get_running_loop()))

    host = stage.world.host("holder")
    host.start(main)
    await asyncio.sleep(1)
    host.pause()
    assert await other(APPEND) == 11
    host.resume()
    await asyncio.sleep(5)
    assert outcomes == [(10,), "refused"]


async def a_refresh_holds_up_only_other_refreshes(stage, one, other):
    await one(f"CREATE MATERIALIZED VIEW m AS SELECT n FROM t; {APPEND}")
    await one("BEGIN; REFRESH MATERIALIZED VIEW m")
    assert await other(f"{APPEND}; SELECT array_agg(n) FROM m") == [10]
    await other("CREATE TABLE u (n int)")
    second = await waiting(other("REFRESH MATERIALIZED VIEW m"))
    await one("COMMIT")
    await second
    assert await one("SELECT array_agg(n) FROM m") == [10, 11, 12]
    await other("REFRESH MATERIALIZED VIEW m WITH NO DATA")
    with pytest.raises(sqlite3.OperationalError, match="has not been populated"):
        await one("SELECT array_agg(n) FROM m")


async def two_spellings_of_a_key_wait_for_each_other(stage, one, other):
    await one("CREATE EXTENSION citext; CREATE TABLE person (mail citext UNIQUE)")
    await one("BEGIN; INSERT INTO person VALUES ('Éva')")
    second = await waiting(other("INSERT INTO person VALUES ('éVA') ON CONFLICT DO NOTHING RETURNING 1"))
    await one("COMMIT")
    assert await second is None


@pytest.mark.parametrize(
    "scene",
    [
        a_writer_waits_and_then_sees_what_the_holder_wrote,
        the_snapshot_begins_after_the_lock,
        the_weakest_lock_keeps_migrations_out,
        a_lock_lasts_through_a_migration,
        a_holder_that_was_overtaken_cannot_commit,
        a_refresh_holds_up_only_other_refreshes,
        two_spellings_of_a_key_wait_for_each_other,
    ],
)
def test_beside_another_connection(scene):
    play(scene)


def test_a_lock_and_a_refresh_survive_a_change_of_leader():
    async def scene(stage, one, other):
        await one("CREATE MATERIALIZED VIEW m AS SELECT n FROM t")
        await one(f"BEGIN; LOCK t; {APPEND}; REFRESH MATERIALIZED VIEW m")
        writer = await waiting(other(APPEND))
        stage.leader().crash()
        await asyncio.sleep(8)
        await one("COMMIT")
        assert (await writer, await other("SELECT array_agg(n) FROM m")) == (12, [10, 11])

    play(scene, node_count=3)
