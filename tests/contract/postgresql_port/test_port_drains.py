"""Before a switchover or a stop, sessions leave where their drivers connect again, and no request is cut off."""

import asyncio
import time

import psycopg
import psycopg2
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

from quorate.operating_system import is_port_taken
from quorate.postgresql.host_order import RECONNECTING_APPLICATION
from tests.contract.postgresql_port.rig import HOST, PASSWORD, log_in, query, receive_message, send_message, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

# Only the test ends such a drain, and no session is silent for that long.
PATIENT = {"drain_s": 60, "drain_silence_s": 60, "hold_s": 60}
STATES = [
    "SELECT pg_advisory_lock(1)",
    "DO $$ BEGIN LISTEN news; END $$",
    "CREATE TEMPORARY TABLE cart ()",
    "DECLARE lines CURSOR WITH HOLD FOR SELECT 1",
]


def test_a_request_goes_on_and_its_session_leaves_at_the_next_health_check(make_port, threads):
    primary = make_port(**PATIENT).route(1)
    other = make_port(**PATIENT).route(1, primary)
    session = other.connect()
    session.execute("BEGIN")
    outcome = primary.begin_drain()
    held = [threads.submit(port.connect) for port in (primary, other)]

    for statement in ("SELECT 1", "COMMIT", "SELECT 2"):
        session.execute(statement)
    with pytest.raises(psycopg.errors.AdminShutdown, match="planned switchover"):
        session.execute("SELECT 1")

    assert outcome().notes == ()
    assert not any(connection.done() for connection in held)
    other.route(2), primary.route(2, other)
    for connection in held:
        with connection.result() as new:
            assert new.info.parameter_status("quorate.primary") == other.address


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
def test_a_pool_of_sqlalchemy_connects_again_by_itself(make_port, threads, driver):
    """Its checks are a prepared statement, a simple query, and an empty statement in a transaction."""
    port = make_port(has_tls=False, **PATIENT).route(1)
    url = f"postgresql+{driver}://app:{PASSWORD}@{port.address}/postgres"

    def switch():
        outcome = port.begin_drain()
        return threads.submit(lambda: (outcome(), port.route(2))[0])

    def use(engine):
        pids = []
        for number in range(9):
            switched = switch() if number == 8 else None
            with engine.connect() as connection:
                pids.append(connection.exec_driver_sql("SELECT pg_backend_pid()").scalar())
                connection.commit()
        engine.dispose()
        return pids, switched.result()

    if driver == "asyncpg":
        engine = create_async_engine(url, pool_pre_ping=True).sync_engine
        pids, outcome = asyncio.run(sqlalchemy.util.greenlet_spawn(use, engine))
    else:
        pids, outcome = use(sqlalchemy.create_engine(url, pool_pre_ping=True))

    assert len({*pids[:8]}) == 1
    assert pids[8] != pids[0]
    assert outcome.notes == ()


def test_silent_sessions_are_counted_and_those_with_state_stay_until_they_are_named(make_port):
    port = make_port(drain_s=3, drain_silence_s=0.1).route(1)
    silent, stateful = port.connect(), [port.connect(application_name="cron") for _ in STATES]
    silent.execute("SELECT pg_advisory_lock(2), pg_advisory_unlock(2); CREATE TEMPORARY TABLE cart (); DROP TABLE cart")
    for session, statement in zip(stateful, STATES, strict=True):
        session.execute(statement)
    pids = [session.info.backend_pid for session in stateful]
    outcome = port.begin_drain()

    assert [session.execute("SELECT 1").fetchone() for session in stateful] == [(1,)] * len(STATES)

    assert sorted(outcome().notes) == [
        *(
            f"had to end a session (process {pid}, user 'app', database 'postgres', application 'cron', machine {HOST})"
            ", because it had advisory locks, LISTEN, temporary tables or cursors WITH HOLD"
            for pid in sorted(pids, key=str)
        ),
        "has closed sessions that were silent outside a transaction: 1",
    ]
    for session in (silent, *stateful):
        with pytest.raises(psycopg.OperationalError):
            session.execute("SELECT 2")


