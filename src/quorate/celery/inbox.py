"""Passes work from the event loop of our client to the thread that drains the events of a Kombu connection."""

import collections
import contextlib
import socket
import time
from collections.abc import Callable
from typing import Final, TypeAlias

Arrival: TypeAlias = Callable[[], bool]
"""Passes a message to its consumer. Returns False if there was nothing to pass."""

_BROADCAST_COUNT_MAX: Final = 100_000


class Inbox:
    """Its socket is readable while it has work, so it serves Celery's hub, plain threads and greenlets alike."""

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)  # noqa: FBT003
        self._messages: collections.deque[Arrival] = collections.deque()
        # They pass the prefetched tasks. A monitor that is too slow loses the oldest events.
        self._broadcasts: collections.deque[Arrival] = collections.deque(maxlen=_BROADCAST_COUNT_MAX)
        self._is_ringing = False

    def fileno(self) -> int:
        """Return the socket to wait for."""
        return self._reader.fileno()

    def add(self, *arrivals: Arrival) -> None:
        """Add the messages of a queue, from any thread."""
        self._messages.extend(arrivals)
        self._ring()

    def add_urgent(self, arrival: Arrival) -> None:
        """Add a broadcast, from any thread."""
        self._broadcasts.append(arrival)
        self._ring()

    def interrupt(self) -> None:
        """Make the draining thread return to its own loop."""
        self.add_urgent(lambda: True)

    def drain(self, timeout_s: float | None) -> bool:
        """Pass one message on. Return False if none has arrived in time."""
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        while True:
            if arrivals := self._broadcasts or self._messages:
                if arrivals.popleft()():
                    return True
                continue
            # The socket is emptied before the flag is cleared, and the queues are read after that. So no ring is lost.
            left_s = None if deadline is None else max(0, deadline - time.monotonic())
            self._reader.settimeout(left_s)
            try:
                self._reader.recv(4096)
            except TimeoutError, BlockingIOError:
                return False
            self._is_ringing = False
            if self._broadcasts or self._messages:
                self._ring()

    def close(self) -> None:
        """Close the sockets."""
        self._reader.close()
        self._writer.close()

    def _ring(self) -> None:
        if not self._is_ringing:
            self._is_ringing = True
            with contextlib.suppress(OSError):  # it is closed
                self._writer.send(b"!")
