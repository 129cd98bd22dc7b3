"""One socket of the port."""

import asyncio
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import uvloop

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


@pytest.mark.slow
def test_a_socket_with_much_to_read_gets_one_read_in_each_turn_of_the_loop():
    """Otherwise one export would delay all other sessions of its relay."""
    reads_by_turn = [0]

    def receive(_data):
        reads_by_turn[-1] += 1
        time.sleep(0.005)  # the sender fills the socket again

    def send(sender):
        with sender:
            sender.sendall(bytes(8 << 20))

    async def count_reads(accepted):
        link = await Link.adopt(accepted, b"")
        pump = asyncio.create_task(link.pump(receive))
        while not pump.done():
            reads_by_turn.append(0)
            await asyncio.sleep(0)
        link.close()

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        thread.submit(send, socket.create_connection(listener.getsockname()))
        uvloop.run(count_reads(listener.accept()[0]))

    assert max(reads_by_turn) == 1
