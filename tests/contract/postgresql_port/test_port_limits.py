"""Each limit of the port has a defined behaviour, and no client holds up another."""

import contextlib
import select

import psutil
import psycopg
import pytest
from msgspec.structs import replace

from quorate.postgresql.channel import OPERATOR_SESSION_COUNT
from quorate.postgresql.port.messages import TLS_REQUEST
from tests.contract.postgresql_port.rig import (
    log_in,
    one_session_for_each_relay,
    query,
    read_to_end,
    receive_message,
    startup_packet,
    wait_until,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]

BEGINNINGS = [b"", b"\0\0", TLS_REQUEST, startup_packet()[:-1], startup_packet(), startup_packet("postgres")]


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def test_sessions_are_limited_with_a_reserve_for_the_operator(make_port, stack):
    primary = make_port(has_tls=False, session_count_max=2).route(1)
    forwarder = make_port(has_tls=False).route(1, primary)
    first, _ = (stack.enter_context(port.connect()) for port in (primary, forwarder))

    assert b"C53300\0" in read_to_end(forwarder.open_socket(startup_packet()))
    operators = [stack.enter_context(forwarder.connect(user="postgres")) for _ in range(OPERATOR_SESSION_COUNT)]
    with pytest.raises(psycopg.OperationalError, match="too many clients"):
        primary.connect(user="postgres")
    first.cancel_safe()

    for connection in (first, *operators):
        connection.close()
    wait_until(lambda: primary.next_report().session_count == 1)
    assert stack.enter_context(primary.connect()).execute("SELECT 42").fetchone() == (42,)


def test_a_backend_keeps_its_place_until_it_has_ended(pair, make_port):
    """Otherwise clients that give up could fill the server beyond the limit."""
    port = make_port(has_tls=False, session_count_max=1).route(1)
    session, key = log_in(port)
    query(session, "SELECT pg_sleep(60)", until=None)
    session.close()
    wait_until(lambda: pair.wait_event_of(key.pid) == "PgSleep")

    assert b"C53300\0" in read_to_end(port.open_socket(startup_packet()))
    pair.admin.execute("SELECT pg_terminate_backend(%s)", [key.pid])
    assert wait_until(lambda: port.next_report().session_count == 0)


def test_a_burst_of_logins_below_the_limit_is_served(make_port, threads):
    port = make_port(session_count_max=8).route(1)

    connections = list(threads.map(lambda _: port.connect(), range(8)))

    assert len({connection.info.backend_pid for connection in connections}) == 8
    for connection in connections:
        connection.close()


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_unfinished_logins_keep_out_neither_clients_nor_the_operator(pair, make_port, stack, is_forwarded):
    limits = {"has_tls": False, "session_count_max": 4, "newcomer_count_max": 40, "login_s": 60}
    port = primary = make_port(**limits, protected_login_s=1).route(1)
    if is_forwarded:
        port = make_port(**limits).route(1, primary)
    session = stack.enter_context(port.connect())
    idle_count = sum(process.num_fds() for process in primary.processes())

    for beginning in BEGINNINGS * 30:
        stack.enter_context(port.open_socket(beginning))
        if is_forwarded:  # give it time for each, because a longer burst is refused
            session.execute("SELECT 1")

    for user in ("app", "postgres"):
        assert stack.enter_context(port.connect(user=user)).execute("SELECT 42").fetchone() == (42,)
    assert session.execute("SELECT 42").fetchone() == (42,)
    assert len(psutil.Process(pair.primary.pid).children()) < 25
    assert sum(process.num_fds() for process in primary.processes()) < idle_count + 2 * 40 + 2 * 7
    assert len([line for line in primary.lines if "drops connections" in line.text]) <= 2


def test_unfinished_logins_for_replication_leave_wal_senders_for_the_standbys(pair, make_port, stack):
    """The server has 10 of them, and gives one to a connection before it asks for the password."""
    port = make_port(has_tls=False, sender_count_max=3, protected_login_s=60, login_s=60).route(1)
    logins = [stack.enter_context(port.open_socket(startup_packet(replication="database"))) for _ in range(12)]
    wait_until(lambda: len(select.select(logins, [], [], 0)[0]) >= 3)

    assert stack.enter_context(port.connect()).execute("SELECT 42").fetchone() == (42,)
    with psycopg.connect(**port.options(port=pair.port, user="quorate", replication="true")):
        assert len(select.select(logins, [], [], 0)[0]) == 3


