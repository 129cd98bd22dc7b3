"""Synchronous idempotent and cached functions."""

import functools
import inspect
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Generic, Literal, ParamSpec, TypeVar

from quorate.api.blocking.bridge import Loop, Twin, blocking, wrapped
from quorate.api.blocking.store import SyncTransaction
from quorate.kernel.errors import UsageError
from quorate.services import Cached, Client, Span, run_function

P = ParamSpec("P")
R = TypeVar("R")


def in_own_thread(function: Callable[P, R]) -> Callable[P, Awaitable[R]]:
    """Return the async version of a plain function."""
    if inspect.iscoroutinefunction(function):
        raise UsageError(f"a database of quorate.sync needs a plain function, got the async {function!r}")

    @functools.wraps(function)
    async def call(*args: P.args, **kwargs: P.kwargs) -> R:
        result: R = await run_function(function, *args, **kwargs)
        return result

    return call


class SyncCached(Generic[P, R]):
    """See `Cached`."""

    def __init__(self, loop: Loop, inner: Cached[P, R]) -> None:
        self._loop, self._inner, self.counts = loop, inner, inner.counts

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Return the result from this process, from the cluster, or from the function."""
        return self._loop.run(self._inner(*args, **kwargs))

    def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Discard the result for these arguments."""
        self._loop.run(self._inner.invalidate(*args, **kwargs))

    def warm(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Load the result for these arguments now."""
        self._loop.run(self._inner.warm(*args, **kwargs))


class SyncDecorators(Twin[Client]):
    """The part of `SyncDatabase` that decorates functions."""

    once_transaction = wrapped(Client.once_transaction, SyncTransaction)
    invalidate = blocking(Client.invalidate)

    def once(
        self,
        key: str,
        *,
        keep: Span = "24h",
        resolve: Callable[..., Any] | Literal["repeat"] | None = None,
        no_effect: type[Exception] | tuple[type[Exception], ...] = (),
        lease: Span = 15,
    ) -> Callable[[Callable[P, R]], Callable[P, R]]:
        """Decorate a function so that it runs once per key in the cluster; see `Client.once`."""
        resolve = in_own_thread(resolve) if callable(resolve) else resolve
        once = self._inner.once(key, keep=keep, resolve=resolve, no_effect=no_effect, lease=lease)

        def decorate(function: Callable[P, R]) -> Callable[P, R]:
            inner = once(in_own_thread(function))
            return functools.wraps(function)(lambda *args, **kwargs: self._loop.run(inner(*args, **kwargs)))

        return decorate

    def cached(
        self, key: str, *, ttl: Span = 60, staleness: Span = 1, tags: Sequence[str] = ()
    ) -> Callable[[Callable[P, R]], SyncCached[P, R]]:
        """Decorate a function so that its results are cached; see `Client.cached`."""
        cached = self._inner.cached(key, ttl=ttl, staleness=staleness, tags=tags)
        return lambda function: SyncCached(self._loop, cached(in_own_thread(function)))
