"""SQLAlchemy on a real PostgreSQL, with each driver."""

import asyncio
import contextlib
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

import quorate
import quorate.sync
from quorate.services import JobFailed, tickets
from quorate.services.tickets import links, statements
from quorate.sqlalchemy import connection_of, exactly_once, on_commit, ticket_tables, use_tickets
from tests.contract.postgresql.server import new_database
from tests.contract.test_django import wait_until
from tests.searches import sized

pytestmark = [pytest.mark.real, pytest.mark.slow]

TABLES = sa.MetaData()
NOTES = sa.Table("notes", TABLES, sa.Column("text", sa.Text))
ticket_tables(TABLES)


def note(text):
    return NOTES.insert().values(text=text)


def column(url, statement="SELECT text FROM notes ORDER BY text"):
    with psycopg.connect(url) as sql:
        return [row[0] for row in sql.execute(statement)]


def engine_for(url, driver="psycopg", create=sa.create_engine):
    return create(url.replace("postgresql:", f"postgresql+{driver}:"), pool_size=2, max_overflow=0)


@pytest.fixture
def url(monkeypatch):
    monkeypatch.setattr(tickets.registry, "sources", [])
    with new_database() as url:
        engine = engine_for(url)
        TABLES.create_all(engine)
        engine.dispose()
        yield url


@pytest.fixture
def failing_after_commits(monkeypatch):
    wait_for = tickets.Duty.wait_for
    seen = set()

    async def fail_once(duty, handler):
        result = await wait_for(duty, handler)
        if duty.key not in seen:
            seen.add(duty.key)
            raise ConnectionError("after the commit")
        return result

    monkeypatch.setattr(tickets.Duty, "wait_for", fail_once)


@contextlib.contextmanager
def opened(url, driver="psycopg"):
    engine = engine_for(url, driver)
    with contextlib.ExitStack() as stack:
        stack.callback(engine.dispose)
        db = stack.enter_context(quorate.sync.open(":memory:"))
        use_tickets(engine, db)
        yield engine, db.queue("q", backoff=(0.01, 0.01), keep_results=60)


@pytest.mark.long
def test_a_signal_that_reaches_no_run_is_kept_and_reported_until_it_is_discarded(url, request):
    def reported_count():
        return json.loads(db._loop.run(db._inner.executor.admin([b"STATUS"])))["counters"]["undelivered_tickets"]

    engine = engine_for(url)
    request.addfinalizer(engine.dispose)
    with quorate.sync.open(":memory:") as db, sessionmaker(engine)() as session:
        use_tickets(engine, db)
        db.workflow_run("order", "ended").signal_in(connection_of(session), "paid")
        session.commit()
        wait_until(reported_count)
        assert column(url, "SELECT state FROM quorate_tickets WHERE due_at > now() + '10 years'") == ["failed"]

        lines = []
        tickets.summarize(tickets.registry.sources[0], lines.append, adopts=False, discards=True)
        assert "has not got the signal" in "".join(lines)
        assert (lines[-1], reported_count()) == ("discarded starts and signals: 1", 0)


def test_a_database_that_is_read_only_is_not_adopted(url, request):
    engine = engine_for(url)
    request.addfinalizer(engine.dispose)
    with quorate.sync.open(":memory:") as db:
        use_tickets(engine, db)
        tickets.summarize(*tickets.registry.sources, print, adopts=False)
        with psycopg.connect(url) as sql:
            sql.execute(f"ALTER DATABASE {engine.url.database} SET default_transaction_read_only = on")

        with pytest.raises(tickets.SourceError, match="is read-only"):
            tickets.summarize(*tickets.registry.sources, print, adopts=True)

    assert column(url, "SELECT cluster FROM quorate_binding") == [""]


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_the_next_commit_on_a_connection_offers_no_job_that_was_rolled_back(url, driver, monkeypatch):
    offers = []
    with opened(url, driver) as (engine, queue), sessionmaker(engine)() as session:
        monkeypatch.setattr(tickets.TicketSource, "wake", lambda _source, lanes=(), *_tickets: offers.extend(lanes))
        queue.put_in(connection_of(session), "rolled back")
        with pytest.raises(sa.exc.DataError):
            session.execute(sa.text("SELECT 1 / 0"))
        session.rollback()

        with engine.begin() as first, engine.begin() as second:  # the whole pool
            first.execute(note("first"))
            second.execute(note("second"))

        assert offers == []


