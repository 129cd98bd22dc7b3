"""The synchronous version of `Client`, and the functions that open it."""

import asyncio
import functools
import inspect
import ssl
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from types import SimpleNamespace, TracebackType
from typing import Any, ParamSpec, Self, TypeVar, TypeVarTuple, overload

from quorate.api.asynchronous import connect, join, open_
from quorate.api.blocking import signatures
from quorate.api.blocking.audit import SyncAuditLog
from quorate.api.blocking.bridge import BorrowedLoop, Loop, blocking, direct, finished, iterated, wrapped
from quorate.api.blocking.objects import SyncBucket, SyncWideRows
from quorate.api.blocking.queues import SyncQueue, threaded
from quorate.api.blocking.ranges import SyncRangeKeyspace
from quorate.api.blocking.registry import SyncRegistration, SyncRelease, SyncService, blocking_proxy
from quorate.api.blocking.sockets import SocketPool
from quorate.api.blocking.state import SyncStateServices
from quorate.api.blocking.store import SyncKeyspace, SyncLeadership, SyncLock, SyncTransaction, SyncWatch
from quorate.api.blocking.streams import SyncStream
from quorate.api.blocking.workflows import SyncRun, SyncWorkflowWorker
from quorate.api.process_client import ProcessClient
from quorate.client import CLOSE_GRACE_S, CONFLICT_COUNT_MAX, Held, RemoteExecutor, SqlConnection
from quorate.kernel.errors import Conflict, UsageError
from quorate.services import (
    Actor,
    AnyWorkflow,
    Client,
    Span,
    Startable,
    Workflow,
    WorkflowWorker,
    stop_on_sigterm,
)
from quorate.services import (
    workflows as _workflows,
)

P = ParamSpec("P")
T = TypeVar("T")
A = TypeVar("A", bound=Actor)
Args = TypeVarTuple("Args")

# Time for workers without threads to leave after the grace time.
_LEAVE_S = 3.0


