"""Messages of remote calls. A frame is a length of four bytes and a message in MessagePack; values in it are JSON.

Calls share a connection and end in any order. Every request gets exactly one response, also after it was cancelled.
"""

import asyncio
from typing import Annotated, Any, ClassVar, Final, Generic, TypeVar, cast

import msgspec

from quorate.base.env import Env
from quorate.kernel import SECOND
from quorate.resilience import Clock
from quorate.services.values import PAYLOAD_BYTES_MAX

T = TypeVar("T")

FRAME_BYTES_MAX: Final = PAYLOAD_BYTES_MAX + 8_192
TIMEOUT_S_MIN: Final = 0.001
TIMEOUT_S_MAX: Final = 86_400.0


class EnvClock(Clock):
    """The clock of an `Env`, for deadlines and policies."""

    def __init__(self, env: Env) -> None:
        self._clock = env.clock

    def now(self) -> float:
        """Return monotonic seconds."""
        return self._clock.now() / SECOND


class Call(msgspec.Struct, array_like=True, frozen=True):
    """A method and its arguments."""

    # Name of the object, so that a process that has taken over an address does not run the calls of another.
    target: str
    method: str
    # A JSON object, by the names of the parameters.
    arguments: bytes


class Request(msgspec.Struct, array_like=True):
    """Starts a call. Without `call`, it cancels the call with this number."""

    number: int
    call: Call | None = None
    timeout_s: Annotated[float, msgspec.Meta(ge=TIMEOUT_S_MIN, le=TIMEOUT_S_MAX)] = TIMEOUT_S_MAX
    traceparent: str = ""
    tracestate: str = ""
    # See `protection.py`.
    secret: str = ""


class Response(msgspec.Struct, array_like=True):
    """Ends a call."""

    number: int
    # The result as JSON, or the message of the error.
    body: bytes
    error_code: str = ""


class Framed(asyncio.Protocol, Generic[T]):
    """One end of a connection. It closes the connection after an invalid frame, and when it is idle."""

    decoder: ClassVar[msgspec.msgpack.Decoder[Any]]
    idle_s: ClassVar[float]
    transport: asyncio.Transport

    def __init__(self) -> None:
        # Calls in progress, by their number.
        self.calls: dict[int, asyncio.Future[bytes]] = {}
        self._buffer = bytearray()
        self._was_used = True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the idle timer."""
        self.transport = cast("asyncio.Transport", transport)
        self._close_if_idle()

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop the idle timer."""
        self._idle_timer.cancel()

    def _close_if_idle(self) -> None:
        if not self._was_used and not self.calls:
            self.transport.abort()
        self._was_used = False
        self._idle_timer = asyncio.get_running_loop().call_later(self.idle_s, self._close_if_idle)

    def data_received(self, data: bytes) -> None:
        """Pass every complete message to `receive`."""
        self._buffer += data
        while len(self._buffer) >= 4 and not self.transport.is_closing():
            end = 4 + int.from_bytes(self._buffer[:4])
            if end > FRAME_BYTES_MAX:
                return self.transport.abort()
            if end > len(self._buffer):
                break
            try:
                message = self.decoder.decode(self._buffer[4:end])
            except ValueError, RecursionError:
                return self.transport.abort()
            del self._buffer[:end]
            self.receive(message)
        return None

    def receive(self, message: T) -> None:
        """Handle a message of the other end."""
        raise NotImplementedError

    def send(self, message: Request | Response) -> None:
        """Send a message, unless the connection is closed."""
        self._was_used = True
        if not self.transport.is_closing():
            data = msgspec.msgpack.encode(message)
            self.transport.write(len(data).to_bytes(4) + data)
