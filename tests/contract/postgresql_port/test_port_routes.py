"""The port follows its supervisor, holds connections during a switch, and refuses them when it is cut off."""

import asyncio
import socket
import subprocess
import sys
import time

import asyncpg
import psycopg
import pytest

from quorate.base.system.operating_system import is_port_taken
from quorate.postgresql.channel import Reach, Route
from quorate.postgresql.port.greetings import Greeting, Purpose, encode_greeting
from tests.contract.postgresql_port.rig import (
    HOST,
    PASSWORD,
    PATIENCE_S,
    Port,
    log_in,
    query,
    read_to_end,
    startup_packet,
    wait_until,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]


def answer_of(port, **options):
    with port.connect(**options) as connection:
        return connection.execute("SELECT 42").fetchone()[0]


def refusal_of(port):
    """Wait until a port refuses connections, and return the problem that it reports."""
    return wait_until(lambda: "refuses connections" in (problem := port.reports[-1].problem) and problem)


def ports_chosen_by_drivers(first, second):
    """Connect to a list of two hosts with libpq and with psycopg, and use asyncpg."""
    options = first.options(host=f"{HOST},{HOST}", port=f"{first.port},{second.port}")

    async def use_asyncpg():
        ports = [first.port, second.port]
        connection = await asyncpg.connect(
            host=[HOST] * 2, port=ports, user="app", password=PASSWORD, database="postgres"
        )
        assert await connection.fetchval("SELECT 42") == 42
        await connection.close()

    def use_psycopg():
        with psycopg.connect(**options) as connection:
            return connection.info.port

    def use_psql():
        command = [first.pair.programs.path("psql"), "-XAt", psycopg.conninfo.make_conninfo(**options), "-c"]
        return int(subprocess.check_output([*command, r"\echo :PORT"], timeout=PATIENCE_S))

    return [use_psql, use_psycopg, lambda: asyncio.run(use_asyncpg()) or second.port]


def test_it_reports_that_it_listens_and_goes_on_reporting(make_port):
    port = make_port(hold_s=60)

    assert is_port_taken(HOST, port.port)
    assert wait_until(lambda: port.reports[2:])[0].route == Route()


def test_it_says_why_it_cannot_listen(pair):
    with socket.create_server((HOST, 0)) as other:
        port = Port(pair, listen_port=other.getsockname()[1])
        status, errors = port.stop()

    assert status == 1
    assert errors.startswith(f"the port of PostgreSQL cannot listen on {port.address}: ")
    assert errors.count("\n") == 1