def produce(session, queue):
    queue.put_in(connection_of(session), "rolled back", key="a")
    session.rollback()
    queue.put_in(connection_of(session), "first", key="first")
    with contextlib.suppress(sa.exc.DBAPIError), session.begin_nested():
        queue.put_in(connection_of(session), "inserted", key="b")
        session.execute(sa.text("SELECT 1 / 0"))
    with contextlib.suppress(KeyError), session.begin_nested():
        queue.put_in(connection_of(session), "not inserted", key="c")
        raise KeyError
    session.commit()


def consume(session, queue, job):
    session.execute(note(job.payload))
    if job.payload == "first":
        queue.put_in(connection_of(session), "second", key="second")
    session.commit()
    session.execute(note("rolled back"))
    session.rollback()
    if job.attempt == 1:
        raise KeyError("after the commit of the session")
    return job.attempt


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
@pytest.mark.usefixtures("failing_after_commits")
def test_a_plain_handler_writes_once(url, driver):
    with opened(url, driver) as (engine, queue):
        sessions = sessionmaker(engine)

        @queue.worker()
        @exactly_once(sessions)
        def handle(job):
            with sessions() as session:
                return consume(session, queue, job)

        with sessions() as session:
            produce(session, queue)
        with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as alone:
            queue.put_in(connection_of(alone), "third", key="third")

        assert [queue.result(queue.id_of(key), timeout=60) for key in ("first", "second", "third")] == [2, 2, 2]
        assert list(map(queue.id_of, "abc")) == [None] * 3
    assert column(url) == ["first", "second", "third"]


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
@pytest.mark.usefixtures("failing_after_commits")
def test_an_asynchronous_handler_writes_once(url, driver, tmp_path):
    engine = engine_for(url, driver, create_async_engine)
    sessions = async_sessionmaker(engine)
    app = quorate.App(directory=tmp_path)
    use_tickets(engine, app)
    queue = app.queue("q", backoff=(0.01, 0.01), keep_results=60)

    async def read(number):
        async with sessions() as session:
            return await session.scalar(sa.select(number))

    @queue.worker()
    @exactly_once(sessions)
    async def handle(job):
        assert await asyncio.gather(read(1), read(2)) == [1, 2]
        async with sessions() as session:
            return await session.run_sync(consume, queue, job)

    async def main():
        async with app.work(), sessions() as session:
            await session.run_sync(produce, queue)
            for number in range(6):
                queue.put_in(await connection_of(session), "more", key=str(number))
            await session.commit()
            for key in ("first", "second", *"012345"):
                assert await queue.result(await queue.id_of(key), timeout=60) == 2
        await engine.dispose()

    asyncio.run(main())
    assert column(url) == ["first", *["more"] * 6, "second"]


def test_the_sessions_of_a_handler_do_not_undo_each_other(url):
    seen = []
    with opened(url) as (engine, queue):
        sessions = sessionmaker(engine)

        @queue.worker()
        @exactly_once(sessions)
        def handle(job):
            first, second = sessions(), sessions()
            first.execute(NOTES.select())
            second.execute(note(job.payload))
            if job.payload == "two writers":
                first.execute(note("never"))
                first.commit()
            first.execute(sa.text("WITH hidden AS (INSERT INTO notes VALUES ('never')) SELECT 1"))
            first.close()
            first.execute(NOTES.select())
            if job.payload != "left open":
                second.commit()
            on_commit(lambda: seen.extend(column(url)))

        for payload, error in {"two writers": "another session", "left open": "left a transaction open"}.items():
            with pytest.raises(JobFailed, match=error):
                queue.result(queue.put(payload))
        queue.put("kept")
        assert wait_until(lambda: seen) == ["kept"]


def test_the_next_attempt_ends_the_transaction_of_a_paused_one(url):
    has_locked, may_continue = threading.Event(), threading.Event()
    with opened(url) as (engine, queue), contextlib.ExitStack() as stack:
        stack.callback(may_continue.set)
        jobs = []

        @queue.worker()
        @exactly_once(engine)
        def handle(job):
            with engine.begin() as sql:
                sql.execute(sa.text("LOCK notes"))
                sql.execute(note(str(job.attempt)))
            if job.attempt == 1:
                jobs.append(job._inner)
                has_locked.set()
                may_continue.wait()

        job_id = queue.put(None)
        assert has_locked.wait(60)
        queue._loop.run(queue._inner.db.execute("QUORATE.QLEAVE", *jobs[0]._acknowledgement[1:3]))
        queue.worker()(handle._inner.handler.__wrapped__)
        queue.result(job_id, timeout=60)
    assert column(url) == ["2"]


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("ALTER DATABASE {} SET default_transaction_read_only = on", "is read-only"),
        ("UPDATE quorate_binding SET cluster = 'another'", "--adopt"),
    ],
)
def test_a_replica_or_a_copy_does_not_cancel_a_job(url, caplog, change, reason):
    with opened(url) as (engine, queue):
        with engine.begin() as sql:
            queue.put_in(connection_of(sql), None, key="k")
        job_id = queue.id_of("k")
        with engine.begin() as sql:
            sql.execute(sa.text(f"DELETE FROM quorate_tickets; {change.format(engine.url.database)}"))
        queue.worker()(lambda _job: None)
        wait_until(lambda: any(line.startswith("work waits") and reason in line for line in caplog.messages))
        assert queue.job(job_id).state in ("ready", "delayed", "running")


