"""Work that meets the fence of a move is neither lost nor counted as a failure."""

import threading
import time

import psycopg
import pytest
from sqlalchemy.orm import sessionmaker

import quorate.sync
from quorate.postgresql.moves.record import Phase, Record, Scope
from quorate.postgresql.moves.side import record_statements
from quorate.services import workflows
from quorate.sqlalchemy import connection_of, exactly_once, use_tickets
from tests.contract.tickets.test_alchemy_tickets import column, engine_for, note, opened, url  # noqa: F401
from tests.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]


def enter(url, phase):  # noqa: F811
    with psycopg.connect(url, autocommit=True) as sql:
        sql.execute(";".join(record_statements(Record("0123456789ab", phase, 0, "the other side", Scope()))))


@pytest.fixture
def fenced(url):  # noqa: F811
    with psycopg.connect(url, autocommit=True) as sql:
        sql.execute("CREATE SCHEMA quorate_move")
        enter(url, Phase.WRITES)
        for table in ("notes", "quorate_tickets", "quorate_receipts", "quorate_binding"):
            sql.execute(
                f"CREATE TRIGGER quorate_fence BEFORE INSERT OR UPDATE OR DELETE ON {table} "
                "EXECUTE FUNCTION quorate_move.quorate_fence()"
            )
    return url


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
@pytest.mark.parametrize("has_written", [False, True])
def test_a_pause_in_the_middle_of_a_handler_costs_no_attempt(fenced, driver, has_written):
    with opened(fenced, driver) as (engine, queue):
        sessions, attempts, has_paused = sessionmaker(engine), [], threading.Event()

        @queue.worker()
        @exactly_once(sessions)
        def handle(job):
            attempts.append(job.attempt)
            with sessions.begin() as session:
                if has_written:
                    session.execute(note("early"))
                if not has_paused.is_set():
                    enter(fenced, Phase.PAUSED)
                    has_paused.set()
                if not has_written:
                    try:
                        session.execute(note("early"))
                    finally:  # the pause is over before the worker looks for the cause
                        enter(fenced, Phase.WRITES)

        with engine.begin() as sql:
            queue.put_in(connection_of(sql), None, key="k")
        job_id = queue.id_of("k")
        wait_until(lambda: has_paused.is_set() and queue.job(job_id).state != "running", "the end of the first run")
        enter(fenced, Phase.WRITES)
        queue.result(job_id, timeout=60)
    assert column(fenced) == ["early"]
    assert attempts == [1, 1]


def test_the_side_that_follows_does_not_cancel_a_job_whose_ticket_it_lacks(fenced, caplog):
    with opened(fenced) as (engine, queue):
        with engine.begin() as sql:
            queue.put_in(connection_of(sql), None, key="k")
        job_id = queue.id_of("k")
        column(fenced, "DELETE FROM quorate_tickets RETURNING id")
        enter(fenced, Phase.FOLLOWS)
        queue.worker()(lambda _job: None)
        wait_until(lambda: any(line.startswith("work waits") and "read-only" in line for line in caplog.messages))
        assert queue.job(job_id).state in ("ready", "delayed", "running")


def test_a_worker_that_stops_does_not_wait_for_a_side_that_follows(fenced, caplog, request):
    engine = engine_for(fenced)
    request.addfinalizer(engine.dispose)
    with quorate.sync.open(":memory:") as db:
        use_tickets(engine, db)
        sessions, has_begun = sessionmaker(engine), threading.Event()

        @workflows.step
        @exactly_once(sessions)
        def record():
            if not has_begun.is_set():
                enter(fenced, Phase.FOLLOWS)
                has_begun.set()
            with sessions.begin() as session:
                session.execute(note("once"))

        @workflows.workflow
        async def order():
            await record()

        worker, run = db.workflow_worker(order), db.start(order)
        wait_until(lambda: any(line.startswith("work waits") for line in caplog.messages))
        began_s = time.monotonic()
        worker.stop(grace=60)
        assert time.monotonic() - began_s < 30

        enter(fenced, Phase.WRITES)
        db.workflow_worker(order)
        run.result(timeout=60)
    assert column(fenced) == ["once"]
