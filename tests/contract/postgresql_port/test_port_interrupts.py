"""An administrator's cancel passes the gate, and meets only the statement that was looked at."""

import contextlib
import itertools
import time

import psycopg
import pytest

from quorate.postgresql.activity.sessions import STATEMENT_ID
from quorate.postgresql.channel import Interrupt
from tests.contract.postgresql_port.rig import PATIENCE_S, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

TOKENS = itertools.count()
# A busy machine must not turn a cancel into the end of its session.
PATIENT = f"from quorate.postgresql.port import interrupts; interrupts._STEP_S = {PATIENCE_S}"


@pytest.fixture
def port(make_port):
    return make_port(prelude=PATIENT).route(1)


def id_of(pair, session):
    query = f"SELECT {STATEMENT_ID} FROM pg_stat_activity WHERE pid = {session.info.backend_pid}"
    return pair.value(query)


def interrupt(port, session_id, *, ends_session=False):
    port.send(Interrupt(token := next(TOKENS), session_id, ends_session))
    return wait_until(lambda: [outcome for outcome in port.interrupts if outcome.token == token])[0]


def begin(pair, threads, session, statement, wait_event):
    running = threads.submit(session.execute, statement)
    wait_until(lambda: pair.wait_event_of(session.info.backend_pid) == wait_event)
    return running


def has_looked_for_a_cancel(pair):
    query = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'quorate' AND query ~ 'pg_current_snapshot'"
    return pair.value(query)


def test_only_the_statement_of_the_id_is_cancelled(pair, port, threads):
    with port.connect() as session:
        session.execute("BEGIN")
        earlier = id_of(pair, session)
        assert "End its session instead" in interrupt(port, earlier).text
        running = begin(pair, threads, session, "SELECT pg_sleep(100)", "PgSleep")
        pid, _transaction, statement = id_of(pair, session).split("-")

        for outdated in (earlier, f"{pid}-000000-{statement}", f"{pair.admin.info.backend_pid}-000000-000000"):
            assert interrupt(port, outdated).is_refused
        assert pair.wait_event_of(session.info.backend_pid) == "PgSleep"

        assert not interrupt(port, id_of(pair, session)).is_refused
        assert isinstance(running.exception(PATIENCE_S), psycopg.errors.QueryCanceled)
        session.execute("ROLLBACK")


def test_a_session_is_ended_only_in_the_transaction_of_the_id(pair, port):
    with contextlib.closing(port.connect()) as session:
        session.execute("BEGIN")
        earlier = id_of(pair, session)
        session.execute("COMMIT")
        session.execute("BEGIN; SELECT pg_advisory_xact_lock(1)")
        present = id_of(pair, session)
        assert interrupt(port, earlier, ends_session=True).is_refused
        session.execute("SELECT 'a later statement'")

        assert not interrupt(port, present, ends_session=True).is_refused

        wait_until(lambda: pair.value("SELECT pg_try_advisory_xact_lock(1)"))
        with pytest.raises(psycopg.OperationalError):
            session.execute("COMMIT")


def test_a_commit_that_waits_for_the_standby_is_left_alone(pair, port, threads):
    with port.connect() as session:
        with pair.frozen_standby():
            commit = begin(pair, threads, session, "CREATE TABLE waiting ()", "SyncRep")
            for ends_session in (False, True):
                assert "waits for a standby" in interrupt(port, id_of(pair, session), ends_session=ends_session).text
            assert pair.value("SELECT to_regclass('waiting')") is None
        commit.result(PATIENCE_S)


def test_a_late_signal_that_meets_the_commit_is_not_reported_before_the_standby_has_it(pair, port, threads):
    """This is the case in which `pg_cancel_backend` acknowledges a commit that only the primary has."""
    with port.connect() as session, pair.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(2)")
        commit = begin(pair, threads, session, "SELECT pg_advisory_xact_lock(2); CREATE TABLE late ()", "advisory")
        with pair.frozen_standby():
            with pair.delayed_cancels():
                outcome = threads.submit(interrupt, port, id_of(pair, session))
                wait_until(lambda: has_looked_for_a_cancel(pair))
                holder.execute("SELECT pg_advisory_unlock(2)")
                wait_until(lambda: pair.wait_event_of(session.info.backend_pid) == "SyncRep")
            assert not outcome.result(PATIENCE_S).is_refused
            wait_until(lambda: pair.value("SELECT to_regclass('late')"))
            port.next_report()
            port.next_report()
            assert not commit.done()
        commit.result(PATIENCE_S)


def test_a_late_signal_does_not_meet_the_next_statement(pair, port, threads):
    def run_both():
        session.execute("SELECT pg_advisory_xact_lock(3)")
        return session.execute("SELECT 'whole' FROM pg_sleep(1.5)").fetchone()

    with port.connect() as session, pair.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(3)")
        both = threads.submit(run_both)
        wait_until(lambda: pair.wait_event_of(session.info.backend_pid) == "advisory")
        with pair.delayed_cancels():
            outcome = threads.submit(interrupt, port, id_of(pair, session))
            wait_until(lambda: has_looked_for_a_cancel(pair))
            holder.execute("SELECT pg_advisory_unlock(3)")
            wait_until(lambda: pair.wait_event_of(session.info.backend_pid) != "advisory")
            time.sleep(0.5)  # in which a reply would pass

        assert not outcome.result(PATIENCE_S).is_refused
        assert both.result(PATIENCE_S) == ("whole",)


def test_a_server_that_takes_no_cancel_costs_only_that_session(pair, make_port, threads):
    port = make_port().route(1)
    with contextlib.closing(port.connect()) as session, port.connect() as other:
        running = begin(pair, threads, session, "SELECT pg_sleep(100)", "PgSleep")
        session_id = id_of(pair, session)
        with pair.delayed_cancels():
            outcome = wait_until(lambda: not (found := interrupt(port, session_id)).is_refused and found)

            assert "the session is closed" in outcome.text
            assert isinstance(running.exception(PATIENCE_S), psycopg.OperationalError)
            assert other.execute("SELECT 1").fetchone() == (1,)
