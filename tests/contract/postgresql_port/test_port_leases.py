"""Nothing waits behind WAL except what needs a barrier. A frozen standby stands for one with much WAL to receive."""

import contextlib
import threading
import time

import psycopg
import pytest

from quorate.base.env import Address
from quorate.base.system.operating_system import LEASE_CLOCK_ID
from quorate.postgresql.channel import LEASE_S, Lease
from quorate.postgresql.reply_hold import ReplyHold
from tests.contract.postgresql_port.rig import HOST, PASSWORD, PATIENCE_S, cancel_a_commit, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

# Without progress, all sessions and logins end within this time.
LIMIT_S = 1.5
LIMITS = dict.fromkeys(("hold_s", "outage_s", "held_reply_s", "login_s"), LIMIT_S)
# A statement with this call has a commit that waits for the standby.
COMMIT = "pg_logical_emit_message(true, 'test', '')"


@contextlib.contextmanager
def grants(port, epoch=1):
    is_over = threading.Event()

    def grant():
        while not is_over.wait(0.05):
            port.send(Lease(epoch, time.clock_gettime(LEASE_CLOCK_ID)))

    (thread := threading.Thread(target=grant)).start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def test_reads_logins_and_cuts_go_on_while_a_barrier_waits(pair, make_port, threads):
    primary = make_port(**LIMITS).route(1)
    other = make_port(**LIMITS).route(1, primary)
    with (
        other.connect() as reader,
        grants(primary),
        contextlib.closing(ReplyHold(Address(HOST, primary.port), 1, PASSWORD)) as hold,
    ):
        with pair.frozen_standby():
            time.sleep(LEASE_S)
            hold.begin(1)
            confirmation = threads.submit(hold.confirm)
            time.sleep(2 * LIMIT_S)

            assert reader.execute("SELECT 42").fetchone() == (42,)
            other.connect().close()
            assert not confirmation.done()

        confirmation.result(PATIENCE_S)


def test_the_first_reply_and_those_after_a_cancelled_commit_wait_for_a_barrier_however_long(pair, make_port, threads):
    port = make_port(**LIMITS)
    with grants(port):
        with pair.frozen_standby():
            login = threads.submit(port.route(1).connect)
            time.sleep(2 * LIMIT_S)
            assert not login.done()
        with login.result(PATIENCE_S) as session:
            with pair.frozen_standby():
                read = cancel_a_commit(
                    pair, session, lambda: threads.submit(session.execute, f"SELECT 42 FROM {COMMIT}")
                )
                time.sleep(2 * LIMIT_S)
                assert not read.done()
            assert read.result(PATIENCE_S).fetchone() == (42,)


@pytest.mark.parametrize("before", ["SELECT 2", f"BEGIN; SELECT {COMMIT}"], ids=["read", "transaction with writes"])
def test_a_cancelled_statement_delays_no_reply_while_a_barrier_waits(pair, make_port, threads, before):
    port = make_port()
    with grants(port), port.route(1).connect() as session, port.connect() as reader, pair.frozen_standby():
        session.execute(before)
        sleep = threads.submit(session.execute, "SELECT pg_sleep(100)")
        wait_until(lambda: pair.wait_event_of(session.info.backend_pid) == "PgSleep")
        wait_until(lambda: pair.value("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))

        session.cancel_safe()

        assert isinstance(sleep.exception(PATIENCE_S), psycopg.errors.QueryCanceled)
        assert threads.submit(reader.execute, "SELECT 42").result(PATIENCE_S).fetchone() == (42,)
        session.execute("ROLLBACK")


def test_cancels_beside_commits_that_wait_for_no_standby_delay_no_reply(pair, make_port, threads):
    def commit_locally():
        with pair.connect() as own:
            own.execute("SET synchronous_commit = local")
            while not is_over.wait(0.001):
                own.execute(f"SELECT {COMMIT}")

    port, is_over = make_port(), threading.Event()
    with grants(port), port.route(1).connect() as session, port.connect() as reader, pair.frozen_standby():
        threads.submit(commit_locally)
        try:
            for _ in range(5):
                sleep = threads.submit(session.execute, "SELECT pg_sleep(100)")
                wait_until(lambda: pair.wait_event_of(session.info.backend_pid) == "PgSleep")
                session.cancel_safe()
                assert isinstance(sleep.exception(PATIENCE_S), psycopg.errors.QueryCanceled)
                session.cancel_safe()  # it is idle
                assert threads.submit(reader.execute, "SELECT 42").result(PATIENCE_S).fetchone() == (42,)
        finally:
            is_over.set()


def test_the_cancel_of_a_commit_that_waits_already_delays_only_that_commit(pair, make_port, threads):
    port = make_port()
    with grants(port), port.route(1).connect() as writer, port.connect() as reader:
        with pair.frozen_standby():
            commit = threads.submit(writer.execute, f"SELECT 42 FROM {COMMIT}")
            wait_until(lambda: pair.wait_event_of(writer.info.backend_pid) == "SyncRep")

            writer.cancel_safe()

            assert threads.submit(reader.execute, "SELECT 42").result(PATIENCE_S).fetchone() == (42,)
            assert pair.wait_event_of(writer.info.backend_pid) == "SyncRep"
        assert commit.result(PATIENCE_S).fetchone() == (42,)


def test_a_lease_of_another_epoch_opens_nothing(pair, make_port):
    port = make_port(**LIMITS).route(2)
    with port.connect() as session, grants(port, epoch=1), pair.frozen_standby():
        wait_until(lambda: port.reports[-1].refusal)

        with pytest.raises(psycopg.OperationalError):
            session.execute("SELECT 42")
