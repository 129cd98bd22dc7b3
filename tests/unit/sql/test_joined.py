"""Several connections and sessions on one transaction of the store: each rolls back only its own rows."""

import asyncio
import contextlib
import random
import sqlite3

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import quorate
import quorate.sql
import quorate.sync
from quorate.kernel.errors import Refused
from quorate.services import workflows
from tests.searches import sized
from tests.unit.sql.test_databases import db, name, rows  # noqa: F401  (fixtures)

# ruff: noqa: F811

pytestmark = pytest.mark.real
ALL = "SELECT n FROM t ORDER BY n"


@pytest.fixture
def plain(db, name):
    with contextlib.closing(quorate.sql.open(db, name, isolation_level=None)) as sql:
        sql.execute("CREATE TABLE t (n INTEGER PRIMARY KEY)")
        yield sql


def engine_on(tx, name):
    return create_engine("postgresql+quorate://", connect_args={"source": tx, "name": name})


def use_sessions(engine):
    with Session(engine) as reader:
        reader.execute(text(ALL)).all()
        with Session(engine) as writer, writer.begin():
            streamed = writer.execute(text("VALUES (1), (2), (3)"))
            writer.execute(text("INSERT INTO t VALUES (1)"))
            with Session(engine) as helper:
                helper.execute(text(ALL)).all()
            with Session(engine) as undone:
                undone.execute(text("INSERT INTO t VALUES (9)"))
            writer.execute(text("INSERT INTO t VALUES (2)"))
            assert len(streamed.all()) == 3
        with Session(engine) as later, later.begin():
            later.execute(text("INSERT INTO t VALUES (:n)"), {"n": 1 + later.scalar(text("SELECT max(n) FROM t"))})


@pytest.mark.parametrize("owner", ["transaction", "step"])
def test_sessions_keep_each_others_rows(db, name, plain, owner):
    @workflows.step(attempts=1)
    def write() -> None:
        use_sessions(engine_on(quorate.sync.current_step().tx, name))

    @workflows.workflow
    async def writing() -> None:
        await write()

    if owner == "step":
        worker = db.workflow_worker(writing)
        db.start(writing).result()
        worker.stop()
    else:
        with db.transaction() as tx:
            use_sessions(engine_on(tx, name))
    assert rows(plain) == [(1,), (2,), (3,)]


def test_asynchronous_sessions_and_connections_keep_each_others_rows():
    async def main():
        async with quorate.open(":memory:") as db:
            sql = await quorate.sql.open_async(db, "app")
            await sql.execute("CREATE TABLE t (n)")
            async with db.transaction() as tx:
                await (await quorate.sql.open_async(tx, "app", isolation="read committed")).execute(
                    "INSERT INTO t VALUES (1)"
                )
                engine = create_async_engine("postgresql+quorate://", connect_args={"source": tx, "name": "app"})
                async with AsyncSession(engine) as writer, writer.begin():
                    await writer.execute(text("INSERT INTO t VALUES (2)"))
                    async with AsyncSession(engine) as undone:
                        await undone.execute(text("INSERT INTO t VALUES (9)"))
            with pytest.raises(Refused, match="another one has written"):
                async with db.transaction() as tx:
                    first, second = [await quorate.sql.open_async(tx, "app") for _ in range(2)]
                    await first.execute("INSERT INTO t VALUES (3)")
                    await second.rollback()
            return await (await sql.execute(ALL)).fetchall()

    assert asyncio.run(main()) == [(1,), (2,)]


@pytest.mark.long
def test_pandas_keeps_the_rows_of_the_transaction(db, name, plain):
    import pandas as pd

    with db.transaction() as tx:
        quorate.sql.open(tx, name, isolation="read committed").execute("INSERT INTO t VALUES (1)")
        assert len(pd.read_sql(ALL, engine_on(tx, name))) == 1
        with pytest.raises(pd.errors.DatabaseError):
            pd.read_sql("SELECT * FROM missing", quorate.sql.open(tx, name, isolation="read committed"))
        pd.DataFrame({"n": [2]}).to_sql("t", engine_on(tx, name), if_exists="append", index=False)
    assert rows(plain) == [(1,), (2,)]


def test_each_connection_has_its_own_options(db, name, plain):
    with db.transaction() as tx:
        first, second = quorate.sql.open(tx, name), quorate.sql.open(tx, name, isolation_level=None)
        second.row_factory = sqlite3.Row
        first.execute("INSERT INTO t VALUES (1)")
        second.execute("INSERT INTO t VALUES (2)")
        assert (first.in_transaction, second.in_transaction, rows(first)) == (True, False, [(1,), (2,)])


@pytest.mark.parametrize("how", ["earlier writer", "by SQLite", "new connection"])
def test_a_rollback_of_the_rows_of_another_connection_fails_the_transaction(db, name, plain, how):
    with pytest.raises(Refused, match="another one has written"), db.transaction() as tx:
        tx.put(name, "done")
        first, second = quorate.sql.open(tx, name), quorate.sql.open(tx, name)
        first.execute("INSERT INTO t VALUES (1)")
        with second:
            second.execute("INSERT INTO t VALUES (2)")
        if how == "by SQLite":
            with pytest.raises(sqlite3.IntegrityError):
                second.execute("INSERT OR ROLLBACK INTO t VALUES (2)")
        else:
            (first if how == "earlier writer" else quorate.sql.open(tx, name)).rollback()
    assert (rows(plain), db.get(name)) == ([], None)


