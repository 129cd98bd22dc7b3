"""No reply of the port shows what a failover could remove. A frozen standby stands for a partition."""

import asyncio
import contextlib
import itertools
import os
import socket
import struct
import time

import asyncpg
import psycopg
import pytest

from quorate.postgresql.channel import LEASE_S
from quorate.postgresql.port.messages import CancelKey
from tests.contract.postgresql_port.rig import (
    HOST,
    PASSWORD,
    PATIENCE_S,
    cancel_a_commit,
    log_in,
    one_session_for_each_relay,
    query,
    read_to_end,
    relay_of,
    wait_until,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]

# With these, only a cancel shuts the gate, and only one barrier gives a lease unless a reply waits.
LONG_LEASE = "import quorate.postgresql.channel as channel; channel.LEASE_S = 3_600"
NO_GATE_FOR_CANCELS = f"""{LONG_LEASE}
from quorate.postgresql.port import gate
gate.Gate.begin_cancel = lambda self, pid, now, stage: gate.Cancel(pid, now)"""
BLIND_LOOKS = f"""{LONG_LEASE}
from quorate.postgresql.port import barriers
barriers._committers = lambda *arguments: (frozenset(), False)"""
NUMBERS = itertools.count()
COUNT_OF_BARRIERS = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint"


@pytest.fixture
def table(pair):
    name = f"rows_{next(NUMBERS)}"
    pair.admin.execute(f"CREATE TABLE {name} (id int); GRANT ALL ON {name} TO app")
    return name


def outcome(connection, statement):
    """Return the first value, "done", or "unknown" if the connection was closed."""
    try:
        cursor = connection.execute(statement)
    except psycopg.OperationalError as error:
        assert error.sqlstate is None, error
        return "unknown"
    return cursor.fetchone()[0] if cursor.description else "done"


def wait_until_open(pair, connection):
    """Wait until replies no longer need barriers, of which each takes a transaction id."""

    def is_open():
        before = pair.value(COUNT_OF_BARRIERS)
        for _ in range(20):
            connection.execute("SELECT 1")
        return pair.value(COUNT_OF_BARRIERS) - before < 10

    assert wait_until(is_open)


@pytest.mark.parametrize(
    ("prelude", "expected"),
    [(LONG_LEASE, ["unknown", "unknown"]), (NO_GATE_FOR_CANCELS, ["done", 1]), (BLIND_LOOKS, ["done", 1])],
    ids=["", "no gate", "blind looks"],
)
@pytest.mark.promise("No reply shows a row that a failover removes")
def test_a_cancelled_commit_gives_no_success_and_shows_no_row(pair, make_port, threads, table, prelude, expected):
    port = make_port(prelude=prelude, held_reply_s=0.5, hold_s=60).route(1)
    with port.connect() as writer, port.connect() as reader, pair.frozen_standby():
        writer.execute("SET client_min_messages = error")  # the warning would shut the gate too
        insert = cancel_a_commit(
            pair, writer, lambda: threads.submit(outcome, writer, f"INSERT INTO {table} VALUES (1)")
        )
        wait_until(lambda: pair.value(f"SELECT count(*) FROM {table}"))

        count = outcome(reader, f"SELECT count(*) FROM {table}")

        assert [insert.result(PATIENCE_S), count] == expected


@pytest.mark.parametrize("function", ["pg_cancel_backend", "pg_terminate_backend"])
def test_a_signal_past_the_port_gives_no_success_and_then_shows_no_row(pair, make_port, threads, table, function):
    """Tools such as pg_repack send these signals by themselves. A client that repeats its request must not see the row."""
    port = make_port(prelude=LONG_LEASE, held_reply_s=1, hold_s=60).route(1)
    with port.connect() as writer, port.connect() as reader, pair.frozen_standby():
        pid = writer.info.backend_pid
        insert = threads.submit(outcome, writer, f"INSERT INTO {table} VALUES (1)")
        wait_until(lambda: pair.wait_event_of(pid) == "SyncRep")

        pair.admin.execute(f"SELECT {function}({pid})")

        assert insert.result(PATIENCE_S) == "unknown"
        assert pair.value(f"SELECT count(*) FROM {table}") == 1
        assert outcome(reader, f"SELECT count(*) FROM {table}") == "unknown"
    with port.connect() as reader:
        assert outcome(reader, f"SELECT count(*) FROM {table}") == 1
        wait_until_open(pair, reader)


