"""A client whose machine vanishes loses its locks, and one that merely does not read keeps its session."""

import ctypes
import socket
import struct
import time

import pytest
from msgspec.structs import replace

from tests.contract.postgresql_port.rig import log_in, query, receive_message, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

SO_ATTACH_FILTER = 26
SHORT_KEEPALIVES = {"tcp_keepalives_idle": "1", "tcp_keepalives_interval": "1s", "tcp_keepalives_count": "1"}
MUCH = "SELECT repeat('x', 1000) FROM generate_series(1, 30000)"


def vanish(connection):
    """Have the kernel drop each packet for a socket, with the filter `ret #0`."""
    instruction = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
    connection.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(instruction)))


def exists(pair, key):
    return pair.value("SELECT count(*) FROM pg_stat_activity WHERE pid = %s", key.pid)


@pytest.fixture(params=["direct", "forwarded"])
def make_entry(request, make_port):
    if not hasattr(socket, "TCP_USER_TIMEOUT"):
        pytest.skip("only Linux tells whether a peer answers")

    def make(**options):
        primary = make_port(has_tls=False, **options).route(1)
        return primary if request.param == "direct" else make_port(has_tls=False, **options).route(1, primary)

    return make


@pytest.mark.parametrize("statement", ["SELECT pg_sleep(0.5)", MUCH], ids=["unacknowledged", "unread"])
def test_a_session_ends_when_its_machine_acknowledges_nothing(pair, make_entry, statement):
    """Keepalives are not sent while bytes are unacknowledged, or wait for the client's window."""
    client, key = log_in(make_entry(settings=SHORT_KEEPALIVES, client_silence_s=2))
    with client:
        query(client, f"BEGIN; {statement}", until=None)
        wait_until(lambda: pair.wait_event_of(key.pid) in ("PgSleep", "ClientWrite"))
        vanish(client)

        assert wait_until(lambda: not exists(pair, key))


@pytest.mark.parametrize("owner", ["ROLE app", "DATABASE postgres", "options"])
def test_a_session_follows_the_user_timeout_of_its_role_its_database_or_its_options(pair, make_entry, owner):
    """Without it, the session would end only after a minute."""
    if owner == "options":
        client, key = log_in(make_entry(), options="-c tcp_user_timeout=1s")
    else:
        pair.admin.execute(f"ALTER {owner} SET tcp_user_timeout = '1s'")
        client, key = log_in(make_entry())
    try:
        vanish(client)
        query(client, "SELECT 1", until=None)

        assert wait_until(lambda: not exists(pair, key))
    finally:
        client.close()
        pair.admin.execute("ALTER ROLE app RESET ALL; ALTER DATABASE postgres RESET ALL")


def test_a_client_that_does_not_read_stays_until_the_server_gets_a_user_timeout(pair, make_entry):
    port = make_entry(settings=SHORT_KEEPALIVES, client_silence_s=2)
    client, key = log_in(port)
    with client:
        query(client, MUCH, until=None)
        time.sleep(8)  # the probes of the window are then further apart than the limit
        assert receive_message(client).startswith(b"T")
        assert exists(pair, key)

        port.send(replace(port.setup, settings={"tcp_user_timeout": "1s"}))

        assert wait_until(lambda: not exists(pair, key))
