"""Ends an application's connections to a primary that was replaced, without waiting for the timeouts of their sockets.

A machine that is switched off or frozen closes no connection. So while a request has no answer, a thread asks the other
ports for their epoch. A later one proves that the primary of that session is gone, so a slow statement is never ended.
The thread then shuts the sockets of all sessions of earlier epochs down, and their drivers report lost connections.

It looks only at the sockets, so it needs no lock of a driver. Only Linux tells whether a socket awaits an answer.
"""

import contextlib
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from quorate.base.system.tcp_liveness import awaits_answer
from quorate.postgresql.host_order import EPOCH_QUESTION, Endpoint, HostOrder

_LOOK_INTERVAL_S: Final = 0.5
_TIMEOUT_S: Final = 0.25
_ANSWER_BYTES_MAX: Final = 512


@dataclass(eq=False)
class _Session:
    descriptor: int
    # The driver may close the descriptor at any time, and another file may get its number.
    inode: int
    cluster: str
    epoch: int
    order: HostOrder
    on_change: Callable[[], None]
    was_waiting: bool = False

    @contextlib.contextmanager
    def opened(self) -> Iterator[socket.socket]:
        """Give a block a copy of its socket. Raise OSError if that is closed."""
        self._check(self.descriptor)  # first, because closing a copy of a file would release its locks
        with socket.socket(fileno=os.dup(self.descriptor)) as connection:
            self._check(connection.fileno())
            yield connection

    def _check(self, descriptor: int) -> None:
        if os.fstat(descriptor).st_ino != self.inode:
            raise ConnectionError("the driver has closed it")


class _Watch:
    """The sessions of this process. Its thread lives only while there are any."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Forget all sessions, as a child must forget those of its parent."""
        self.sessions: dict[int, _Session] = {}
        self.lock = threading.Lock()
        self.is_running = False
        # The hosts that are not ports of this release. They would log each question.
        self._strangers: set[Endpoint] = set()

    def run(self) -> None:
        while True:
            time.sleep(_LOOK_INTERVAL_S)
            with self.lock:
                sessions = list(self.sessions.values())
                self.is_running = bool(sessions)
            if not sessions:
                return
            waiting = {session.order: session for session in sessions if self._is_waiting(session)}
            for session in waiting.values():
                self._ask_ports(session, sessions)

    def _is_waiting(self, session: _Session) -> bool:
        """Return whether this look and the last one have found a request without an answer."""
        was_waiting = session.was_waiting
        try:
            with session.opened() as connection:
                session.was_waiting = awaits_answer(connection, _LOOK_INTERVAL_S)
        except OSError:
            self._forget(session)
            return False
        return was_waiting and session.was_waiting

    def _forget(self, session: _Session) -> None:
        with self.lock:
            if self.sessions.get(session.descriptor) is session:
                del self.sessions[session.descriptor]

    def _ask_ports(self, waiting: _Session, sessions: list[_Session]) -> None:
        for endpoint in reversed(waiting.order.known()):  # the first one is probably that of the session
            cluster, epoch, primary = self._answer_of(endpoint)
            if cluster == waiting.cluster and epoch > waiting.epoch:
                waiting.order.learn(endpoint.host, endpoint.address[1], primary, endpoint.hostaddr)
                for session in sessions:
                    if session.cluster == cluster and session.epoch < epoch:
                        self._end(session)
                return

    def _answer_of(self, endpoint: Endpoint) -> tuple[str, int, str]:
        """Return the cluster, the epoch and the primary that a port knows; empty if it does not say."""
        if endpoint not in self._strangers:
            with contextlib.suppress(OSError), socket.create_connection(endpoint.address, _TIMEOUT_S) as connection:
                connection.sendall(EPOCH_QUESTION)
                match connection.recv(_ANSWER_BYTES_MAX).decode(errors="replace").split(" "):
                    case [cluster, epoch, primary] if epoch.isdecimal():
                        return cluster, int(epoch), primary
                self._strangers.add(endpoint)
        return "", 0, ""

    def _end(self, session: _Session) -> None:
        session.on_change()
        with contextlib.suppress(OSError), session.opened() as connection:
            connection.shutdown(socket.SHUT_RDWR)
        self._forget(session)


_watch = _Watch()
os.register_at_fork(after_in_child=_watch.clear)


def watch_session(descriptor: int, told: str | None, order: HostOrder, on_change: Callable[[], None]) -> None:
    """Watch a new connection until it is closed.

    Args:
        descriptor: that of its socket.
        told: the value of `EPOCH_PARAMETER`; None if its server is not behind a port.
        order: that of its hosts.
        on_change: is called from another thread when the order has changed, before the connection is ended.
    """
    if not told or not order.known():
        return
    cluster, epoch = told.split(" ")
    session = _Session(descriptor, os.fstat(descriptor).st_ino, cluster, int(epoch), order, on_change)
    with _watch.lock:
        _watch.sessions[descriptor] = session
        if not _watch.is_running:
            _watch.is_running = True
            threading.Thread(target=_watch.run, name="quorate primary watch", daemon=True).start()
