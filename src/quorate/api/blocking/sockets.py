"""The blocking connections of direct calls; see `client/direct.py`."""

import contextlib
import logging
import math
import socket
import ssl
import threading
import time
from collections.abc import Sequence
from typing import Any, Final

from quorate.base.runtime import keep_from_children, numeric_host
from quorate.client import NO_REPLY, PushNotification, RemoteExecutor, Route, encode_request, new_reader
from quorate.client.identity import cluster_id_in
from quorate.kernel.errors import ConnectionLost, QuorateError, TimedOut, Unreachable

log = logging.getLogger("quorate.client")

SOCKET_COUNT_MAX: Final = 2
"""Per client. More calls at once cost less on the event loop, which sends them together, so that nodes batch them."""

_CROWDED_S: Final = 0.1
"""After a call has found all sockets busy, all calls use the loop for this time. Otherwise its calls would starve."""
_IDLE_S_MAX: Final = 30.0
"""A socket is not used after a longer pause, because a firewall may have forgotten it."""
_FREQUENT_S: Final = 1.0
"""Only calls that follow each other within this time are worth a connection and a login."""
_PAUSE_S: Final = 60.0
"""Time without new sockets to a node after one could not be opened. It may be full, or refuse the login."""
_SLACK_S: Final = 0.005
"""Precision of timeouts. Most requests then need no system call to set theirs."""
_READ_BYTES: Final = 65_536


class _TLSErrors:
    """The errors that OpenSSL keeps for each thread.

    CPython leaves the error of a broken connection there, and raises it again on any TLS connection of that thread that
    has to wait (python/cpython#148594). The threads belong to the program, so the error can come from another library,
    or harm one. `ssl` has no function that clears the errors, but each step of a handshake does.
    """

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._unanswered = context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname=host)

    def clear(self) -> None:
        """Clear those of the calling thread."""
        with contextlib.suppress(ssl.SSLWantReadError):
            self._unanswered.do_handshake()


class Socket:
    """A connection for one thread at a time."""

    def __init__(self, route: Route, timeout_s: float) -> None:
        self.route = route
        # When the last reply arrived. While a request is unanswered, also after an interruption, it looks too old.
        self.answered_at = -math.inf
        self._reader = new_reader()
        self._timeout_s = timeout_s
        self._tls_errors = None if route.tls is None else _TLSErrors(route.tls, route.address.host)
        host, port = route.address
        if route.address == route.connection.address and route.connection.peer is not None:
            host = numeric_host(route.connection.peer)  # a lookup could take seconds, and has no timeout
        self._socket = socket.create_connection((host, port), timeout_s)
        keep_from_children(self._socket.fileno())
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if route.tls is not None:
                self._socket = route.tls.wrap_socket(self._socket, server_hostname=route.address.host)
            cluster_id = cluster_id_in(self.request(route.hello, timeout_s))
            if not cluster_id or cluster_id != route.connection.cluster_id:
                raise Unreachable("the node does not belong to the cluster of this client")
        except BaseException:
            self.close()
            raise

    def request(self, args: Sequence[bytes], timeout_s: float) -> Any:
        """Send a request and return its reply. Raise an error reply, TimedOut or ConnectionLost."""
        self.answered_at, deadline = -math.inf, time.monotonic() + timeout_s
        try:
            if self._tls_errors is not None:
                self._tls_errors.clear()
            self._limit(timeout_s)
            self._socket.sendall(encode_request(args))
            reply = self._receive(deadline)
        except OSError as cause:
            if self._tls_errors is not None:
                self._tls_errors.clear()
            if cause.errno is not None or isinstance(cause, ssl.SSLError):
                raise ConnectionLost("the connection broke; the request may have happened") from cause
            if time.monotonic() < deadline - 2 * _SLACK_S:
                raise  # from a signal handler of the program, such as the TimeoutError of an alarm
            raise TimedOut("no answer in time; the request may still happen") from None
        self.answered_at = time.monotonic()
        if isinstance(reply, QuorateError):
            raise reply
        return reply

    def _receive(self, deadline: float) -> Any:
        while True:
            self._limit(deadline - time.monotonic())
            if not (data := self._socket.recv(_READ_BYTES)):
                raise ConnectionLost("the connection broke; the request may have happened")
            self._reader.feed(data)
            while (reply := self._reader.gets()) is not NO_REPLY:
                if not isinstance(reply, PushNotification):
                    return reply

    def _limit(self, timeout_s: float) -> None:
        if timeout_s <= 0:
            raise TimeoutError
        if abs(timeout_s - self._timeout_s) > _SLACK_S:
            self._socket.settimeout(timeout_s)
            self._timeout_s = timeout_s

    def interrupt(self) -> None:
        """End the request of another thread."""
        # The method of SSLSocket first turns encryption off, while the other thread may be about to send.
        plain: Any = super(ssl.SSLSocket, self._socket) if isinstance(self._socket, ssl.SSLSocket) else self._socket
        with contextlib.suppress(OSError):
            plain.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


