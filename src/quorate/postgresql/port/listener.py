"""Accepts connections without reading from them, so that another process can take them over."""

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from quorate.base.env import parse_address

_BACKLOG_COUNT: Final = 1_024
# In one turn of the event loop, so that a flood delays no barrier.
_ACCEPT_COUNT_MAX: Final = 16
_RETRY_INTERVAL_S: Final = 0.05


class Listener:
    """It can be opened and closed many times. `on_socket` gets each connection, and the host of its peer."""

    def __init__(self, address: str, on_socket: Callable[[socket.socket, str], None]) -> None:
        self._address, self._on_socket = address, on_socket
        self._loop = asyncio.get_running_loop()
        self._socket: socket.socket | None = None
        # Numeric, so that listening again needs no name server.
        self._bound_host = ""

    @property
    def is_open(self) -> bool:
        """Whether it listens."""
        return self._socket is not None

    def open(self) -> None:
        """Listen. Raise OSError, or ConfigError for a malformed address."""
        address = parse_address(self._address, "the address of the port")
        host = self._bound_host or address.host
        listener = socket.create_server(
            (host, address.port),
            family=socket.AF_INET6 if ":" in host else socket.AF_INET,
            backlog=_BACKLOG_COUNT,
            dualstack_ipv6=host == "::",
        )
        listener.setblocking(False)  # noqa: FBT003
        self._bound_host = socket.getnameinfo(listener.getsockname(), socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)[0]
        self._socket = listener
        self._watch(listener)

    def close(self) -> None:
        """Stop listening, so that `connect` fails."""
        if self._socket is not None:
            self._loop.remove_reader(self._socket.fileno())
            self._socket.close()
            self._socket = None

    def _watch(self, listener: socket.socket) -> None:
        if listener is self._socket:
            self._loop.add_reader(listener.fileno(), self._accept, listener)

    def _accept(self, listener: socket.socket) -> None:
        for _ in range(_ACCEPT_COUNT_MAX):
            try:
                connection, peer = listener.accept()
            except BlockingIOError, ConnectionError:
                return
            except OSError:  # too many files are open; the connection waits in the backlog
                self._loop.remove_reader(listener.fileno())
                self._loop.call_later(_RETRY_INTERVAL_S, self._watch, listener)
                return
            connection.setblocking(False)  # noqa: FBT003
            self._on_socket(connection, peer[0].removeprefix("::ffff:"))  # as a listener for both families writes IPv4
