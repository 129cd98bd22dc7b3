"""Carries the start of a task from the process that runs it to the consumer in the worker's main process.

The consumer writes the start records of several processes in one step. The task asks only when it is about to begin,
so no task has a record while it still waits for a process. If the consumer does not confirm the record, the task writes
it by itself. A child that was spawned, and not forked, always does. While a move switches the database, the consumer
holds the task instead, and its message returns to the queue.

A request is a datagram on a socket that all children inherit. It carries the socket for its answer.
"""

import asyncio
import contextlib
import enum
import functools
import socket
from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec

from quorate.celery.deliveries import StartPermit


class StartAnswer(enum.Enum):
    """What the consumer tells a task."""

    RECORDED = b"+"
    # The record may be missing.
    UNKNOWN = b"-"
    HELD = b"!"


RequestStart: TypeAlias = Callable[[StartPermit, Callable[[StartAnswer], None]], None]
"""Decides about a start, and then reports its answer. It is for the event loop."""

_REQUEST_BYTES_MAX: Final = 2_048
# A step can take longer, as during an election. A second record does no harm.
_ANSWER_S_MAX: Final = 2.0
_decode_permit: Final = msgspec.msgpack.Decoder(StartPermit).decode


class StartRequests:
    """Both ends. Create it before the pool forks."""

    def __init__(self) -> None:
        self._receiver, self._sender = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._receiver.setblocking(False)  # noqa: FBT003
        self._sender.setblocking(False)  # noqa: FBT003

    def serve(self, decide: RequestStart) -> None:
        """Pass the requests to a function, on the running loop. It replaces the function of an earlier call."""
        asyncio.get_running_loop().add_reader(self._receiver.fileno(), self._receive, decide)

    def close(self) -> None:
        """Close the sockets, on the running loop."""
        asyncio.get_running_loop().remove_reader(self._receiver.fileno())
        self._receiver.close()
        self._sender.close()

    def ask(self, permit: StartPermit) -> StartAnswer:
        """Wait for the consumer's answer."""
        try:
            own_end, other_end = socket.socketpair()
            with own_end, other_end:
                socket.send_fds(self._sender, [msgspec.msgpack.encode(permit)], [other_end.fileno()])
                own_end.settimeout(_ANSWER_S_MAX)
                return StartAnswer(own_end.recv(1))
        except OSError, ValueError:  # also if the consumer has closed the socket without an answer
            return StartAnswer.UNKNOWN

    def _receive(self, decide: RequestStart) -> None:
        while True:
            try:
                request, descriptors, _, _ = socket.recv_fds(self._receiver, _REQUEST_BYTES_MAX, 1)
            except OSError:
                return
            for descriptor in descriptors:  # none if this process has too many open files
                decide(_decode_permit(request), functools.partial(_answer, socket.socket(fileno=descriptor)))


def _answer(end: socket.socket, answer: StartAnswer) -> None:
    with end, contextlib.suppress(OSError):  # the task has stopped waiting
        end.send(answer.value)


by_worker: Final[dict[int, StartRequests]] = {}
"""Those that this process has created or inherited, by a number that the worker passes to its tasks."""