class SocketPool:
    """The sockets of one client in one process. They lead to the node that its event loop uses.

    No call waits for a socket. If none is idle, it runs on the loop, and a thread opens one for later calls.
    """

    def __init__(self, executor: RemoteExecutor) -> None:
        self.executor = executor
        # `take` and `give_back` need no lock, because `pop` and `append` are atomic.
        self._idle: list[Socket] = []
        # Reentrant, because a signal handler may make a call.
        self._lock = threading.RLock()
        self._all: dict[Socket, None] = {}
        self._is_closed = self._is_opening = False
        self._missed_at = self._crowded_until = self._tried_at = -math.inf
        # The route of the last attempt to open a socket, unless it has succeeded.
        self._failed_route: Route | None = None

    def take(self) -> Socket | None:
        """Return a socket that the caller must give back, or None."""
        now = time.monotonic()
        if now < self._crowded_until:
            return None
        while True:
            try:
                one = self._idle.pop()
            except IndexError:
                break
            if now - one.answered_at < _IDLE_S_MAX and one.route.connection.is_open:
                return one
            self._discard(one)
        missed_at, self._missed_at = self._missed_at, now
        if len(self._all) >= SOCKET_COUNT_MAX:
            self._crowded_until = now + _CROWDED_S
        elif now - missed_at < _FREQUENT_S:
            self._begin_opening(now)
        return None

    def give_back(self, one: Socket) -> None:
        """Keep a socket for later calls, unless its last request has no reply."""
        if one.answered_at == -math.inf:
            self._discard(one)
        else:
            self._idle.append(one)
            if self._is_closed:
                self.close()

    def _discard(self, one: Socket) -> None:
        with self._lock:  # otherwise `close` could interrupt another file that has got the same descriptor
            self._all.pop(one, None)
            one.close()

    def _begin_opening(self, now: float) -> None:
        route = self.executor.route
        with self._lock:
            is_wanted = not self._is_opening and not self._is_closed and len(self._all) < SOCKET_COUNT_MAX
            is_paused = route == self._failed_route and now - self._tried_at < _PAUSE_S
            if not is_wanted or is_paused or route is None or not route.connection.is_open:
                return
            self._is_opening, self._failed_route, self._tried_at = True, route, now
        try:
            threading.Thread(target=self._open, args=[route], name="quorate connect", daemon=True).start()
        except RuntimeError:  # no more threads
            self._is_opening = False

    def _open(self, route: Route) -> None:
        try:
            one = Socket(route, self.executor.attempt_timeout / 1e9)
        except (OSError, QuorateError) as cause:
            log.debug("cannot open another connection to %s: %s", route.address, cause)
        else:
            with self._lock:
                self._all[one], self._failed_route = None, None
                self.give_back(one)
        finally:
            self._is_opening = False

    def close(self) -> None:
        """Close the idle sockets, and end the requests on the others."""
        with self._lock:
            self._is_closed = True
            with contextlib.suppress(IndexError):
                while True:
                    self._discard(self._idle.pop())
            for one in list(self._all):
                one.interrupt()
