"""One socket of the port."""

import asyncio
import socket

import pytest

from quorate.postgresql.port.link import Link

pytestmark = pytest.mark.real


def test_an_accepted_socket_has_keepalives_and_sends_without_delay():
    async def options_of(accepted):
        transport, _ = await asyncio.get_running_loop().connect_accepted_socket(Link, accepted)
        keeps_alive = accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        has_no_delay = accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        transport.close()
        return keeps_alive, has_no_delay

    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        assert all(asyncio.run(options_of(listener.accept()[0])))