def test_sessions_for_replication_are_limited_and_take_the_place_of_an_unfinished_login(make_port, stack):
    port = make_port(has_tls=False, sender_count_max=1, protected_login_s=0.5).route(1)
    receive_message(unfinished := port.open_socket(startup_packet(replication="database")))

    with port.connect(user="postgres", replication="database"):
        assert b"C53300\0" in read_to_end(unfinished)
        assert b"of which 1 may be for replication" in read_to_end(port.open_socket(startup_packet(replication="ON")))
        stack.enter_context(port.connect(replication="off"))

    wait_until(lambda: port.next_report().session_count == 1)
    stack.enter_context(port.connect(user="postgres", replication="database"))


def test_a_login_has_a_deadline(make_port):
    port = make_port(has_tls=False, login_s=0.5).route(1)

    answers = [read_to_end(connection) for connection in [port.open_socket(data) for data in BEGINNINGS]]

    assert answers[:2] == [b"", b""]
    assert all(b"did not finish within 0.5 s" in answer for answer in answers[2:])


def test_forwarded_connections_are_limited(make_port, stack):
    forwarder = make_port(has_tls=False, session_count_max=1, newcomer_count_max=2).route(1, make_port().route(1))
    for _ in range(1 + OPERATOR_SESSION_COUNT + 2 + 16):
        assert stack.enter_context(forwarder.open_socket(TLS_REQUEST)).recv(1) == b"S"

    assert b"C53300\0" in read_to_end(forwarder.open_socket(startup_packet()))


def test_a_low_limit_on_files_is_reported_and_kept(make_port, stack):
    prelude = "import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))"
    port = make_port(prelude=prelude, login_s=60).route(1)
    for _ in range(300):
        stack.enter_context(port.open_socket())

    assert stack.enter_context(port.connect()).execute("SELECT 42").fetchone() == (42,)
    assert "may open only 256 files" in port.lines[0].text


def test_slow_clients_hold_up_no_other_and_take_little_memory(pair, make_port, stack):
    primary = make_port(has_tls=False).route(1)
    forwarder = make_port(has_tls=False).route(1, primary)
    (reader, key), (writer, _) = log_in(forwarder), log_in(forwarder)
    processes = [*primary.processes(), *forwarder.processes()]
    before = [process.memory_info().rss for process in processes]

    # One does not read a result of 1 GB, and the other writes to a backend that does not read.
    query(reader, "SELECT repeat('x', 100000) FROM generate_series(1, 10000)", until=None)
    pair.admin.execute("SELECT pg_advisory_lock(2)")
    query(writer, "SELECT pg_advisory_lock(2)", until=None)
    sent_bytes = 0
    while select.select([], [writer], [], 0.5)[1] and sent_bytes < 200 << 20:
        sent_bytes += writer.send(b"H\0\0\0\4" * 10_000)
    wait_until(lambda: pair.wait_event_of(key.pid) == "ClientWrite")

    assert stack.enter_context(forwarder.connect()).execute("SELECT 42").fetchone() == (42,)
    assert all(process.memory_info().rss < size + (20 << 20) for process, size in zip(processes, before, strict=True))
    assert [receive_message(reader)[:1] for _ in range(300)] == [b"T"] + [b"D"] * 299
    reader.close()
    writer.close()
    pair.admin.execute("SELECT pg_advisory_unlock(2)")
    assert wait_until(lambda: primary.next_report().session_count == forwarder.next_report().session_count == 1)


def test_connections_leave_no_files_behind(make_port):
    primary = make_port().route(1)
    forwarder = make_port().route(1, primary)
    processes = [*primary.processes(), *forwarder.processes()]
    for port in (primary, forwarder):  # an event loop opens a file of its own with its first connection
        with contextlib.ExitStack() as stack:
            one_session_for_each_relay(port, stack)
    wait_until(
        lambda: not any(relay.session_count for port in (primary, forwarder) for relay in port.next_report().relays)
    )
    before = [process.num_fds() for process in processes]

    for beginning in BEGINNINGS * 3:
        forwarder.open_socket(beginning).close()
        with forwarder.connect() as connection:
            connection.cancel_safe()
    for _ in range(5):
        primary.route(1)

    assert wait_until(lambda: all(process.num_fds() <= count for process, count in zip(processes, before, strict=True)))


def test_a_closed_database_loses_its_sessions_and_no_other_does(make_port):
    port = make_port().route(1)
    with port.connect(dbname="template1") as inside, port.connect() as beside:
        port.send(replace(port.setup, closed_databases={"template1": "it needs a repair"}))
        wait_until(lambda: "it needs a repair" in port.reports[-1].problem)

        with pytest.raises(psycopg.OperationalError):
            inside.execute("SELECT 1")
        with pytest.raises(psycopg.OperationalError, match="it needs a repair"):
            port.connect(dbname="template1")
        port.connect(dbname="template1", user="postgres").close()
        assert beside.execute("SELECT 42").fetchone() == (42,)