@pytest.mark.parametrize(("driver", "create"), [("psycopg", sa.create_engine), ("asyncpg", create_async_engine)])
def test_our_connection_ignores_the_defaults_of_its_role_and_leaves_a_silent_server(url, monkeypatch, driver, create):
    engine = engine_for(url, driver, create)
    use_tickets(engine, quorate.App(directory="unused"))
    with psycopg.connect(url) as sql:
        sql.execute(f"ALTER DATABASE {engine.url.database} SET default_transaction_isolation = serializable")

    async def main():
        link = links.LimitedLink(*tickets.registry.sources)
        await link.fetch("SELECT 1")  # otherwise the limit may end the login
        monkeypatch.setattr(links, "_LIMIT_S", 0.05)
        with pytest.raises(tickets.SourceError, match="has not answered"):
            await link.fetch("SELECT pg_sleep(600)")
        monkeypatch.setattr(links, "_LIMIT_S", 60)
        for _ in range(7):
            assert (await link.fetch("SHOW transaction_isolation"))[0][0] == "read committed"
        assert not await link.fetch(
            "SELECT name FROM pg_prepared_statements WHERE statement LIKE 'SHOW transaction_i' || chr(37)"
        )
        await link.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("driver", "create"),
    [("psycopg", sa.create_engine), ("psycopg2", sa.create_engine), ("asyncpg", create_async_engine)],
)
def test_our_connection_says_that_it_reconnects_and_is_replaced_if_the_server_has_closed_it(url, driver, create):
    """A port that drains closes it between any two statements."""
    use_tickets(engine_for(url, driver, create), quorate.App(directory="unused"))
    who = "SELECT pg_backend_pid(), current_setting('quorate.reconnects') || current_setting('application_name')"

    async def main():
        link = links.LimitedLink(*tickets.registry.sources)
        [(first_pid, name)] = await link.fetch(who)
        with psycopg.connect(url) as sql:
            sql.execute("SELECT pg_terminate_backend(%s, 30000)", [first_pid])
        [(second_pid, _name)] = await link.fetch(who)
        await link.close()
        return name, second_pid != first_pid

    assert asyncio.run(main()) == ("on", True)


@pytest.mark.parametrize(("driver", "create"), [("psycopg", sa.create_engine), ("asyncpg", create_async_engine)])
@pytest.mark.parametrize(
    ("table", "query"),
    [("tickets", (statements.READ_DUE_STATES, "new", "offered")), ("receipts", (statements.READ_DUE, "new"))],
    ids=["tickets", "receipts"],
)
def test_sweeps_leave_no_connection_behind_a_lock(url, monkeypatch, driver, create, table, query):
    """Otherwise those of all processes would use up the server's connections during a VACUUM FULL."""
    use_tickets(engine_for(url, driver, create), quorate.App(directory="unused"))
    monkeypatch.setattr(links, "_LOCK_WAIT_S", 0.05)

    async def main():
        link = links.LimitedLink(*tickets.registry.sources)
        with pytest.raises(tickets.SourceError, match="lock"):
            await link.fetch(*query)
        await link.close()

    with psycopg.connect(url) as sql:
        sql.execute(f"LOCK quorate_{table}")
        asyncio.run(main())
        assert not sql.execute(
            f"SELECT FROM pg_locks WHERE relation = 'quorate_{table}'::regclass AND NOT granted"
        ).rowcount


