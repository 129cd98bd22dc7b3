"""The synchronous versions of registrations, services and their clients."""

import contextlib
import functools
import types
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, cast

from quorate.api.blocking.bridge import Loop, Twin, blocking, iterated, like
from quorate.client import abandon, fork_count
from quorate.kernel.errors import Unreachable
from quorate.services import Client, Instance, Registration, Release, Service

P = ParamSpec("P")
T = TypeVar("T")


def blocking_proxy(loop: Loop, proxy: T) -> T:
    """Return the synchronous version of an object whose methods are remote calls."""

    def call(method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        return loop.run(method(*args, **kwargs))

    methods = {name: functools.partial(call, method) for name, method in vars(proxy).items()}
    return cast("T", types.SimpleNamespace(**methods))


class SyncRegistration(Twin[Registration]):
    """See `Registration`."""

    def __init__(self, loop: Loop, context: AbstractAsyncContextManager[Registration]) -> None:
        self._loop, self._context = loop, context
        self._fork_count = fork_count()

    def drain(self) -> None:
        """Leave the registry, and wait until callers have noticed it. It does nothing in a child process."""
        if self._fork_count == fork_count():
            self._loop.run(self._inner.drain())

    @property
    def instance(self) -> Instance:
        """The record, with the result of the last checks."""
        return self._inner.instance

    @property
    def is_registered(self) -> bool:
        """Whether the last renewal succeeded."""
        return self._inner.is_registered

    def __enter__(self) -> Self:
        self._fork_count = fork_count()
        self._inner = self._loop.run(self._context.__aenter__())
        self._inner.delay_sigterm()  # the thread of the loop cannot do that
        return self

    def __exit__(self, *_error: object) -> None:
        try:
            if self._fork_count != fork_count():
                abandon(self._context)
            elif not self._loop.is_closed:
                self._loop.run(self._context.__aexit__(None, None, None))
        finally:
            self._inner.restore_sigterm()


def _proxied(method: Callable[Concatenate[Service, P], T]) -> Callable[Concatenate[Any, P], T]:
    @like(method)
    def make(self: Any, /, *args: P.args, **options: P.kwargs) -> T:
        return blocking_proxy(self._loop, method(self._inner, *args, **options))

    return make


class SyncService(Twin[Service]):
    """See `Service`. Creating it waits until the registry has been read, at most for 5 s."""

    def __init__(self, loop: Loop, db: Client, name: str, zone: str) -> None:
        async def find() -> Service:
            service = db.service(name, zone=zone)
            with contextlib.suppress(Unreachable):
                await service.load()
            return service

        super().__init__(loop, loop.run(find()))
        self.transport = self._inner.sync_transport
        self.record = self._inner.record

    load = blocking(Service.load)
    client = _proxied(Service.client)

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The instances that should get calls, as last seen."""
        return self._inner.instances


class SyncRelease(Twin[Release]):
    """See `Release`."""

    start = blocking(Release.start)
    run = blocking(Release.run)
    steps = iterated(Release.steps)
    state = blocking(Release.state)
    counts = blocking(Release.counts)
    rollback = blocking(Release.rollback)
    clear = blocking(Release.clear)