def test_it_ends_with_its_supervisor_while_a_barrier_waits(pair):
    port = Port(pair).route(1)
    with pair.frozen_standby():
        wait_until(lambda: pair.value("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))

        assert port.stop() == (0, "")


def test_it_imports_little():
    program = "import sys, quorate.postgresql.port.process; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    allowed = (
        "quorate.kernel",
        "quorate.base.env",
        "quorate.base.system.operating_system",
        "quorate.base.system.tcp_liveness",
        "quorate.postgresql",
    )

    others = {name for name in modules if name.startswith("quorate.") and not name.startswith(allowed)}

    assert others <= {"quorate.base", "quorate.base.system", "quorate.version"}


@pytest.mark.parametrize("has_tls", [True, False])
def test_a_connection_is_held_while_two_nodes_disagree(make_port, threads, has_tls):
    first, second = (make_port(has_tls=has_tls, hold_s=60) for _ in range(2))
    answer = threads.submit(answer_of, first)

    # Each leads to the other, then the second is the primary of another epoch.
    for port, epoch, target in [(first, 2, second), (second, 2, first), (second, 1, None)]:
        port.route(epoch, target)
        with pytest.raises(TimeoutError):
            answer.result(0.2)
    second.route(2)

    assert answer.result(PATIENCE_S) == 42


def test_a_connection_on_its_way_to_a_frozen_node_follows_the_next_route(make_port, threads):
    old = make_port().route(1)
    port = make_port(hold_s=60).route(1, old)
    assert answer_of(port) == 42
    with old.frozen():
        answer = threads.submit(answer_of, port)
        with pytest.raises(TimeoutError):
            answer.result(0.3)

        port.route(2)

        assert answer.result(PATIENCE_S) == 42


def test_a_greeting_is_not_forwarded_and_replaces_neither_tls_nor_the_login(make_port):
    greeting = encode_greeting(Greeting(1, Purpose.CLIENT, "db2:5432"), PASSWORD)
    primary = make_port().route(1)
    other = make_port().route(1, primary)

    assert read_to_end(other.open_socket(greeting)) == b"N"
    answer = read_to_end(primary.open_socket(greeting + startup_packet("postgres")))
    assert answer.startswith(b"YE")
    assert b"requires TLS" in answer


@pytest.mark.parametrize("changed", [0, 1], ids=["primary", "forwarder"])
def test_a_new_route_with_the_same_epoch_ends_all_sessions(make_port, changed):
    primary = make_port(has_tls=False).route(1)
    forwarder = make_port(has_tls=False).route(1, primary)
    session, _ = log_in(forwarder)
    wait_until(lambda: primary.reports[-1].session_count == forwarder.reports[-1].session_count == 1)

    port = forwarder.route(1, primary) if changed else primary.route(1)

    assert port.reports[-1].session_count == 0
    assert read_to_end(session) == b""
    assert answer_of(forwarder) == 42


def test_drivers_try_the_next_host_after_they_were_held_and_when_they_are_refused(make_port, threads):
    primary, cut_off = make_port().route(1), make_port(hold_s=1.5)
    drivers = ports_chosen_by_drivers(cut_off, primary)

    held = [threads.submit(driver) for driver in drivers]

    assert [choice.result(PATIENCE_S) for choice in held] == [primary.port] * 3
    assert "the cluster has no primary" in refusal_of(cut_off)
    assert [driver() for driver in drivers] == [primary.port] * 3
    with pytest.raises(ConnectionRefusedError):
        cut_off.open_socket()
    assert answer_of(cut_off.route(1, primary)) == 42


def test_ports_refuse_while_the_primary_has_no_majority_and_recover(pair, make_port):
    primary = make_port(has_tls=False, hold_s=1, outage_s=2).route(1)
    forwarder = make_port(has_tls=False, hold_s=1).route(1, primary)
    session, _ = log_in(forwarder)
    with pair.frozen_standby():
        query(session, "SELECT pg_logical_emit_message(true, 'a commit', '')", until=None)

        assert "not acknowledged by a majority" in refusal_of(primary)
        assert primary.address in refusal_of(forwarder)
        assert b"Z\0\0\0\5" not in read_to_end(session)

    wait_until(lambda: not forwarder.reports[-1].problem)
    assert answer_of(forwarder) == 42


def test_an_election_begins_a_new_hold_also_if_the_failure_was_noticed_late(make_port):
    """Otherwise all ports refuse in the last second before the successor of a primary with a hanging disk serves."""
    forwarder = make_port(hold_s=3).route(1, make_port())
    refusal_of(forwarder)
    count = len(forwarder.reports)

    forwarder.route(0)

    assert next(report for report in forwarder.reports[count:] if not report.route.epoch).refusal == ""


def test_ports_of_nodes_that_are_cut_off_give_up_early_and_only_without_a_majority(pair, make_port):
    limits = {"has_tls": False, "hold_s": 600, "outage_s": 600, "held_reply_s": 600, "cut_off_s": 1}
    primary = make_port(**limits).route(1)
    forwarder = make_port(**limits).route(1, primary)
    session, _ = log_in(primary)
    for port in (primary, forwarder):
        port.send(Reach(is_cut_off=True))
    time.sleep(1.5)
    assert b"42" in query(session, "SELECT 42")

    with pair.frozen_standby():
        query(session, "SELECT pg_logical_emit_message(true, 'a commit', '')", until=None)

        assert all("reaches too few members" in refusal_of(port) for port in (primary, forwarder))
        assert b"Z\0\0\0\5" not in read_to_end(session)

    wait_until(lambda: not forwarder.reports[-1].problem)
    assert answer_of(forwarder) == 42


def test_a_forwarded_session_ends_when_the_primary_has_vanished(make_port):
    """The kernel of a frozen process still answers keepalives."""
    primary = make_port(has_tls=False).route(1)
    forwarder = make_port(has_tls=False, outage_s=1.5).route(1, primary)
    session, _ = log_in(forwarder)
    with primary.frozen():
        assert read_to_end(session) == b""
        assert wait_until(lambda: any("has ended sessions" in line.text for line in forwarder.lines))


def test_the_sessions_of_a_port_that_has_vanished_release_their_locks(pair, make_port):
    primary = make_port(has_tls=False, outage_s=3).route(1)
    forwarder = make_port(has_tls=False).route(1, primary)
    is_free = "SELECT pg_try_advisory_xact_lock(7)"
    with primary.connect() as direct, forwarder.connect() as forwarded:
        forwarded.execute("SELECT pg_advisory_lock(7)")
        time.sleep(4)
        assert direct.execute(is_free).fetchone() == (False,)  # the idle session keeps its lock

        with forwarder.frozen():
            assert wait_until(lambda: direct.execute(is_free).fetchone()[0])

        with pytest.raises(psycopg.OperationalError):
            forwarded.execute("SELECT 1")
    assert wait_until(lambda: any("has been silent for 3 s" in line.text for line in primary.lines))


def test_a_port_that_was_taken_while_it_refused_is_reported_and_taken_back(make_port):
    port = make_port(hold_s=0.5)
    refusal_of(port)
    with socket.create_server((HOST, port.port)):
        assert "cannot listen on" in port.route(1).reports[-1].problem

    wait_until(lambda: not port.reports[-1].problem)
    assert answer_of(port) == 42
