"""Synchronous idempotency keys, caches, rate limits, configuration, flags and cells."""

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any, Generic, Literal, ParamSpec, TypeVar

from quorate.api.blocking import signatures
from quorate.api.blocking.bridge import Loop, Twin, blocking, immediate, iterated, wrapped
from quorate.api.blocking.store import SyncTransaction
from quorate.kernel.errors import OperationError, UsageError
from quorate.placement import Placement
from quorate.services import Cached, Cells, Client, ClusterRate, Config, CustomerTransaction, Flags, Span, run_function
from quorate.services.methods import ServiceMethods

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


class SyncClusterRate(Twin[ClusterRate]):
    """See `ClusterRate`."""

    acquire = blocking(ClusterRate.acquire)
    take = blocking(ClusterRate.take)


class SyncConfig(Twin[Config[R]]):
    """See `Config`."""

    change = blocking(Config.change)
    close = blocking(Config.close)

    @property
    def now(self) -> R:
        """The last valid settings."""
        return self._inner.now

    @property
    def version(self) -> int:
        """Their version. For `if_version`, read it before `now`."""
        return self._inner.version

    @property
    def error(self) -> OperationError | None:
        """Why they may be out of date."""
        return self._inner.error

    def __iter__(self) -> Iterator[R]:
        return iterated(type(self._inner).__aiter__)(self)


class SyncFlags(Twin[Flags]):
    """See `Flags`."""

    set = blocking(Flags.set)
    delete = blocking(Flags.delete)
    get = immediate(Flags.get)
    evaluate = immediate(Flags.evaluate)

    def __init__(self, loop: Loop, inner: Flags) -> None:
        super().__init__(loop, inner)
        self.config = inner.config


class SyncCustomerTransaction(Twin[CustomerTransaction]):
    """See `CustomerTransaction`."""

    get = signatures.get(CustomerTransaction.get)
    put = immediate(CustomerTransaction.put)
    delete = immediate(CustomerTransaction.delete)


class SyncCells(Twin[Cells]):
    """See `Cells`."""

    locate = blocking(Cells.locate)
    move = blocking(Cells.move)

    def run(self, customer: str, body: Callable[[SyncCustomerTransaction], R]) -> R:
        """Run a transaction in the cell of a customer."""
        call = in_own_thread(body)
        return self._loop.run(self._inner.run(customer, lambda tx: call(SyncCustomerTransaction(self._loop, tx))))


class SyncStateServices(Twin[Client]):
    """The part of `SyncDatabase` that offers these services."""

    once_transaction = wrapped(ServiceMethods.once_transaction, SyncTransaction)
    invalidate = blocking(ServiceMethods.invalidate)
    rate_limit = wrapped(ServiceMethods.rate_limit, SyncClusterRate)

    def cells(
        self, cells: Mapping[str, AbstractAsyncContextManager[Client]], *, placement: Placement | None = None
    ) -> SyncCells:
        """See `Client.cells`. Give each cell as `quorate.connect(…)`; it is closed with this database."""

        async def hold(clients: AsyncExitStack) -> None:
            async with clients:
                await asyncio.Event().wait()

        async def start() -> Cells:
            async with AsyncExitStack() as clients:
                opened = {name: await clients.enter_async_context(cell) for name, cell in cells.items()}
                router = self._inner.cells(opened, placement=placement)
                self._inner.spawn(hold(clients.pop_all()), "close the clients of cells")
                return router

        return SyncCells(self._loop, self._loop.run(start()))

    def config(self, name: str, kind: type[R]) -> SyncConfig[R]:
        """Return watched settings; see `Client.config`."""
        return SyncConfig(self._loop, self._loop.run(self._inner.config(name, kind)))

    def flags(self, name: str = "default") -> SyncFlags:
        """Return the watched feature flags of an application."""
        return SyncFlags(self._loop, self._loop.run(self._inner.flags(name)))

    def once(
        self,
        key: str,
        *,
        keep: Span = "24h",
        resolve: Callable[..., Any] | Literal["repeat"] | None = None,
        no_effect: type[Exception] | tuple[type[Exception], ...] = (),
        lease: Span = 15,
        ignore: Sequence[str] = (),
    ) -> Callable[[Callable[P, R]], Callable[P, R]]:
        """Decorate a function so that it runs once per key in the cluster; see `Client.once`."""
        resolve = in_own_thread(resolve) if callable(resolve) else resolve
        once = self._inner.once(key, keep=keep, resolve=resolve, no_effect=no_effect, lease=lease, ignore=ignore)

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
