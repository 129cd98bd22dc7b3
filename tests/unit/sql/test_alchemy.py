"""SQLAlchemy, Alembic and pandas on databases. `make acceptance` runs SQLAlchemy's own suite."""

import asyncio
import itertools
import queue
from contextlib import closing

import pytest
from sqlalchemy import create_engine, event, exc, func, inspect, select, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import quorate.sync
import quorate.testing
from quorate import sql
from quorate.sqlalchemy import connection_of

pytestmark = [pytest.mark.real]

NUMBERS = itertools.count()


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int] = mapped_column(default=0)


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:") as opened:
        yield opened


@pytest.fixture
def place(db):
    return {"source": db, "name": f"app{next(NUMBERS)}", "timeout": 60}


@pytest.fixture
def engine(place):
    engine = create_engine("postgresql+quorate://", connect_args=place)
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add_all([Account(id=1), Account(id=2)])
    yield engine
    engine.dispose()


def balances(engine):
    with Session(engine) as session:
        return session.scalars(select(Account.balance).order_by(Account.id)).all()


def deposit(engine, number, **options):
    with Session(engine) as session, session.begin():
        session.get(Account, number, **options).balance += 1


def first_jobs(mail, count):
    arrived = queue.SimpleQueue()
    mail.worker(concurrency=1)(lambda job: arrived.put(job.payload))
    return [arrived.get(timeout=60) for _ in range(count)]


def test_ddl_and_savepoints_belong_to_the_transaction(engine):
    with engine.connect() as connection:
        with connection.begin_nested():
            connection.execute(text("CREATE TABLE other (a int)"))
        connection.rollback()
        assert inspect(connection).get_table_names() == ["accounts"]


def test_a_session_writes_after_a_commit_that_it_does_not_depend_on(engine):
    with Session(engine) as session, session.begin():
        account = session.get(Account, 1)
        with session.begin_nested() as nested:
            session.get(Account, 3)
            deposit(engine, 2)
            account.balance += 100
            session.flush()
            nested.rollback()
        account.balance += 10
    assert balances(engine) == [10, 1]


@pytest.mark.parametrize(
    "read",
    [
        lambda session: session.get(Account, 2),
        lambda session: session.scalar(select(func.sum(Account.balance))),
        lambda session: session.connection().connection.cursor().execute("SELECT balance FROM accounts").fetchall(),
    ],
    ids=["row", "sum", "behind SQLAlchemy"],
)
def test_a_serializable_session_cannot_change_a_row_that_has_changed_since_it_has_read(engine, read):
    with Session(engine.execution_options(isolation_level="SERIALIZABLE")) as session:
        session.get(Account, 1)
        read(session)
        deposit(engine, 2)
        with pytest.raises(exc.OperationalError) as caught:
            session.execute(text("UPDATE accounts SET balance = 9"))
        assert caught.value.orig.sqlstate == "40001"
        session.rollback()
        session.get(Account, 1).balance += 5
        session.commit()
    assert balances(engine) == [5, 1]


def test_read_committed_sees_each_commit(engine):
    with engine.connect().execution_options(isolation_level="READ COMMITTED") as connection:
        query = text("WITH one AS (SELECT * FROM accounts WHERE id = 1) SELECT balance FROM one")
        before = connection.scalar(query)
        deposit(engine, 1)
        assert (before, connection.scalar(query)) == (0, 1)


def test_jobs_commit_with_a_session(db, engine):
    mail = db.queue("mail")
    with Session(engine) as session:
        mail.put_in(connection_of(session), "rolled back")
        session.rollback()
        session.get(Account, 1)
        deposit(engine, 2)
        mail.put_in(connection_of(session), "first")
        with session.begin_nested() as nested:
            mail.put_in(connection_of(session), "in the savepoint")
            nested.rollback()
        session.commit()
    with engine.connect() as connection:
        mail.put_in(connection_of(connection), "last")
        connection.commit()
    assert first_jobs(mail, 2) == ["first", "last"]


def test_a_session_joins_the_transaction_of_a_handler(db, engine, place):
    def write(tx):
        joined = create_engine("postgresql+quorate://", connect_args={"source": tx, "name": place["name"]})
        deposit(joined, 1)
        with joined.connect() as connection:
            connection.execute(text("DELETE FROM accounts"))
            connection.invalidate()
        assert balances(engine) == [0, 0]

    with db.transaction() as tx:
        write(tx)
    assert balances(engine) == [1, 0]


def test_an_asynchronous_session_reads_streams_writes_and_puts(db, engine, place):
    mail = db.queue("async mail")

    async def main():
        other = create_async_engine("postgresql+quorate://", connect_args=place)
        event.listen(other.sync_engine, "connect", lambda connection, _: connection.execute("SET lock_timeout = 0"))
        async with AsyncSession(other) as session, session.begin():
            (await session.get(Account, 1)).balance = 7
            deposit(engine, 2)
            mail.put_in(await connection_of(session), "sent")
            found = [balance async for balance in await session.stream_scalars(select(Account.balance))]
        await other.dispose()
        return found

    assert asyncio.run(main()) == balances(engine) == [7, 1]
    assert first_jobs(mail, 1) == ["sent"]


@pytest.mark.slow
def test_alembic_alters_a_table_and_undoes_a_failed_migration(engine):
    from alembic.autogenerate import compare_metadata
    from alembic.migration import MigrationContext
    from alembic.operations import Operations

    def migrate(*, fails):
        with engine.begin() as connection:
            with Operations(MigrationContext.configure(connection)).batch_alter_table("accounts") as table:
                table.alter_column("balance", nullable=True)
            if fails:
                raise RuntimeError("the migration fails")

    def differences():
        with engine.connect() as connection:
            return [one[0][0] for one in compare_metadata(MigrationContext.configure(connection), Base.metadata)]

    with pytest.raises(RuntimeError):
        migrate(fails=True)
    assert differences() == []
    migrate(fails=False)
    assert (differences(), balances(engine)) == (["modify_nullable"], [0, 0])


@pytest.mark.long
def test_pandas_takes_an_engine_and_a_connection(engine, place):
    import pandas as pd

    frame = pd.DataFrame({"name": ["Ann", None], "score": [1.5, 2.0], "day": pd.to_datetime(["2026-01-02"] * 2)})
    with closing(sql.open(**place)) as connection:
        for target in (engine, connection):
            assert frame.to_sql("scores", target, index=False, if_exists="replace") == 2
            pd.testing.assert_frame_equal(pd.read_sql("SELECT * FROM scores", target, parse_dates=["day"]), frame)


def test_an_engine_on_an_app_uses_the_store_of_each_test():
    app = quorate.App(directory=":memory:")
    engine = create_engine("postgresql+quorate://", connect_args={"source": app, "name": "app"})
    engine.connect().close()  # as a module may do when it is imported
    for _ in range(2):
        with quorate.testing.open_sync(app) as store:
            with engine.begin() as connection:
                connection.execute(text("CREATE TABLE t (n int)"))
            assert sql.names(store) == sql.names(app) == ["app"]
    engine.dispose()
    app.close()


def test_an_asynchronous_engine_on_an_app_uses_the_store_of_each_test():
    app = quorate.App()
    engine = create_async_engine("postgresql+quorate://", connect_args={"source": app, "name": "app"})

    async def run_test():
        async with quorate.testing.open(app), engine.begin() as connection:
            await connection.execute(text("CREATE TABLE t (n int)"))
            assert await connection.scalar(text("SELECT count(*) FROM t")) == 0

    for _ in range(2):
        asyncio.run(run_test())
    asyncio.run(engine.dispose())