@pytest.mark.parametrize(
    ("lock", "query"),
    [
        ("quorate_tickets", (statements.LOOK_UP, ["a"], ["a"])),
        ("quorate_binding", (statements.READ_BINDING,)),
        ("quorate_receipts IN SHARE MODE", (statements.CLOSE_TICKETS, b"", ["a"])),
        ("quorate_tickets IN SHARE MODE", (statements.DELETE_DONE, ["a"])),
    ],
    ids=["look-up", "binding", "close", "delete"],
)
def test_a_worker_leaves_one_connection_behind_a_lock_however_often_it_tries(url, monkeypatch, lock, query):
    use_tickets(engine_for(url, "psycopg", sa.create_engine), quorate.App(directory="unused"))
    monkeypatch.setattr(links, "_LOCK_WAIT_S", 0.05)

    async def main(sql):
        link = links.LimitedLink(*tickets.registry.sources)
        rows = await link.fetch(*query)
        sql.execute(f"LOCK {lock}")
        with monkeypatch.context() as patch:
            patch.setattr(links, "_LIMIT_S", 1)
            with pytest.raises(tickets.SourceError, match="has not answered"):
                await link.fetch(*query)
        for _ in range(3):
            with pytest.raises(tickets.SourceError, match="lock"):
                await link.fetch(*query)
        waiting = "SELECT FROM pg_locks WHERE pg_backend_pid() = ANY (pg_blocking_pids(pid)) AND NOT granted"
        assert sql.execute(waiting).rowcount == 1
        sql.rollback()
        assert await link.fetch(*query) == rows
        await link.close()

    with psycopg.connect(url) as sql:
        asyncio.run(main(sql))


def test_the_command_of_an_operator_outlasts_a_long_lock(url, monkeypatch):
    monkeypatch.setattr(links, "_LOCK_WAIT_S", 0.05)
    lines, waiters = [], set()

    def has_tried_again():
        waiters.update(sql.execute("SELECT pid FROM pg_locks WHERE pg_backend_pid() = ANY (pg_blocking_pids(pid))"))
        return len(waiters) > 1 or command.done()

    with opened(url), ThreadPoolExecutor(1) as thread, psycopg.connect(url) as sql:
        sql.execute("LOCK quorate_binding")
        command = thread.submit(tickets.summarize, *tickets.registry.sources, lines.append, adopts=True)
        wait_until(has_tried_again)
        sql.rollback()
        command.result()

    assert len(lines) == 2, "the number of tickets, and the binding"


def test_a_sweep_reads_only_the_due_tickets(url):
    with psycopg.connect(url, autocommit=True, cursor_factory=psycopg.ClientCursor) as sql:
        sql.execute(
            """INSERT INTO quorate_tickets SELECT n, n, n %% 7, '', '', (ARRAY['new', 'offered'])[1 + n %% 2], '', now(),
            now() + (n > 6)::int * interval '1 day' FROM generate_series(1, %s) n""",
            [sized(quick=30_000, soak=1_000_000)],
        )
        for statement, parameters in [
            (statements.READ_DUE, ["new"]),
            (statements.READ_DUE, ["offered"]),
            (statements.DELETE_DUE, ["ended"]),
            (statements.READ_LINES, [["2"], 6]),
            (statements.CHANGE, ["offered", "", 3, "new", ["2"]]),
            (statements.SETTLE, ["offered", "", 3, "new", ["4"], "offered", ""]),
            (statements.POSTPONE, [["3"]]),
            (statements.READ_DUE_STATES, ["new", "offered"]),
            (statements.READ_LATEST_DUE, []),
            (statements.DELETE_DONE, [["1"]]),
            (statements.COUNT_UNDELIVERED, []),
            (statements.READ_OLDEST, []),
        ] * 2:
            [[plan]] = sql.execute(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {statement}", parameters).fetchone()
            assert plan["Plan"]["Shared Hit Blocks"] + plan["Plan"]["Shared Read Blocks"] < 150, (statement, plan)
            if statement == statements.READ_OLDEST:
                sql.execute("ANALYZE quorate_tickets")


@pytest.mark.parametrize("other_url", ["sqlite://", "postgresql+quorate:///app?directory=:memory:"])
def test_the_tables_take_a_row_without_padding_in_other_databases(other_url):
    """The tests of a project often create all its tables in SQLite."""
    table = TABLES.tables["quorate_tickets"]
    row = {"number": 1, "id": "a", "line": "", "call": b"", "payload": b"", "state": "new", "error": ""}
    engine = sa.create_engine(other_url)
    TABLES.create_all(engine)
    with engine.begin() as sql:
        sql.execute(table.insert().values(**row, made_at=sa.func.now(), due_at=sa.func.now()))
        assert sql.execute(sa.select(table.c.id, table.c.padding)).all() == [("a", None)]
    engine.dispose()
