"""Queues and streams of an application. They find its connection at each call, and only declare their workers."""

import asyncio
import functools
import inspect
from collections.abc import Callable
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, cast

from quorate.api import SyncDatabase
from quorate.api.blocking.bridge import BorrowedLoop, Loop
from quorate.api.blocking.queues import SyncJob, SyncQueue, in_thread
from quorate.api.blocking.streams import SyncEvent, SyncStream
from quorate.client import Database
from quorate.kernel.errors import UsageError
from quorate.services import (
    Client,
    Queue,
    Span,
    Stream,
    check_handler,
    handler_calls,
    objects,
    payload_type,
    result_type,
    scopes,
)
from quorate.workers.connection import Connection

P = ParamSpec("P")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., object])


def asynchronous(handler: Callable[..., object], twin: Callable[[Loop, Any], object]) -> Any:
    """Return an `async def` handler as it is, and for a plain one a handler that runs it in a thread."""
    if not callable(handler):
        raise UsageError(f"a handler must be a function, got {handler!r}")
    if inspect.isfunction(handler):
        handler_calls.registered.add(handler)
    if inspect.iscoroutinefunction(handler):
        return handler
    return in_thread(handler, lambda job: twin(BorrowedLoop(asyncio.get_running_loop()), job))


def _awaited(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Refuse a call from a plain function, which would silently do nothing."""

    @functools.wraps(method)
    def call(self: Any, /, *args: P.args, **options: P.kwargs) -> T:
        if asyncio._get_running_loop() is None:
            raise UsageError(f"{method.__name__}() must be awaited; in a plain `def`, use .sync.{method.__name__}()")
        return method(self, *args, **options)

    return call


def _any_transaction(method: F) -> F:
    """Accept the transaction of a plain function too, as the methods of `.sync` do."""

    @functools.wraps(method)
    def add(self: Any, tx: Any, *args: Any, **options: Any) -> object:
        return method(self, getattr(tx, "_inner", tx), *args, **options)

    return cast("F", add)


class _App(Protocol):
    _connection: Connection

    @property
    def db(self) -> Client: ...
    @property
    def sync(self) -> SyncDatabase: ...
    def _declare(self, kind: str, name: str, start: Callable[[Client], Any]) -> None: ...


class AppQueue(Queue):
    """A queue of an `App`."""

    app: _App

    @property
    def db(self) -> Database:
        """The connection of the app."""
        return self.app.db

    @db.setter
    def db(self, app: Any) -> None:
        self.app = app

    @property
    def _project(self) -> scopes.Project:
        return self.app._connection.project

    @property
    def payloads(self) -> objects.Payloads:
        """The large payloads, in the current store of the app. `put_in` needs them also without an event loop."""
        return objects.Payloads(self.db if asyncio._get_running_loop() else self.app.sync._inner, self.key)

    @property
    def sync(self) -> SyncQueue:
        """The same queue for plain functions."""
        return SyncQueue(self.app.sync._loop, self)

    put = _awaited(Queue.put)
    put_many = _awaited(Queue.put_many)
    put_in = _any_transaction(Queue.put_in)
    cancel = _awaited(Queue.cancel)
    pause = _awaited(Queue.pause)
    resume = _awaited(Queue.resume)
    retry = _awaited(Queue.retry)
    run_now = _awaited(Queue.run_now)
    discard = _awaited(Queue.discard)
    delete = _awaited(Queue.delete)

    def worker(  # type: ignore[override]  # it declares a worker, and does not start one
        self, *, concurrency: int = 20, lease: Span = 15, timeout: Span | None = None
    ) -> Callable[[F], F]:
        """Return a decorator that declares the handler, which may be a plain function. See `Queue.worker`."""
        start = super().worker(concurrency=concurrency, lease=lease, timeout=timeout)

        def declare(function: F) -> F:
            check_handler(handler := asynchronous(function, SyncJob), 1)
            payload_type(handler)
            if self.keep_results_ms:
                result_type(handler)
            self.app._declare("queue", self.name, lambda _db: start(handler))
            return function

        return declare


class AppStream(Stream):
    """A stream of an `App`."""

    app: _App
    _declared_in: Database | None = None

    @property
    def db(self) -> Database:
        """The connection of the app."""
        return self.app.db

    @db.setter
    def db(self, app: Any) -> None:
        self.app = app

    @property
    def _project(self) -> scopes.Project:
        return self.app._connection.project

    @property
    def sync(self) -> SyncStream:
        """The same stream for plain functions."""
        return SyncStream(self.app.sync._loop, self)

    append = _awaited(Stream.append)
    append_many = _awaited(Stream.append_many)

    async def declare(self) -> None:
        """Create the stream, as its first use does. Each test has another store."""
        if self._declared_in is not (home := self.app.sync._inner):
            self._declared_in, self._is_declared = home, False
        await super().declare()

    def consumer(self, group: str, *, lease: Span = 15) -> Callable[[F], F]:  # type: ignore[override]  # as above
        """Return a decorator that declares the handler, which may be a plain function. See `Stream.consumer`."""
        start = super().consumer(group, lease=lease)

        def declare(function: F) -> F:
            check_handler(handler := asynchronous(function, SyncEvent), 1)
            payload_type(handler)
            self.app._declare(f"group of the stream {self.name!r}", group, lambda _db: start(handler))
            return function

        return declare