class SyncDatabase(SyncStateServices):
    """See `Client`."""

    def __init__(self, context: AbstractAsyncContextManager[Client]) -> None:
        self._loop = Loop()
        self._context = context
        try:
            self._inner = self._loop.run(self._enter())
        except BaseException:
            self._loop.close()
            raise
        self._loop.after_fork = self._resume
        if isinstance(self._inner.executor, RemoteExecutor):
            self._loop.sockets = SocketPool(self._inner.executor)

    def _resume(self) -> None:
        """Keep settings, flags and services current in a child process, because reading them makes no request."""
        if isinstance(self._inner, ProcessClient) and self._inner.after_fork:
            self._loop.call_soon(self._inner.resume)

    async def _enter(self) -> Client:
        return await self._context.__aenter__()

    get = signatures.get(Client.get, direct)
    get_versioned = signatures.get_versioned(Client.get_versioned, direct)
    get_many = signatures.get_many(Client.get_many, direct)
    put = direct(Client.put)
    delete = direct(Client.delete)
    increment = direct(Client.increment)
    execute = direct(Client.execute)
    watch = wrapped(Client.watch, SyncWatch)
    keyspace = wrapped(Client.keyspace, SyncKeyspace)
    ranges = wrapped(Client.ranges, SyncRangeKeyspace)
    audit = wrapped(Client.audit, SyncAuditLog)
    lock = wrapped(Client.lock, SyncLock)
    leadership = wrapped(Client.leadership, SyncLeadership)
    leader = blocking(Client.leader)
    queue = wrapped(Client.queue, SyncQueue)
    queue_names = blocking(Client.queue_names)
    stream = wrapped(Client.stream, SyncStream)
    objects = wrapped(Client.objects, SyncBucket)
    wide_rows = wrapped(Client.wide_rows, SyncWideRows)
    every = threaded(Client.every)
    unschedule = blocking(Client.unschedule)
    serve = wrapped(Client.serve, SyncRegistration)
    expose = wrapped(Client.expose, SyncRegistration)
    release = wrapped(Client.release, SyncRelease)
    host_actors = wrapped(Client.host_actors, SyncRegistration)
    semaphore = wrapped(Client.semaphore, SyncLock)
    transaction = wrapped(Client.transaction, SyncTransaction)

    scan = signatures.scan_items(Client.scan)
    follow = signatures.scan_items(Client.follow)
    workflow_runs = iterated(Client.workflow_runs)
    workflow_page = blocking(Client.workflow_page)
    workflow_counts = blocking(Client.workflow_counts)

    @overload
    def start(self, workflow: Workflow[T, P], /, *args: P.args, **kwargs: P.kwargs) -> SyncRun[T]: ...
    @overload
    def start(self, workflow: Startable[T, *Args], *args: *Args, id: str | None = None) -> SyncRun[T]: ...
    def start(self, workflow: Any, *args: Any, id: Any = None, **kwargs: Any) -> SyncRun[Any]:  # type: ignore[misc]  # noqa: A002
        """Start a workflow. If it already has a run with this id, return that run and ignore the arguments."""
        return SyncRun(self._loop, self._loop.run(self._inner.start(workflow, *args, id=id, **kwargs)))

    def start_in(
        self,
        tx: SyncTransaction | SqlConnection,
        workflow: Startable[T, *Args],
        *args: *Args,
        id: str | None = None,  # noqa: A002
        **kwargs: object,
    ) -> SyncRun[T]:
        """Like `start`, when a transaction is applied. The run does not exist before that."""
        if hasattr(tx, "_join"):  # its connection cannot be used from the event loop
            steps: list[Any] = []
            later: Any = SimpleNamespace(_join=steps.append)
            run = self._loop.run(self._inner.start_in(later, workflow, *args, id=id, **kwargs))
            tx._join(*steps)
            return SyncRun(self._loop, run)
        return SyncRun(self._loop, tx._loop.run(self._inner.start_in(tx._inner, workflow, *args, id=id, **kwargs)))

    def signal_with_start(
        self,
        workflow: Startable[T, *Args],
        *args: *Args,
        id: str,  # noqa: A002
        signal: str,
        value: object = True,
        key: str | None = None,
        **kwargs: object,
    ) -> SyncRun[T]:
        """Send a signal, and in the same commit start the run unless it exists. Raise Refused if it has ended."""
        started = self._inner.signal_with_start(workflow, *args, id=id, signal=signal, value=value, key=key, **kwargs)
        return SyncRun(self._loop, self._loop.run(started))

    @overload
    def workflow_run(self, workflow: Workflow[T, ...], run_id: str) -> SyncRun[T]: ...
    @overload
    def workflow_run(self, workflow: str, run_id: str) -> SyncRun[Any]: ...
    def workflow_run(self, workflow: Any, run_id: str) -> SyncRun[Any]:
        """Return a run that was started earlier. The name of the workflow is enough."""
        return SyncRun(self._loop, self._inner.workflow_run(workflow, run_id))

    def workflow_worker(
        self, *workflows: AnyWorkflow | _workflows.Step[..., Any], concurrency: int = 100, lease: Span = 15
    ) -> SyncWorkflowWorker:
        """Run these workflows in the background, up to `concurrency` runs of each. Runs that wait do not count."""

        async def start() -> WorkflowWorker:
            return self._inner.workflow_worker(*workflows, concurrency=concurrency, lease=lease)

        worker = self._loop.run(start())
        stop_on_sigterm(self._inner, self._loop.event_loop)
        return SyncWorkflowWorker(self._loop, worker)

    stop_workers = blocking(Client.stop_workers)

    def actor(self, kind: type[A], actor_id: str, *, timeout: Span = 30, tls: ssl.SSLContext | None = None) -> A:
        """Return an object whose methods call an actor, and block."""

        async def find() -> A:
            return self._inner.actor(kind, actor_id, timeout=timeout, tls=tls)

        return blocking_proxy(self._loop, self._loop.run(find()))

    def run(
        self,
        body: Callable[[SyncTransaction], T],
        *,
        attempt_count_max: int = CONFLICT_COUNT_MAX,
        while_held: Held | None = None,
    ) -> T:
        """Run a transaction body until it commits without a conflict."""
        contender = self._inner._contender()
        try:
            while True:
                attempt = None
                try:
                    with self.transaction(while_held=while_held) as attempt:
                        return finished(body(attempt))
                except Exception as error:
                    if attempt is None or not (
                        isinstance(error, Conflict) or attempt._inner._maybe_note_conflict(error)
                    ):
                        raise
                    if not contender.may_repeat(attempt._inner, attempt_count_max):
                        raise
                self._loop.run(contender.wait(attempt._inner))
        finally:
            if contender.has_waited:
                self._loop.call_soon(contender.leave)

    def service(self, name: str, *, zone: str = "") -> SyncService:
        """Return a registered service. Calls prefer the instances in `zone`."""
        return SyncService(self._loop, self._inner, name, zone)

    def close(self) -> None:
        """Stop the workers. Close all connections, and the node if it is in this process. A second call does nothing.

        If a handler's thread outlasts the grace time, its calls fail, and the rest is done when it has ended.
        """
        if not self._loop.is_closed:
            self._loop.close_after(self._leave(), lambda: bool(self._inner.workers), CLOSE_GRACE_S + _LEAVE_S)

    async def _leave(self) -> None:
        await self._context.__aexit__(None, None, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class BorrowedDatabase(SyncDatabase):
    """The synchronous version of a client that is already open."""

    def __init__(self, client: Client, loop: asyncio.AbstractEventLoop) -> None:
        self._loop, self._inner = BorrowedLoop(loop), client

    def __getattr__(self, name: str) -> Any:
        return getattr(Client._blocking_view(self._inner, self._loop.event_loop), name)

    def close(self) -> None:
        """Raise UsageError."""
        raise UsageError("this database belongs to the host of the actor, which closes it")


def _open(context: Callable[P, AbstractAsyncContextManager[Client]]) -> Callable[P, SyncDatabase]:
    """Return the synchronous version of a function that opens a database, with the same arguments."""

    @functools.wraps(context)
    def enter(*args: P.args, **options: P.kwargs) -> SyncDatabase:
        return SyncDatabase(context(*args, **options))

    enter.__signature__ = inspect.signature(context).replace(return_annotation=SyncDatabase)  # type: ignore[attr-defined]
    return enter


open_sync = _open(open_)
connect_sync = _open(connect)
connect_sync.__module__ = "quorate.sync"  # pickle finds it there, for the workers of `map_reduce`
join_sync = _open(join)