@pytest.mark.parametrize("loss", ["client", "relay"])
def test_a_terminated_commit_that_has_no_client_shows_no_row(pair, make_port, table, loss):
    port = make_port(has_tls=False, prelude=LONG_LEASE, held_reply_s=1, hold_s=60).route(1)
    writer, key = log_in(port)
    relay = relay_of(port, writer)
    with contextlib.ExitStack() as stack:
        reader = next(one for own, one in one_session_for_each_relay(port, stack).items() if own != relay)
        stack.enter_context(pair.frozen_standby())
        query(writer, f"INSERT INTO {table} VALUES (1)", until=None)
        wait_until(lambda: pair.wait_event_of(key.pid) == "SyncRep")
        if loss == "relay":
            relay.kill()
        writer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        writer.close()
        port.next_report()
        port.next_report()

        assert pair.value("SELECT pg_terminate_backend(%s, 30000)", key.pid)
        port.next_report()

        assert pair.value(f"SELECT count(*) FROM {table}") == 1
        assert outcome(reader, f"SELECT count(*) FROM {table}") == "unknown"


def test_a_commit_that_is_cancelled_past_the_port_succeeds_when_the_standby_has_it(pair, make_port, threads, table):
    port = make_port(prelude=LONG_LEASE, hold_s=60).route(1)
    with port.connect() as writer:
        with pair.frozen_standby():
            pid = writer.info.backend_pid
            insert = threads.submit(outcome, writer, f"INSERT INTO {table} VALUES (1)")
            wait_until(lambda: pair.wait_event_of(pid) == "SyncRep")
            pair.admin.execute(f"SELECT pg_cancel_backend({pid})")
            wait_until(lambda: pair.value(f"SELECT count(*) FROM {table}"))
            port.next_report()
            port.next_report()
            assert not insert.done()

        assert insert.result(PATIENCE_S) == "done"


def test_a_barrier_that_an_operator_cancels_releases_no_reply(pair, make_port, threads):
    """PostgreSQL reports that commit as a success, with a warning that a setting can hide."""
    waiting = "FROM pg_stat_activity WHERE usename = 'quorate' AND wait_event = 'SyncRep'"
    pair.admin.execute("ALTER ROLE quorate SET client_min_messages = error")
    port = make_port(held_reply_s=3, hold_s=60).route(1)
    with port.connect() as reader, pair.frozen_standby():
        time.sleep(LEASE_S)
        read = threads.submit(outcome, reader, "SELECT 42")

        while not read.done():
            pair.admin.execute(f"SELECT pg_cancel_backend(pid) {waiting}")
            time.sleep(0.01)

        assert read.result() == "unknown"
    pair.admin.execute("ALTER ROLE quorate RESET client_min_messages")


def test_a_cancelled_commit_succeeds_when_the_standby_has_it(pair, make_port, threads, table):
    port = make_port(prelude=LONG_LEASE, hold_s=60).route(1)
    with port.connect() as writer:
        with pair.frozen_standby():
            writer.execute(f"BEGIN; INSERT INTO {table} VALUES (1)")
            insert = cancel_a_commit(pair, writer, lambda: threads.submit(outcome, writer, "COMMIT"))
            wait_until(lambda: pair.value(f"SELECT count(*) FROM {table}"))
            assert not insert.done()

        assert insert.result(PATIENCE_S) == "done"
        wait_until_open(pair, writer)


def test_a_timeout_of_asyncpg_shows_no_row(pair, make_port, table):
    port = make_port(prelude=LONG_LEASE, held_reply_s=0.5, hold_s=60).route(1)

    async def insert_and_read(reader):
        writer = await asyncpg.connect(host=HOST, port=port.port, user="app", password=PASSWORD, database="postgres")
        with pair.frozen_standby():
            with pytest.raises(TimeoutError):
                await writer.execute(f"INSERT INTO {table} VALUES (1)", timeout=0.5)
            await asyncio.sleep(1)  # it sends its cancel in the background
            writer.terminate()
            return outcome(reader, f"SELECT count(*) FROM {table}")

    with port.connect() as reader:
        assert asyncio.run(insert_and_read(reader)) == 0


