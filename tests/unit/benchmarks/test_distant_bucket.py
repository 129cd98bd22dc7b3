"""The proxy that delays the bucket of the benchmarks."""

import contextlib
import socket

import pytest

from benchmarks.postgresql.distant_bucket import _delayed
from quorate.base.env import Address


@pytest.mark.real
def test_it_closes_the_connections_that_are_open_at_its_end():
    with socket.create_server(("127.0.0.1", 0)) as server, contextlib.ExitStack() as stack:
        server.settimeout(30)
        with _delayed(Address(*server.getsockname()), 0.01, "127.0.0.1") as distant:
            client = stack.enter_context(socket.create_connection((distant.host, distant.port), timeout=30))
            client.sendall(b"x")
            accepted = stack.enter_context(server.accept()[0])
            accepted.settimeout(30)
            assert accepted.recv(1) == b"x"

        assert (client.recv(1), accepted.recv(1)) == (b"", b"")
