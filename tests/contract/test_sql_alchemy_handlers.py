"""The sessions of the application's own engine commit with a job, a step or an event."""

import asyncio
import queue

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker

import quorate.sync
from quorate.kernel.errors import Refused
from quorate.services import JobFailed
from quorate.services.workflows import signal, step, workflow
from quorate.sqlalchemy import connection_of, exactly_once, on_commit
from tests.unit.sql.test_alchemy_locks import Account, Base

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture
def db():
    with quorate.sync.open(":memory:") as opened:
        yield opened


@pytest.fixture
def sessions(db):
    engine = sa.create_engine("postgresql+quorate://", connect_args={"source": db, "name": "app"})
    Base.metadata.create_all(engine)
    yield sessionmaker(engine)
    engine.dispose()


def balances(sessions):
    with sessions() as session:
        return session.scalars(sa.select(Account.balance).order_by(Account.id)).all()


@pytest.mark.parametrize("kind", ["job", "step", "event"])
def test_only_the_commits_of_the_attempt_that_succeeds_are_applied(db, sessions, kind):
    seen, calls = queue.Queue(), []

    @exactly_once(sessions)
    def pay(_job):
        with sessions.begin() as session:
            session.add(Account(balance=len(calls)))
        with sessions() as session:
            session.add(Account(balance=-1))
            session.flush()
        on_commit(lambda: seen.put(balances(sessions)))
        calls.append(balances(sessions))
        assert len(calls) > 1

    paying = step(delays=[0])(pay)

    @workflow
    async def order():
        await paying(None)

    if kind == "job":
        db.queue("q", backoff=(0.01, 0.01)).worker()(pay)
        db.queue("q").put(None)
    elif kind == "step":
        db.workflow_worker(order)
        db.start(order)
    else:
        db.stream("s", partitions=1).consumer("g")(pay)
        db.stream("s", partitions=1).append(None)
    assert (seen.get(timeout=60), calls) == ([1], [[0], [1]])
    pay(None)
    assert (seen.get_nowait(), seen.empty()) == ([1, 2], True)


def test_asynchronous_sessions_join_through_other_addresses_of_the_cluster(shared_cluster):
    address = shared_cluster.at.split(",")[0]

    async def main():
        engine = create_async_engine(f"postgresql+quorate://{address}/handlers?node={address}")
        sessions = async_sessionmaker(engine)
        async with engine.begin() as connection:
            await connection.run_sync(Base.metadata.create_all)
        async with quorate.connect(shared_cluster.url) as db:
            payments = db.queue("handlers", backoff=(0.01, 0.01), keep_results=60)

            @payments.worker()
            @exactly_once(sessions)
            async def pay(job):
                async with sessions.begin() as session:
                    session.add(Account(balance=job.payload))
                await sessions().scalar(sa.select(Account.id))
                assert job.attempt > 1

            await asyncio.gather(*map(payments.result, await payments.put_many(range(3))))
            await pay.stop()
            await payments.delete()
        async with sessions() as session:
            found = sorted(await session.scalars(sa.select(Account.balance)))
        await engine.dispose()
        return found

    assert asyncio.run(main()) == [0, 1, 2]
    quorate.sql.drop(shared_cluster.url, "handlers")


def test_another_cluster_and_an_open_transaction_are_refused(db, sessions):
    @exactly_once(sessions)
    def pay(_job):
        sessions().execute(sa.insert(Account))

    with quorate.sync.open(":memory:") as other:
        for client, error in [(other, "in another cluster"), (db, "left a transaction open")]:
            (payments := client.queue("q", keep_results=60)).worker()(pay)
            with pytest.raises(JobFailed, match=error):
                payments.result(payments.put(None), timeout=60)
    assert balances(sessions) == []


def test_a_start_and_a_signal_commit_with_a_session(db, sessions):
    @workflow
    async def order():
        return await signal("paid", int)

    db.workflow_worker(order)
    with sessions() as session:
        run = db.start_in(connection_of(session), order)
        session.commit()
        for amount, end in enumerate([session.rollback, session.commit]):
            session.add(Account(balance=amount))
            run.signal_in(connection_of(session), "paid", amount)
            end()
        assert run.result(timeout=60) == 1
        session.add(Account(balance=2))
        run.signal_in(connection_of(session), "paid", 2)
        with pytest.raises(sa.exc.DBAPIError, match="status is 'succeeded'"):
            session.commit()
    with pytest.raises(Refused), db.transaction() as tx:
        run.signal_in(tx, "paid", 3)
    assert balances(sessions) == [1]


def test_rows_do_not_commit_with_a_job_that_has_lost_its_advisory_lock(db, sessions):
    @(payments := db.queue("q", attempts=1, keep_results=60)).worker()
    @exactly_once(sessions)
    def pay(_job):
        with sessions.begin() as session:
            session.execute(sa.text("SELECT pg_advisory_xact_lock(7)"))
            session.add(Account())
        [(holder, *_)] = db.execute("QUORATE.HOLDERS", name := "quorate:sql:{app}:advisory::7")
        db.execute("QUORATE.RELEASE", name, holder)

    with pytest.raises(JobFailed, match="no longer held"):
        payments.result(payments.put(None), timeout=60)
    assert balances(sessions) == []


def test_a_scoped_session_may_read_after_its_commit_and_serves_the_next_job(db, sessions):
    session = scoped_session(sessions, scopefunc=int)

    @(payments := db.queue("q", attempts=2, backoff=(0.01, 0.01), keep_results=60)).worker()
    @exactly_once(session)
    def pay(job):
        sessions.kw["bind"].dispose()
        session.add(account := Account(balance=job.payload))
        session.commit()
        return account.balance // (job.attempt - 1)

    assert [payments.result(payments.put(amount), timeout=60) for amount in (1, 2)] == [1, 2]
    session.scalar(sa.select(Account.id))
    with pytest.raises(JobFailed, match="already in use"):
        payments.result(payments.put(3), timeout=60)
    session.remove()
    assert balances(sessions) == [1, 2]