@pytest.mark.parametrize("tracking", ["on", "off"])
def test_a_cancel_that_waits_within_copy_keeps_the_gate_shut(pair, make_port, table, tracking):
    """The backend looks idle and barriers succeed, but the signal ends the wait of a much later commit."""
    port = make_port(has_tls=False, prelude=LONG_LEASE, held_reply_s=0.5, hold_s=60, cancel_s=60).route(1)
    # With this default, COPY writes each row at once, and so has no reason to notice the signal later.
    pair.admin.execute(f"ALTER TABLE {table} ADD noise float DEFAULT random()")
    writer, key = log_in(port, "postgres")
    query(writer, f"SET track_activities = {tracking}")
    query(writer, f"COPY {table} (id) FROM STDIN", until=b"G")
    writer.sendall(b"d\0\0\0\x061\n")
    has_written = "SELECT backend_xid IS NOT NULL AND wait_event = 'ClientRead' FROM pg_stat_activity WHERE pid = %s"
    wait_until(lambda: pair.value(has_written, key.pid))
    with port.connect() as reader:
        read_to_end(port.open_socket(key.request()))
        assert [outcome(reader, "SELECT 1") for _ in range(5)] == [1] * 5

        with pair.frozen_standby():
            writer.sendall(b"c\0\0\0\x04")
            wait_until(lambda: pair.value(f"SELECT count(*) FROM {table}"))

            assert outcome(reader, f"SELECT count(*) FROM {table}") == "unknown"
            assert read_to_end(writer) == b""


def test_a_client_that_stalls_its_cancel_loses_its_session(pair, make_port, table):
    """Otherwise it could make all other sessions wait for barriers."""
    port = make_port(has_tls=False, cancel_s=0.3).route(1)
    writer, key = log_in(port)
    query(writer, f"BEGIN; INSERT INTO {table} VALUES (1); COPY {table} FROM STDIN", until=b"G")
    wait_until(lambda: pair.wait_event_of(key.pid) == "ClientRead")

    read_to_end(port.open_socket(key.request()))

    assert read_to_end(writer) == b""
    with port.connect() as reader:
        wait_until_open(pair, reader)


@pytest.mark.parametrize("before", ["", "BEGIN; SELECT pg_current_xact_id();"], ids=["read", "with writes"])
def test_the_gate_opens_after_the_cancel_of_an_export_that_is_not_read(pair, make_port, before):
    port = make_port(has_tls=False, cancel_s=0.3 if before else 60).route(1)
    export, key = log_in(port)
    with export, port.connect() as reader:
        query(export, f"{before} SELECT repeat('x', 1000) FROM generate_series(1, 100000)", until=None)
        wait_until(lambda: pair.wait_event_of(key.pid) == "ClientWrite")
        port.next_report()  # all buffers are full

        read_to_end(port.open_socket(key.request()))

        wait_until_open(pair, reader)


@pytest.mark.parametrize("tracking", ["on", "off"])
def test_the_gate_opens_after_a_cancel_between_statements(pair, make_port, tracking):
    port = make_port().route(1)
    with port.connect(user="postgres") as idle, port.connect() as reader:
        idle.execute(f"SET track_activities = {tracking}; BEGIN")
        idle.cancel_safe()

        wait_until_open(pair, reader)
        assert outcome(idle, "SELECT 1") == 1


def test_replies_pass_while_the_server_has_not_taken_a_cancel(pair, make_port):
    port = make_port(prelude=LONG_LEASE, hold_s=60, cancel_s=60).route(1)
    with port.connect() as idle, port.connect() as reader:
        with pair.delayed_cancels():
            with pytest.raises(psycopg.errors.CancellationTimeout):
                idle.cancel_safe(timeout=1)
            assert [outcome(reader, "SELECT 1") for _ in range(20)] == [1] * 20

        wait_until_open(pair, reader)


def test_cancels_with_unknown_keys_reach_neither_the_gate_nor_the_server(pair, make_port):
    port = make_port(has_tls=False, prelude=LONG_LEASE, hold_s=60).route(1)
    session, key = log_in(port)
    wrong_keys = [CancelKey(key.pid, os.urandom(size)) for size in (3, 5, 32, 256)] + [CancelKey(1, key.secret)]
    with session, pair.frozen_standby():
        answers = [read_to_end(port.open_socket(wrong.request())) for wrong in wrong_keys * 40]

        assert set(answers) == {b""}
        assert b"42" in query(session, "SELECT 6 * 7")
    assert "cancel request" not in pair.primary.log.read_text()


