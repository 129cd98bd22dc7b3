"""The dialect `postgresql+quorate://` behaves as the one for psycopg does."""

import asyncio
import subprocess
import sys

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy.dialects.postgresql import HSTORE
from sqlalchemy.ext.asyncio import create_async_engine

import quorate.sync
from quorate.kernel.errors import UsageError
from quorate.services import JobFailed, tickets
from quorate.sqlalchemy import connection_of, exactly_once, internals, use_tickets

pytestmark = [pytest.mark.real, pytest.mark.slow]

URL = "postgresql+quorate://"
ITEMS = sa.Table(
    "items",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("name", sa.String(9), index=True),
    sa.Column("made", sa.DateTime, index=True),
)
COUNT = sa.select(sa.func.count()).select_from(ITEMS)


@pytest.fixture
def db():
    with quorate.sync.open(":memory:") as opened:
        yield opened


@pytest.fixture
def engine(db):
    engine = sa.create_engine(
        f"{URL}/app?application_name=shop&timeout=2", connect_args={"source": db}, pool_pre_ping=True
    )
    ITEMS.create(engine)
    yield engine
    engine.dispose()


def half_a_transfer(engine):
    with engine.begin() as connection:
        connection.execute(ITEMS.insert().values(id=1))
        with pytest.raises(sa.exc.IntegrityError) as caught:
            connection.execute(ITEMS.insert().values(id=1))
        assert isinstance(caught.value.orig, psycopg.errors.UniqueViolation)


def test_half_a_transfer_neither_commits_nor_acknowledges_its_job(db, engine):
    half_a_transfer(engine)
    payments = db.queue("q", attempts=1, keep_results=60)
    payments.worker()(exactly_once(engine)(lambda _job: half_a_transfer(engine)))
    with pytest.raises(JobFailed, match="transaction is aborted"):
        payments.result(payments.put(None), timeout=60)
    with engine.connect() as connection:
        assert connection.scalar(COUNT) == 0


def test_options_of_the_url_reach_the_session(engine):
    with engine.connect() as connection:
        text = "SELECT current_setting(%(a)s), current_setting('lock_timeout')"
        assert connection.exec_driver_sql(text, {"a": "application_name"}).one() == ("shop", "2s")


@pytest.mark.parametrize(("rest", "text"), [("/app", "needs a host"), ("/app?directory=:memory:&speed=1", "'speed'")])
def test_a_wrong_url_is_explained(rest, text):
    with pytest.raises(sa.exc.ArgumentError, match=text):
        sa.create_engine(URL + rest).connect()


def test_a_migration_can_assign_a_string_to_a_column_without_a_type(engine):
    with engine.begin() as connection:
        connection.execute(ITEMS.insert().values(id=1))
        connection.execute(sa.table("items", sa.column("id")).update().values(id=sa.literal("7")))
        connection.execute(ITEMS.update().values(name=sa.func.to_jsonb("a")))
        assert connection.scalar(sa.select(ITEMS.c.id)) == 7


@pytest.mark.parametrize("column", ITEMS.c, ids=str)
def test_the_cast_of_a_parameter_does_not_prevent_a_search(engine, column):
    query = sa.select(ITEMS).where(column == sa.bindparam("value")).compile(engine)
    with engine.connect() as connection:
        assert "SEARCH" in connection.exec_driver_sql(f"EXPLAIN {query}", {"value": "20240101"}).scalar()


def test_hstore_is_a_dict(engine):
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE EXTENSION hstore")
        assert connection.scalar(sa.select(sa.cast({"a": None, "b": "é"}, HSTORE))) == {"a": None, "b": "é"}
        assert connection.scalar(sa.text("SELECT hstore('a', 'b')")) == {"a": "b"}


def test_tickets_do_not_take_it_for_a_server(db, engine, monkeypatch):
    monkeypatch.setattr(tickets.registry, "sources", [])
    use_tickets(engine.execution_options(logging_token="a"), db)
    assert not tickets.source_named(engine.dialect).is_postgresql


def test_an_asynchronous_connection_copies_and_puts_in_its_transaction(db, engine):
    async def main():
        other = create_async_engine(f"{URL}/app", connect_args={"source": db}, pool_pre_ping=True)
        for number, ending in enumerate(["rollback", "commit"]):
            async with other.connect() as connection:
                driver = await connection_of(connection)
                db.queue("q")._inner.put_in(driver, number)
                async with driver.transaction(), driver.cursor().copy("COPY items (id) FROM STDIN") as copy:
                    await copy.write_row([number])
                await getattr(connection, ending)()
        async with other.connect() as connection:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(connection.exec_driver_sql("SELECT pg_sleep(600)"), 0.1)
        async with other.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
            found = (await connection.scalars(sa.select(ITEMS.c.id))).all()
        await other.dispose()
        return found

    assert (asyncio.run(main()), db.queue("q").counts().ready) == ([1], 1)


def test_a_version_that_lacks_a_private_name_is_refused():
    with pytest.raises(UsageError, match=r"which lacks object\._on_conflict_target"):
        internals.require_overridden(internals.CompilerHooks, object)


def test_a_missing_psycopg_is_explained():
    code = f"""
import sys
sys.modules["psycopg"] = sys.modules["psycopg2"] = None
import sqlalchemy
sqlalchemy.create_engine({URL!r})
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=300, check=False)
    assert "needs psycopg 3; install Quorate with the extra `postgresql`" in done.stderr
