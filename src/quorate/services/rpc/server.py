"""The called side: runs each call as a task, and cancels it at its deadline or when its caller is gone."""

import asyncio
import functools
import logging
import ssl
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from quorate.base.env import Address, Listener
from quorate.client import Database
from quorate.kernel.errors import IndefiniteError, Overloaded, QuorateError, Stopped, TimedOut, Unreachable, UsageError
from quorate.resilience import deadline
from quorate.services.rpc.wire import Call, EnvClock, Framed, Request, Response
from quorate.services.telemetry import observe

log = logging.getLogger("quorate.rpc")

CONNECTION_COUNT_MAX: Final = 1_000
_MESSAGE_BYTES_MAX: Final = 2_000


class RPCServer:
    """Accepts calls until it or its database is closed.

    Args:
        db: Provides the network, and runs the calls.
        name: Name in spans and metrics.
        handler: Returns the result as JSON. The caller gets its `QuorateError` unchanged, so that must be definite only
            if nothing has happened.
        concurrency: Calls in progress; further ones get Overloaded.
    """

    def __init__(
        self, db: Database, name: str, handler: Callable[[Call], Awaitable[bytes]], *, concurrency: int = 100
    ) -> None:
        if not isinstance(concurrency, int) or concurrency < 1:
            raise UsageError(f"concurrency must be an integer of at least 1, got {concurrency!r}")
        self._db, self._name, self._handler, self._concurrency = db, name, handler, concurrency
        self._clock = EnvClock(db.executor.env)
        self._connections: dict[_Caller, None] = {}
        self._tasks: dict[asyncio.Future[bytes], None] = {}
        # Decides by the secret of a call.
        self.admits: Callable[[str], bool] = lambda _secret: True
        self._closed = asyncio.Event()
        self._listener: Listener | None = None

    async def listen(self, address: Address, tls: ssl.SSLContext | None = None) -> Address:
        """Return the address in use. Raise OSError if it cannot be bound."""
        self._listener = await self._db.executor.env.streams.listen(address, lambda: _Caller(self), tls=tls)
        self._db.spawn(self._closed.wait(), "serve calls").add_done_callback(lambda _: self.close())
        return self._listener.address

    async def finish(self, timeout: float) -> None:
        """Refuse new calls with a definite error, and wait for the calls in progress, at most for this time."""
        self._concurrency = 0
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout)

    def close(self) -> None:
        """Stop listening, and close all connections, which cancels their calls."""
        if self._listener is not None and not self._closed.is_set():
            self._listener.close()
        self._closed.set()
        for connection in list(self._connections):
            connection.transport.close()

    def _start(self, call: Call, request: Request) -> asyncio.Task[bytes]:
        if not self.admits(request.secret):
            # Not Denied, because a caller with an old record must try again, as after a restart on the same port.
            raise Unreachable(
                "this port requires a current login to its cluster, with version 0.3 or later; the call did not run"
            )
        if not self._concurrency or self._db.is_closed:
            raise Unreachable(f"this instance of {self._name} is stopping; the call did not run")
        if len(self._tasks) >= self._concurrency:
            raise Overloaded(f"{self._name} already runs {self._concurrency} calls; the call did not run")
        task = self._db.spawn(self._run(call, request), "run a call")
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    async def _run(self, call: Call, request: Request) -> bytes:
        with (
            deadline(request.timeout_s, clock=self._clock),
            observe("rpc.serve", self._name, parent=request.traceparent, state=request.tracestate),
        ):
            try:
                async with asyncio.timeout(request.timeout_s):
                    return await self._handler(call)
            except TimeoutError:
                raise TimedOut(f"{call.method} was cancelled at its deadline; it may have had effects") from None


class _Caller(Framed[Request]):
    decoder = msgspec.msgpack.Decoder(Request)
    # Callers close idle connections earlier, so no request meets a connection that is being closed.
    idle_s = 120.0

    def __init__(self, server: RPCServer) -> None:
        super().__init__()
        self._server = server

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._server._connections[self] = None
        if len(self._server._connections) > CONNECTION_COUNT_MAX or self._server._closed.is_set():
            self.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        del self._server._connections[self]
        for task in self.calls.values():
            task.cancel()

    def pause_writing(self) -> None:
        self.transport.pause_reading()

    def resume_writing(self) -> None:
        self.transport.resume_reading()

    def receive(self, message: Request) -> None:
        if message.number in self.calls:
            self.calls[message.number].cancel()
        elif message.call is not None:
            try:
                task = self.calls[message.number] = self._server._start(message.call, message)
                task.add_done_callback(functools.partial(self._respond, message.number))
            except QuorateError as refusal:
                self._fail(message.number, refusal)

    def _respond(self, number: int, task: asyncio.Task[bytes]) -> None:
        del self.calls[number]
        error = Stopped("the call was cancelled; it may have had effects") if task.cancelled() else task.exception()
        if error is None:
            self.send(Response(number, task.result()))
        elif isinstance(error, QuorateError):
            self._fail(number, error)
        else:
            log.error("a call of %s failed", self._server._name, exc_info=error)
            self._fail(number, IndefiniteError(repr(error)))

    def _fail(self, number: int, error: QuorateError) -> None:
        self.send(Response(number, str(error).encode(errors="replace")[:_MESSAGE_BYTES_MAX], error.code))
