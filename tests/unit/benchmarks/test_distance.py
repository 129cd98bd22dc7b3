"""The delay that the benchmarks put between clients and servers."""

import contextlib
import socket
import time

import pytest

from benchmarks.distance import delayed_port, distance

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_round_trip_takes_at_least_the_delay_and_the_end_of_a_stream_arrives(monkeypatch):
    monkeypatch.setattr(distance, "round_trip_s", 0.05)
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        port = delayed_port(listener.getsockname()[1], stack)
        client = stack.enter_context(socket.create_connection(("127.0.0.1", port), 60))
        with listener.accept()[0] as server:
            began = time.monotonic()
            client.sendall(b"?")
            server.sendall(server.recv(1) + b"!")
        assert client.recv(2) == b"?!"
        assert time.monotonic() - began >= 0.05
        assert client.recv(1) == b""
