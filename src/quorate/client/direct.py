"""Direct calls: coroutines of the client that begin in the thread of a synchronous caller, without an event loop.

Such a call makes the first attempt of each request on a blocking connection, and usually ends without being suspended.
Before anything else (a retry, a wait, any use of asyncio) it awaits `to_loop`, and continues as a task of the client's
loop. So both clients run the same code for sessions, retries and errors. Until then, a direct call runs beside the loop
and other threads, and must be thread-safe.
"""

import asyncio
import ssl
import types
from collections.abc import Generator, Sequence
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, Protocol

from quorate.base.env import Address
from quorate.client.wire import Connection


class Route(NamedTuple):
    """How to reach the node of a client's connection. It is valid while that connection is open."""

    connection: Connection
    address: Address
    tls: ssl.SSLContext | None
    # The request that logs in.
    hello: list[bytes]


class DirectConnection(Protocol):
    """A connection that blocks its caller."""

    route: Route

    def request(self, args: Sequence[bytes], timeout_s: float) -> Any:
        """See `Connection.request`."""


direct_call: Final[ContextVar[DirectConnection | None]] = ContextVar("direct_call", default=None)
"""The connection that the running call has for itself."""


def direct_connection() -> DirectConnection | None:
    """Return the connection of the running call; None on an event loop."""
    return direct_call.get() if asyncio._get_running_loop() is None else None


@types.coroutine
def to_loop() -> Generator[None, None, None]:
    """Continue a direct call on the event loop. Do nothing in other calls."""
    if direct_connection() is not None:
        yield