def test_a_connection_of_our_own_leaves_at_once(make_port):
    port = make_port(**PATIENT).route(1)
    with psycopg2.connect(**port.options()) as session, session.cursor() as cursor:
        cursor.execute("SET application_name = %s", [RECONNECTING_APPLICATION])

    assert port.begin_drain()().notes == ()
    session.close()


def test_an_abandoned_drain_closes_no_silent_session_and_leaves_no_trace_in_it(make_port, threads):
    port = make_port(has_tls=False, drain_s=1.5, drain_silence_s=0.1).route(1)
    (silent, _), (busy, key) = log_in(port), log_in(port)
    send_message(silent, b"P", b"\0SELECT 42\0\0\0")
    send_message(silent, b"S", b"")
    assert [receive_message(silent)[:1] for _ in range(2)] == [b"1", b"Z"]
    query(busy, "BEGIN")
    outcome = port.begin_drain(may_end_sessions=False)
    held = threads.submit(port.connect)

    assert outcome().is_abandoned

    [note] = outcome().notes
    assert note.startswith(f"was prevented by a session (process {key.pid},")
    assert note.endswith("because it was in a transaction")
    for kind, body in ((b"B", bytes(8)), (b"E", bytes(5)), (b"S", b"")):
        send_message(silent, kind, body)
    assert [receive_message(silent) for _ in range(4)][1].endswith(b"42")
    assert b"SELECT 0" in query(silent, "SELECT FROM pg_prepared_statements")
    assert b"COMMIT" in query(busy, "COMMIT")
    for connection in (held.result(), silent, busy):
        connection.close()


@pytest.mark.parametrize("has_tls", [True, False])
def test_a_cancel_passes_a_drain_also_through_another_port(make_port, pair, threads, has_tls):
    primary = make_port(has_tls=has_tls, **PATIENT).route(1)
    other = make_port(has_tls=has_tls, **PATIENT).route(1, primary)
    with other.connect() as session:
        sleep = threads.submit(session.execute, "SELECT pg_sleep(100)")
        wait_until(lambda: pair.wait_event_of(session.info.backend_pid) == "PgSleep")
        primary.begin_drain()

        # The second one asks for TLS first, as asyncpg does.
        session.cancel() if has_tls else session.cancel_safe()

        with pytest.raises(psycopg.errors.QueryCanceled):
            sleep.result()


def test_a_port_that_stops_sends_new_connections_away_and_has_only_its_own_sessions_drained(make_port):
    primary = make_port(**PATIENT).route(1)
    stopping = make_port(**PATIENT).route(1, primary)
    with primary.connect() as direct, stopping.connect() as forwarded:
        direct.execute("SELECT 2"), forwarded.execute("SELECT 2")
        outcome = stopping.begin_drain(is_stopping=True)

        assert not is_port_taken(HOST, stopping.port)
        assert stopping.reports[-1].refusal == "its node is stopping"
        primary.connect().close()
        assert (direct.execute("SELECT 1").fetchone(), forwarded.execute("SELECT 2").fetchone()) == ((1,), (2,))
        assert not stopping.drains
        with pytest.raises(psycopg.errors.AdminShutdown):
            forwarded.execute("SELECT 1")

        assert outcome().port == wait_until(lambda: primary.drains)[0].port == stopping.address


def test_connections_are_held_through_a_slow_switch_for_longer_than_in_a_failover(make_port, threads):
    limits = PATIENT | {"hold_s": 2, "planned_hold_s": 60}
    primary = make_port(**limits).route(1)
    other = make_port(**limits).route(1, primary)
    with other.connect() as session:
        session.execute("BEGIN")
        outcome = primary.begin_drain()
        held = [threads.submit(port.connect) for port in (primary, other)]
    outcome()
    primary.route(0), other.route(0)

    time.sleep(5)

    other.route(2), primary.route(2, other)
    for connection in held:
        with connection.result() as new:
            assert new.info.parameter_status("quorate.primary") == other.address
