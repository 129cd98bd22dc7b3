"""A session learns where the primary is, and an operator learns where a session comes from."""

import socket

import pytest

from quorate.postgresql.channel import KnownHosts, Route
from quorate.postgresql.port.greetings import Greeting, Purpose, encode_greeting
from tests.contract.postgresql_port.rig import HOST, PASSWORD, read_to_end, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

# The client seems to be on another machine than the ports.
SEES_A_WEB_SERVER = """
from quorate.postgresql.port.process import _Port
accept = _Port._accept
_Port._accept = lambda port, connection, host: accept(port, connection, "192.0.2.77")
"""


def test_each_session_is_told_the_address_of_the_port_of_the_primary(make_port):
    primary = make_port().route(1)
    other = make_port().route(1, primary)

    for port in (primary, other):
        with port.connect() as session:
            assert session.info.parameter_status("quorate.primary") == primary.address


def test_the_report_and_the_log_have_the_machine_of_a_forwarded_session(make_port):
    host = "192.0.2.77"
    primary = make_port(settings={"log_connections": "on"}).route(1)
    other = make_port(prelude=SEES_A_WEB_SERVER).route(1, primary)

    with other.connect() as session:
        pid = session.info.backend_pid
        assert wait_until(lambda: primary.reports[-1].client_hosts) == {pid: host}

    wait_until(lambda: not primary.reports[-1].client_hosts)
    assert [line.text for line in primary.lines] == [
        f"a session of PostgreSQL has begun: process {pid}, user 'app', database 'postgres', machine {host}"
    ]


def test_a_client_cannot_claim_the_address_of_another(make_port):
    primary = make_port().route(1)
    greeting = Greeting(1, Purpose.CLIENT, "db2:5432", "192.0.2.77")

    assert read_to_end(primary.open_socket(encode_greeting(greeting, "a guess"))) == b"N"
    with primary.open_socket(encode_greeting(greeting, PASSWORD)) as accepted:
        assert accepted.recv(1, socket.MSG_WAITALL) == b"Y"


def test_it_reaches_the_primary_by_the_addresses_that_its_supervisor_knows(make_port):
    """No name server knows that name, and nothing listens at its first address."""
    primary, other = make_port().route(1), make_port()
    other.send(KnownHosts({"db1.invalid": ["::1", HOST]}))
    other.send(Route(1, f"db1.invalid:{primary.port}"))

    with other.connect() as session:
        assert session.execute("SELECT 42").fetchone() == (42,)