def test_a_connection_decides_about_what_its_helpers_have_left_open(db, name, plain):
    def add(*numbers):
        for number in numbers:
            quorate.sql.open(tx, name, isolation="read committed").execute("INSERT INTO t VALUES (?)", [number])

    with db.transaction() as tx:
        with (sql := quorate.sql.open(tx, name, isolation="read committed")):
            add(1, 2)
        with pytest.raises(KeyError), sql:
            add(3, 4, 5)
            sql.execute("INSERT INTO t VALUES (6)")
            add(7)
            raise KeyError
        with Session(engine_on(tx, name)) as reader:
            reader.execute(text(ALL)).all()
            add(8)
    assert rows(plain) == [(1,), (2,), (8,)]
    with pytest.raises(Refused, match="another one has written"), db.transaction() as tx:
        first, second = quorate.sql.open(tx, name), quorate.sql.open(tx, name)
        rows(first)
        second.execute("DELETE FROM t")
        first.rollback()


def test_a_rollback_does_not_silently_take_the_rows_of_an_earlier_caller_of_tables(db):
    quorate.sql.connect(db.ranges("shop"), autocommit=True).execute("CREATE TABLE t (n INTEGER PRIMARY KEY)")
    with pytest.raises(Refused, match="another one has written"), db.transaction() as tx:
        quorate.sql.connect(tx.tx_in("shop")).execute("INSERT INTO t VALUES (1)")
        quorate.sql.connect(tx.tx_in("shop")).rollback()


def outcome(sql, step):
    try:
        if step in ("commit", "rollback"):
            result = getattr(sql, step)()
        else:
            result = (sql.executescript if ";" in step else sql.execute)(step).fetchall()
    except sqlite3.Error as error:
        result = type(error).__name__, str(error)
    return result, sql.in_transaction


def test_one_connection_has_the_transactions_of_sqlite3(db, name, plain):
    steps = ["BEGIN", "/* */ begin immediate", "END", "ROLLBACK", "commit", "rollback", "COMMIT NOW", ALL, ALL]
    steps += ["SAVEPOINT a", 'SAVEPOINT "B"', "RELEASE a", "RELEASE SAVEPOINT b", "ROLLBACK TO a", "ROLLBACK TO [b]"]
    steps += ["INSERT INTO t VALUES ({})"] * 4 + ["INSERT OR ROLLBACK INTO t VALUES ({})"]
    steps += ["DELETE FROM t WHERE n = {}; BEGIN; DELETE FROM t WHERE n = 1; -- end"]
    for seed in range(sized(quick=30, soak=1_000)):
        rng = random.Random(seed)
        level = rng.choice(["", None, "IMMEDIATE"])
        plain.execute("DELETE FROM t")
        with contextlib.closing(sqlite3.connect(":memory:", isolation_level=level)) as theirs:
            theirs.execute("CREATE TABLE t (n INTEGER PRIMARY KEY)")
            with db.transaction() as tx:
                ours = quorate.sql.open(tx, name, isolation_level=level)
                for step in [one.format(rng.randrange(6)) for one in rng.choices(steps, k=30)]:
                    assert outcome(ours, step) == outcome(theirs, step), (seed, step)
            assert rows(plain) == rows(theirs), seed


def interleave(rng, connections):
    """Run random steps, and return the rows that no connection has rolled back."""
    kept, levels = [], {sql: [] for sql in connections}
    for number in range(14):
        own = levels[sql := rng.choice(connections)]
        if not own:
            sql.execute("BEGIN")
            own.append([])
        step = rng.choice(["insert", "insert", "SAVEPOINT s", "COMMIT", "ROLLBACK"] + ["ROLLBACK TO s"] * len(own[1:]))
        sql.execute(f"INSERT INTO t VALUES ({number})" if step == "insert" else step)
        if step == "insert":
            own[-1].append((number,))
        elif step == "SAVEPOINT s":
            own.append([])
        elif step == "ROLLBACK TO s":
            own[-1].clear()
        else:
            kept += own * (step == "COMMIT")
            own.clear()
    return sorted(row for own in (kept, *levels.values()) for level in own for row in level)


def test_interleaved_connections_commit_exactly_their_rows_or_nothing(db, name, plain):
    seeds, refusals = range(sized(quick=30, soak=600)), []
    for seed in seeds:
        plain.execute("DELETE FROM t")
        try:
            with db.transaction() as tx:
                connections = [quorate.sql.open(tx, name) for _ in range(3)]
                expected = interleave(random.Random(seed), connections)
        except (Refused, sqlite3.OperationalError) as error:
            expected = []
            refusals.append(str(error))
        assert rows(plain, ALL) == expected, seed
    assert all("another one has written" in one for one in refusals)
    assert 0 < len(refusals) < 0.7 * len(seeds)
