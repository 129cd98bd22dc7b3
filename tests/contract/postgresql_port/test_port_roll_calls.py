"""No reply depends on a clock. A lease that never ends stands for a machine that was paused with its clock."""

import contextlib

import psycopg
import pytest

from quorate.postgresql.channel import Roll, passfile_name
from tests.contract.postgresql_port.rig import PATIENCE_S, wait_until
from tests.contract.postgresql_port.test_port_gate import COUNT_OF_BARRIERS, LONG_LEASE, wait_until_open

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture
def ports(pair, make_port):
    """Return those of the primary and of a standby, and the file that the standby's fence would delete."""
    (passfile := pair.home / passfile_name(1)).touch()
    primary = make_port(prelude=LONG_LEASE, hold_s=60, outage_s=60, relay_count=1).route(1)
    standby = make_port(relay_count=1).route(1, primary)
    primary.send(roll := Roll(1, (standby.address,), 1))
    wait_until(lambda: primary.reports[-1].roll == roll)
    return primary, standby, passfile


@pytest.mark.promise("A deposed primary does not answer")
@pytest.mark.parametrize("statement", ["SELECT 42", "COMMIT"])
def test_no_reply_passes_after_the_standby_has_voted_although_the_lease_lasts(pair, ports, threads, statement):
    """The reply to this COMMIT has a warning, so it is not one of the few that need no roll call."""
    primary, _standby, passfile = ports
    with contextlib.closing(primary.connect()) as session:
        wait_until_open(pair, session)
        with pair.frozen_standby():
            assert session.execute("SELECT 1").fetchone() == (1,)
            passfile.unlink()

            reply = threads.submit(session.execute, statement)
            wait_until(lambda: pair.value("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))
            primary.next_report()
            primary.route(0)

            assert isinstance(reply.exception(PATIENCE_S), psycopg.OperationalError)


def test_barriers_stand_in_for_a_port_that_does_not_answer_and_only_then(pair, ports):
    primary, standby, _passfile = ports
    with primary.connect() as session:
        with standby.frozen():
            before = pair.value(COUNT_OF_BARRIERS)
            assert [session.execute("SELECT 1").fetchone() for _ in range(5)] == [(1,)] * 5
            assert pair.value(COUNT_OF_BARRIERS) >= before + 5

        wait_until_open(pair, session)


def test_large_results_pipelines_and_last_words_pass_whole(pair, ports):
    with contextlib.closing(ports[0].connect()) as session:
        rows = session.execute("SELECT n, repeat('x', 1000) FROM generate_series(1, 5000) AS n").fetchall()
        with session.pipeline():
            cursors = [session.execute("SELECT %s::int", [number]) for number in range(500)]

        assert [number for number, _text in rows] == list(range(1, 5_001))
        assert [cursor.fetchone()[0] for cursor in cursors] == list(range(500))
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute("SELECT pg_terminate_backend(pg_backend_pid())")
