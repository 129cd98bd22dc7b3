"""What a process of the port has of its cluster: the link to its node, and a client for each login."""

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from queue import SimpleQueue
from typing import Any, Final

from msgspec.msgpack import decode, encode

from quorate.api import SyncDatabase, connect_sync
from quorate.base.common.port_channel import PortSettings
from quorate.client import RemoteExecutor

_IDLE_S_MAX: Final = 60
_IDLE_COUNT_MAX: Final = 8


class NodeLink:
    """Exchanges messages with `node/process/postgresql_port.py`. One thread reads, and all may send."""

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self._lock = threading.Lock()
        self._answers: dict[int, SimpleQueue[Any]] = {}

    def send(self, *fields: object) -> None:
        """Send a message, unless the node has ended."""
        data = encode(fields)
        with self._lock, suppress(OSError):
            self._channel.sendall(len(data).to_bytes(4) + data)

    def ask(self, number: int, *question: object) -> Any:
        """Return the answer to the question of a connection. If the node ends first, so does this process."""
        answers = self._answers.setdefault(number, SimpleQueue())
        self.send("ask", number, *question)
        return answers.get()

    def orders(self) -> Iterator[list[Any]]:
        """Deliver answers, and yield all other messages until the node ends."""
        with self._channel.makefile("rb") as stream, suppress(OSError):
            while size := int.from_bytes(stream.read(4)):
                match decode(stream.read(size)):
                    case ["answer", number, answer]:
                        self._answers.pop(number).put(answer)
                    case order:
                        yield order


@dataclass
class _LentClient:
    # The first session connects, and only those with its login wait for that.
    connecting: threading.Lock = field(default_factory=threading.Lock)
    client: SyncDatabase | None = None
    session_count: int = 0
    returned_at_s: float = 0


class LoginClients:
    """A client caches pages, so only sessions with the same login share one. It stays a while for the next session."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._clients: dict[tuple[PortSettings, str, str], _LentClient] = {}

    @contextmanager
    def lent(self, settings: PortSettings, user: str, password: str) -> Iterator[SyncDatabase]:
        """Lend the client of a login that the node has just accepted."""
        login = (settings, user, password)
        with self._lock:
            lent = self._clients.setdefault(login, _LentClient())
            lent.session_count += 1
        try:
            with lent.connecting:
                if lent.client is None:
                    lent.client = _connect(*login)
            yield lent.client
        finally:
            with self._lock:
                lent.session_count -= 1
                lent.returned_at_s = time.monotonic()

    def close_idle(self, idle_s: float = _IDLE_S_MAX) -> None:
        """Close the clients that have had no session for some time, or all unused ones if those are many."""
        with self._lock:
            logins = [login for login, lent in self._clients.items() if not lent.session_count]
            if len(logins) <= _IDLE_COUNT_MAX:
                logins = [one for one in logins if time.monotonic() - self._clients[one].returned_at_s >= idle_s]
            clients = [self._clients.pop(login).client for login in logins]
        for client in clients:
            if client is not None:
                client.close()


def _connect(settings: PortSettings, user: str, password: str) -> SyncDatabase:
    certificate, key, authority = settings.tls_files if settings.needs_tls else ("", "", "")
    client = connect_sync(
        settings.url, user=user, password=password, certificate=certificate, key=key, authority=authority
    )
    executor = client._inner.executor
    assert isinstance(executor, RemoteExecutor), "it has a URL"
    executor.connection_name = settings.connection_name
    return client
