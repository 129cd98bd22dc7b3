"""Synchronous queues and schedules. Their handlers are plain functions, which run in threads."""

import functools
import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, overload

from quorate.api.blocking.bridge import Loop, Twin, blocking, immediate, iterated, like, reading_first
from quorate.api.blocking.ranges import SyncRangeKeyspace, SyncRangeTransaction
from quorate.api.blocking.store import DjangoConnection, SyncTransaction
from quorate.client import SqlConnection
from quorate.kernel.errors import UsageError
from quorate.services import (
    Consumer,
    Job,
    Queue,
    Span,
    Worker,
    batches,
    handler_calls,
    run_function,
    stop_on_sigterm,
)

P = ParamSpec("P")
T = TypeVar("T")


class SyncJob(Twin[Job[T]], Generic[T]):
    """See `Job`. A thread cannot be cancelled, so it should read `remaining`, `held.remaining` and `is_cancelled`."""

    def __init__(self, loop: Loop, inner: Job[T]) -> None:
        super().__init__(loop, inner)
        self.id = inner.id
        self.payload = inner.payload
        self.attempt = inner.attempt
        self.held = inner.held
        self.taken_at = inner.taken_at

    rollback = immediate(Job.rollback)

    @property
    def remaining(self) -> float:
        """Seconds until the `timeout` of the worker ends this attempt; infinite without one."""
        return self._inner.remaining

    @property
    def is_cancelled(self) -> bool:
        """Whether the job was cancelled, so that the handler should end."""
        return self._inner.is_cancelled

    @property
    def tx(self) -> SyncTransaction:
        """A transaction that is applied together with the acknowledgement, after the handler has returned."""
        return SyncTransaction(self._loop, self._inner.tx)

    def tx_in(self, keyspace: SyncRangeKeyspace | str) -> SyncRangeTransaction:
        """Return the part of `tx` in a keyspace in ranges."""
        return self.tx.tx_in(keyspace)


class SyncWorker(Twin[Worker | Consumer]):
    """See `Worker` and `Consumer`."""

    def stop(self, grace: Span = 30) -> None:
        """Take no more work, and wait for the running handlers for at most `grace`."""
        self._loop.run(self._inner.stop(grace))


async def _start(
    loop: Loop,
    decorate: Callable[[Any], Worker | Consumer],
    handler: Callable[..., object],
    twin: Callable[[Loop, Any], object],
) -> Worker | Consumer:
    if inspect.iscoroutinefunction(handler):
        raise UsageError(f"a handler of quorate.sync must be a plain function, got the `async def` {handler!r}")
    return decorate(in_thread(handler, functools.partial(twin, loop)))


def in_thread(handler: Callable[..., object], twin: Callable[[Any], object]) -> Callable[..., Awaitable[object]]:
    """Return an asynchronous handler that runs a plain one in a thread, with the `twin` of its job or event."""
    function = handler_calls.with_atomic_rows(handler)

    @functools.wraps(handler)
    async def handle(*jobs: object) -> object:
        return await run_function(function, *map(twin, jobs))

    return handle


def threaded(
    method: Callable[Concatenate[Any, P], Callable[[Any], Worker | Consumer]],
    twin: Callable[[Loop, Any], object] = SyncJob,
) -> Callable[Concatenate[Any, P], Callable[[Callable[..., object]], SyncWorker]]:
    """Return the synchronous version of a method whose decorator starts a worker. Handlers get a `twin`."""

    @like(method, returns=Callable[[Callable[..., object]], SyncWorker])
    def decorator(self: Any, /, *args: P.args, **options: P.kwargs) -> Callable[[Callable[..., object]], SyncWorker]:
        decorate = method(self._inner, *args, **options)

        def start(handler: Callable[..., object]) -> SyncWorker:
            worker = self._loop.run(_start(self._loop, decorate, handler, twin))
            stop_on_sigterm(worker.db, self._loop.event_loop)  # the thread of the loop cannot do that
            return SyncWorker(self._loop, worker)

        return start

    return decorator


def in_transaction(
    method: Callable[Concatenate[Any, Any, P], None],
) -> Callable[Concatenate[Any, SyncTransaction | SyncRangeTransaction | SqlConnection | DjangoConnection, P], None]:
    """Return the synchronous version of a method that adds commands to a transaction."""

    @like(method, tx=SyncTransaction | SyncRangeTransaction | SqlConnection | DjangoConnection)
    def add(
        self: Any,
        /,
        tx: SyncTransaction | SyncRangeTransaction | SqlConnection | DjangoConnection,
        *args: P.args,
        **options: P.kwargs,
    ) -> None:
        method(self._inner, getattr(tx, "_inner", tx), *args, **options)

    return add  # type: ignore[return-value]  # `Concatenate` cannot say that `tx` may be a keyword


class SyncQueue(Twin[Queue]):
    """See `Queue`."""

    put = blocking(Queue.put)
    put_many = reading_first(blocking(Queue.put_many), "payloads", batches.PayloadBatch.of)
    put_in = in_transaction(Queue.put_in)
    cancel = blocking(Queue.cancel)
    cancel_in = in_transaction(Queue.cancel_in)
    pause = blocking(Queue.pause)
    resume = blocking(Queue.resume)
    is_paused = blocking(Queue.is_paused)
    counts = blocking(Queue.counts)
    failed = iterated(Queue.failed)
    retry = blocking(Queue.retry)
    discard = blocking(Queue.discard)
    delete = blocking(Queue.delete)
    job = blocking(Queue.job)
    id_of = blocking(Queue.id_of)
    jobs = blocking(Queue.jobs)
    run_now = blocking(Queue.run_now)
    worker = threaded(Queue.worker)

    @overload
    def result(self, job_id: int, kind: type[T], *, timeout: Span | None = None) -> T: ...
    @overload
    def result(self, job_id: int, kind: Any = Any, *, timeout: Span | None = None) -> Any: ...
    def result(self, job_id: int, kind: Any = Any, *, timeout: Span | None = None) -> Any:
        """Wait until a job has ended, and return its result as a `kind`. See `Queue.result`."""
        return self._loop.run(Queue.result(self._inner, job_id, kind, timeout=timeout))