@pytest.mark.parametrize("kind", ["row", "notification", "copy"])
@pytest.mark.promise("A deposed primary does not answer")
def test_a_primary_without_a_lease_does_not_answer(pair, make_port, kind):
    port = make_port(has_tls=False, held_reply_s=0.3).route(1)
    session, _ = log_in(port)
    query(session, "LISTEN news")
    with pair.frozen_standby():
        time.sleep(LEASE_S)
        if kind == "notification":
            pair.admin.execute("BEGIN; SET LOCAL synchronous_commit = off; NOTIFY news; COMMIT")
        else:
            query(session, "SELECT 1" if kind == "row" else "COPY (SELECT 1) TO STDOUT", until=None)

        assert read_to_end(session) == b""
        assert "waited 0.3 s for a majority" in wait_until(lambda: port.reports[-1].problem)


@pytest.mark.promise("A deposed primary does not answer")
def test_a_paused_port_does_not_use_its_old_lease(pair, make_port):
    port = make_port(has_tls=False, held_reply_s=0.3).route(1)
    session, key = log_in(port)
    pair.admin.execute("SELECT pg_advisory_lock(1)")
    query(session, "SELECT pg_advisory_xact_lock(1)", until=None)
    wait_until(lambda: pair.wait_event_of(key.pid) == "advisory")
    with pair.frozen_standby():
        with port.frozen():
            pair.admin.execute("SELECT pg_advisory_unlock(1)")
            time.sleep(LEASE_S)

        assert read_to_end(session) == b""


def test_held_replies_are_bounded_and_arrive_whole(pair, make_port, threads):
    port = make_port().route(1)
    with port.connect() as reader:
        statement = "SELECT n, repeat('x', 1000) FROM generate_series(1, 30000) AS n"
        with pair.frozen_standby():
            time.sleep(LEASE_S)
            rows = threads.submit(lambda: reader.execute(statement).fetchall())
            wait_until(lambda: pair.wait_event_of(reader.info.backend_pid) == "ClientWrite")
            time.sleep(0.3)
            assert wait_until(lambda: pair.wait_event_of(reader.info.backend_pid) == "ClientWrite")
            assert not rows.done()

        assert rows.result(PATIENCE_S) == [(number, "x" * 1_000) for number in range(1, 30_001)]


def test_the_last_words_of_a_backend_are_held_and_then_delivered(pair, make_port):
    port = make_port(has_tls=False).route(1)
    session, key = log_in(port)
    with pair.frozen_standby():
        time.sleep(LEASE_S)
        assert pair.value("SELECT pg_terminate_backend(%s, 30000)", key.pid)

    assert b"C57P01\0" in read_to_end(session)


def test_a_new_route_drops_held_replies_and_the_lease(pair, make_port, threads, table):
    port = make_port(has_tls=False, prelude=LONG_LEASE, hold_s=1).route(1)
    session, key = log_in(port)
    with contextlib.closing(port.connect()) as writer, pair.frozen_standby():
        cancel_a_commit(pair, writer, lambda: threads.submit(outcome, writer, f"INSERT INTO {table} VALUES (1)"))
        wait_until(lambda: pair.value(f"SELECT count(*) FROM {table}"))
        query(session, "SELECT 'held'", until=None)
        wait_until(lambda: pair.value("SELECT query LIKE '%%held%%' FROM pg_stat_activity WHERE pid = %s", key.pid))

        port.route(1)

        assert read_to_end(session) == b""
        with pytest.raises(psycopg.OperationalError, match="not acknowledged by a majority"):
            port.connect()


def test_the_port_recovers_when_its_own_session_is_ended(pair, make_port):
    port = make_port().route(1)
    with port.connect() as reader:
        own = "FROM pg_stat_activity WHERE application_name = 'quorate'"
        assert pair.value(f"SELECT count(pg_terminate_backend(pid, 30000)) {own}")
        reader.cancel_safe()

        wait_until_open(pair, reader)
