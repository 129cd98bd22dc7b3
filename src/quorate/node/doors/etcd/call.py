"""One call of a method, whether it came as gRPC or as JSON."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from quorate.base.env import Span
from quorate.node.store import etcd

REQUEST_BYTES_MAX: Final = 1536 << 10
HEAD_BYTES_MAX: Final = 8 << 10
BATCH_COUNT_MAX: Final = 256
"""Requests that `Call.receive` returns together."""
STREAMING: Final = ("Watch", "LeaseKeepAlive", "Observe")
LASTING: Final = (*STREAMING, "Lock", "Campaign")
"""Calls that may wait without a limit."""
INTERNAL: Final = (etcd.Code.INTERNAL, "internal error; the request may have been executed")
# Its task, headers and other objects.
CALL_BYTES: Final = 16 << 10


def too_large() -> etcd.EtcdError:
    """Return the error for a request above `REQUEST_BYTES_MAX`."""
    return etcd.EtcdError(etcd.Code.INVALID_ARGUMENT, "request is too large")


class Budget(Protocol):
    """The memory and the processor time that all connections share."""

    def note_bytes(self, size_bytes: int) -> None:
        """Count memory that a connection may now hold."""

    def try_pace(self, size_bytes: int) -> bool:
        """Return whether this turn has time to decode a request, and if so count it."""

    async def pace(self, size_bytes: int) -> None:
        """Wait for a turn that has time to decode a request."""


class Carrier(Protocol):
    """A connection, as its calls and its HTTP session see it."""

    host: str
    # The calls that have begun and not ended, with their task if they have one.
    running: "dict[Call, asyncio.Task[None] | None]"
    is_writable: bool

    @property
    def server(self) -> Budget:
        """The limits of the port."""

    def data_received(self, data: bytes) -> None:
        """Process bytes from the client."""

    def hold_input(self, *, is_held: bool) -> None:
        """Stop or continue reading."""

    def begin(self, calls: "Sequence[Call]") -> None:
        """Start to answer calls."""

    def write(self, data: bytes) -> None:
        """Send bytes."""

    def close(self) -> None:
        """Close after the pending output."""


class Call(ABC):
    """Requests from a client, and responses to it.

    Args:
        connection: The connection of the client.
        name: A key of `METHODS`; "version" or a key of `PROBES`; or else the unknown path, which starts with a slash.
        headers: By name in lower case.
    """

    # Of a request over HTTP/1.1.
    target = ""
    # Set when its token has been checked.
    user, is_authorized = "", False
    span: Span | None = None
    # Whether the client has sent everything / whether nothing can be sent to it.
    is_complete = is_closed = False
    # Called when `is_writable` may have become true.
    on_writable: Callable[[], None] = staticmethod(lambda: None)
    _taken_bytes = 0
    _waiter: "asyncio.Future[None] | None" = None

    def __init__(self, connection: Carrier, name: str, headers: dict[bytes, bytes]) -> None:
        self.connection = connection
        self.name = name
        self.headers = headers
        self.input = bytearray()

    @property
    def held_bytes(self) -> int:
        """The approximate memory that the call uses."""
        return CALL_BYTES + len(self.input) + 2 * self._taken_bytes

    @property
    def is_writable(self) -> bool:
        """Whether the client reads fast enough to get more responses."""
        return self.connection.is_writable

    def wake(self) -> None:
        """Handle a change of `input`, `is_complete` or `is_closed`."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def close(self) -> None:
        """End the call without informing the client."""
        self.is_closed = True
        self.wake()

    async def changed(self) -> None:
        """Wait for the next `wake`."""
        self._waiter = asyncio.get_running_loop().create_future()
        await self._waiter

    async def receive(self) -> list[Any]:
        """Wait for the next requests; return an empty list if there are no more. Raise EtcdError for invalid ones."""
        while not self.is_closed:
            if size_bytes := self._ready_bytes():
                # The requests of streams are tiny, and most of their work is not decoding.
                await self.connection.server.pace(size_bytes * (32 if self.name in STREAMING else 1))
                data, self._taken_bytes = bytes(self.input[:size_bytes]), size_bytes
                del self.input[:size_bytes]
                try:
                    return self._decode(etcd.METHODS[self.name].request, data)
                except (ValueError, IndexError, RecursionError) as cause:
                    raise etcd.EtcdError(etcd.Code.INVALID_ARGUMENT, f"cannot decode the request: {cause}") from cause
            if self.is_complete:
                break
            await self.changed()
        return []

    def peek(self) -> Any:
        """Return the only request if it is complete and valid, and this turn has time for it; otherwise None.

        `receive` still returns the request, or its error.
        """
        return None

    def respond(self, response: Any) -> None:
        """Send the only response and close the call, unless it is closed."""
        self.send(response)
        self.finish(None)

    @abstractmethod
    def _ready_bytes(self) -> int:
        """Return the length of some complete requests at the start of `input`."""

    @abstractmethod
    def _decode(self, shape: type, data: bytes) -> list[Any]:
        """Return the requests in bytes that were taken from `input`."""

    @abstractmethod
    def send(self, response: Any) -> None:
        """Send a response, unless the call is closed."""

    @abstractmethod
    def finish(self, error: etcd.EtcdError | None) -> None:
        """Send the outcome and close the call, unless it is closed."""
