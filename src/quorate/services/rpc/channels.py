"""The calling side: one connection for each address, opened by its first call."""

import asyncio
import ssl
from hashlib import sha256
from typing import Final

import msgspec

from quorate.base.env import Address, ConnectionAttempt, Step
from quorate.client import Database
from quorate.kernel.errors import ConnectionLost, Overloaded, TimedOut, Unreachable, from_code
from quorate.resilience import Rejected, deadline, remaining
from quorate.services.rpc.protection import NO_KEY, PortKey, pinning_context
from quorate.services.rpc.wire import TIMEOUT_S_MIN, Call, EnvClock, Framed, Request, Response
from quorate.services.telemetry import traceparent, tracestate

CONNECT_S_MAX: Final = 2.0
_STEP_TIMEOUTS_S: Final = dict.fromkeys(Step, CONNECT_S_MAX) | {Step.LOOKUP: 30.0}
_SILENCE_S_MAX: Final = 5.0
_UNSENT_BYTES_MAX: Final = 16 << 20


class Channels:
    """Sends calls. Its connections end with the database."""

    def __init__(self, db: Database, tls: ssl.SSLContext | None = None) -> None:
        self._db, self._tls = db, tls
        self._clock = EnvClock(db.executor.env)
        self._channels: dict[tuple[Address, str], _Channel] = {}

    async def call(self, address: Address, call: Call, timeout: float = 10.0, key: PortKey = NO_KEY) -> bytes:
        """Send a call once, and return its result as JSON. The caller's deadline shortens `timeout`.

        Raises:
            Unreachable, Overloaded: The call did not run.
            TimedOut, ConnectionLost, Stopped: It may have run.
            QuorateError: What the handler raised.
        """
        with deadline(timeout, clock=self._clock):
            channel = await self._connect(address, key.pin)
            left_s = remaining() or 0.0
        if left_s < TIMEOUT_S_MIN:
            raise Rejected("the deadline has passed; the call was not sent", part="deadline")
        try:
            async with asyncio.timeout(left_s):
                return await channel.call(call, min(left_s, timeout), key.secret)
        except TimeoutError:
            raise TimedOut(f"{address} did not answer within {left_s:.3g} s; {call.method} may have run") from None

    async def _connect(self, address: Address, pin: str) -> "_Channel":
        channel = self._channels.get((address, pin))
        if channel is None or channel.failure.get_loop() is not asyncio.get_running_loop():  # after fork()
            channel = _Channel()
            self._db.spawn(self._keep(address, pin, channel), "connection for calls")
            self._channels[address, pin] = channel
        if not channel.failure.done():
            await asyncio.wait([channel.failure], timeout=remaining())
        failure = channel.failure.result() if channel.failure.done() else "timed out"
        if failure or channel.transport.is_closing():
            raise Unreachable(f"no connection to {address} ({failure or 'closed'}); the call was not sent")
        return channel

    async def _keep(self, address: Address, pin: str, channel: "_Channel") -> None:
        tls = self._tls or (pinning_context() if pin else None)
        attempt = ConnectionAttempt(self._db.executor.env.streams, _STEP_TIMEOUTS_S)
        try:
            async with attempt.limited():
                await attempt.connect(address, lambda: channel, tls=tls)
            if pin and not channel.has_certificate(pin):
                channel.transport.abort()
                raise OSError("its certificate is not the registered one")
            channel.failure.set_result("")
            try:
                await channel.lost.wait()
            finally:
                channel.transport.abort()
        except OSError as cause:
            channel.failure.set_result(str(cause) or attempt.describe(cause))
        finally:
            del self._channels[address, pin]


class _Channel(Framed[Response]):
    decoder = msgspec.msgpack.Decoder(Response)
    idle_s = 30.0

    def __init__(self) -> None:
        super().__init__()
        self._loop = asyncio.get_running_loop()
        # Why the connection could not be opened; "" if it was opened.
        self.failure: asyncio.Future[str] = self._loop.create_future()
        self.lost = asyncio.Event()
        self._last_number = 0
        self._silence: asyncio.TimerHandle | None = None

    def has_certificate(self, pin: str) -> bool:
        session = None if self.lost.is_set() else self.transport.get_extra_info("ssl_object")
        return session is not None and sha256(session.getpeercert(binary_form=True)).hexdigest() == pin

    async def call(self, call: Call, timeout_s: float, secret: str) -> bytes:
        if self.transport.get_write_buffer_size() > _UNSENT_BYTES_MAX:
            raise Overloaded("too many earlier calls wait to be sent; the call was not sent")
        number = self._last_number = self._last_number + 1
        self.send(Request(number, call, timeout_s, traceparent(), tracestate(), secret))
        result: asyncio.Future[bytes] = self._loop.create_future()
        self.calls[number] = result
        try:
            return await result
        finally:
            if self.calls.pop(number, None) is not None:
                self.send(Request(number))
                # A server answers a cancelled call at once. TCP would need minutes to notice that the server is gone.
                self._silence = self._silence or self._loop.call_later(_SILENCE_S_MAX, self.transport.abort)

    def receive(self, message: Response) -> None:
        if self._silence is not None:
            self._silence.cancel()
            self._silence = None
        result = self.calls.pop(message.number, None)
        if result is None or result.done():
            return
        if message.error_code:
            result.set_exception(from_code(message.error_code, message.body.decode(errors="replace")))
        else:
            result.set_result(message.body)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.lost.set()
        for result in self.calls.values():
            if not result.done():
                result.set_exception(ConnectionLost("the connection broke; the call may have run"))
        self.calls.clear()
