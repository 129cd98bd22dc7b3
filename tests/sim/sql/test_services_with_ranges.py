"""Databases and tables in ranges commit together with services, in both directions."""

import asyncio
import sqlite3
import time

import pytest

import quorate.sql
import quorate.sync
from quorate.api.blocking.database import BorrowedDatabase
from quorate.kernel import seconds
from quorate.kernel.errors import Conflict, UsageError
from quorate.services.workflows import step, workflow
from quorate.sim import World
from quorate.sql.tables import commits
from tests.sim.sql.campaign import Bed

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

OPENERS = {"database": lambda source: quorate.sql.open(source, "app"), "tables": quorate.sql.connect}
both = pytest.mark.parametrize("kind", OPENERS)


def run(kind, test, group_count=1):
    """Call a function in a thread, with a client and a connection to a table t with the row (0, 0)."""

    def work(db):
        sql = OPENERS[kind](db.ranges("shop"))
        with sql:
            sql.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER)")
            sql.execute("INSERT INTO t VALUES (0, 0)")
        test(db, sql)

    async def main():
        await asyncio.sleep(2)
        async with bed.client() as db:
            await asyncio.to_thread(work, BorrowedDatabase(db, asyncio.get_running_loop()))

    with World(1, patch=True) as world:
        bed = Bed(world, keyspace="shop", node_count=1, group_count=group_count)
        world.run(main(), timeout=seconds(300))


def rows(sql):
    with sql:
        return sql.execute("SELECT * FROM t").fetchall()


@both
def test_a_job_is_put_with_the_rows_or_not_at_all(kind):
    def test(db, sql):
        mail = db.queue("mail", capacity=1)
        sql.execute("UPDATE t SET n = 5")
        mail.put_in(sql, "rolled back")
        sql.rollback()
        with sql:
            sql.execute("UPDATE t SET n = n + 1")
            mail.put_in(sql, "kept")
            sql.execute("SAVEPOINT s")
            mail.put_in(sql, "taken back")
            sql.execute("ROLLBACK TO s")
        sql.execute("UPDATE t SET n = 7")
        mail.put_in(sql, "too many")
        with pytest.raises((sqlite3.OperationalError, quorate.sql.OperationalError), match="unfinished jobs"):
            sql.commit()
        assert (rows(sql), mail.counts().ready) == ([(0, 1)], 1)

    run(kind, test, group_count=2)


def test_a_commit_of_tables_in_several_steps_puts_its_job_with_the_decision(monkeypatch):
    def test(db, sql):
        mail = db.queue("mail", capacity=1)
        monkeypatch.setattr(commits, "_commit_at_once", too_large)
        with sql:
            sql.execute("UPDATE t SET n = 1")
            mail.put_in(sql, "kept")
        with pytest.raises((sqlite3.OperationalError, quorate.sql.OperationalError), match="unfinished jobs"), sql:
            sql.execute("UPDATE t SET n = 2")
            mail.put_in(sql, "too many")
        assert (rows(sql), mail.counts().ready) == ([(0, 1)], 1)

    def too_large(*_args):
        raise commits.TooLarge

    run("tables", test)


@both
def test_handlers_change_rows_and_keys_once(kind):
    def add(tx, db):
        shop = tx.tx_in("shop")
        shop.put("count", int(shop.get("count") or 0) + 1)
        sql = OPENERS[kind](shop)
        sql.execute("UPDATE t SET n = n + 1")
        db.queue("later").put_in(sql, None)
        sql.commit()
        OPENERS[kind](shop).execute("UPDATE t SET n = 100")
        sql.rollback()

    def test(db, sql):
        @step(attempts=1)
        def pay() -> None:
            add(quorate.sync.current_step().tx, db)

        @workflow
        async def checkout() -> None:
            await pay()

        def handle(job):
            add(job.tx, db)
            if job.payload == "fails":
                raise ValueError

        queue = db.queue("q", attempts=1)
        queue.put_many(["fails", 1, 2, 3])
        queue.worker()(handle)
        db.workflow_worker(checkout)
        db.start(checkout).result()
        while (counts := queue.counts()).done + counts.failed < 4:
            time.sleep(0.1)
        assert (rows(sql), db.ranges("shop").get("count"), db.queue("later").counts().ready) == ([(0, 4)], b"4", 4)
        with pytest.raises((UsageError, quorate.sql.ProgrammingError), match="tx_in"):
            OPENERS[kind](db.ranges("shop").transaction())

    run(kind, test)


def test_an_asynchronous_connection_joins_a_transaction():
    async def change(db, is_kept):
        async with db.transaction() as tx:
            sql = await quorate.sql.open_async(tx.tx_in("shop"), "app")
            await sql.execute("UPDATE t SET n = n + 1")
            tx.execute("INCR", "count")
            tx.expect("absent", 0 if is_kept else 1)

    def test(db, sql):
        db._loop.run(change(db._inner, True))
        with pytest.raises(Conflict):
            db._loop.run(change(db._inner, False))
        assert (rows(sql), db.get("count")) == ([(0, 1)], b"1")

    run("database", test)
