"""Finding the owner of a connection, with netlink and with the table of sockets."""

import os
import socket
from collections.abc import Iterator

import pytest

from quorate.base.system import operating_system
from quorate.kernel import NodeId
from quorate.lab.processes import sockets

ME, NOBODY = NodeId(2), NodeId(1)


@pytest.fixture
def dialled() -> Iterator[int]:
    """The local port of a connection of this process."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        with socket.create_connection(listener.getsockname()) as connection:
            yield connection.getsockname()[1]


def test_the_owner_of_a_connection_is_found(dialled: int) -> None:
    assert sockets.owner_of(dialled, {NOBODY: 2**22 + 1, ME: os.getpid()}) == ME
    assert sockets.owner_of(dialled, {NOBODY: 2**22 + 1}) is None


def test_both_methods_find_the_same_socket(dialled: int) -> None:
    assert list(operating_system._ask_kernel(dialled)) == list(operating_system._read_table(dialled)) != []


def test_the_table_is_read_without_netlink(dialled: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(socket, "AF_NETLINK")
    assert sockets.owner_of(dialled, {ME: os.getpid()}) == ME


def test_an_unused_port_has_no_owner() -> None:
    with socket.socket() as unconnected:
        unconnected.bind(("127.0.0.1", 0))
        assert sockets.owner_of(unconnected.getsockname()[1], {ME: os.getpid()}) is None


@pytest.mark.parametrize("has_netlink", [True, False])
def test_the_process_is_found_by_both_ends_of_its_connection(
    monkeypatch: pytest.MonkeyPatch, has_netlink: bool
) -> None:
    if not has_netlink:
        monkeypatch.delattr(socket, "AF_NETLINK")
    processes = [2**22 + 1, os.getpid()]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with socket.create_connection(listener.getsockname()) as connection:
            ends = connection.getsockname(), connection.getpeername()
            assert operating_system.connected_process(processes, *ends) == os.getpid()
            assert operating_system.connected_process(processes[:1], *ends) is None
        assert operating_system.connected_process(processes, *ends) is None
