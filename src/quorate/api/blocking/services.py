"""The methods of `SyncDatabase` that offer services. A new one must be named in `database.py` too."""

import ssl
from types import SimpleNamespace, TracebackType
from typing import Any, ParamSpec, TypeVar, TypeVarTuple, cast, overload

from quorate.api.blocking.audit import SyncAuditLog
from quorate.api.blocking.bridge import blocking, iterated, wrapped
from quorate.api.blocking.objects import SyncBucket, SyncWideRows
from quorate.api.blocking.queues import SyncQueue, threaded
from quorate.api.blocking.registry import SyncRegistration, SyncRelease, SyncService, blocking_proxy
from quorate.api.blocking.state import SyncStateServices
from quorate.api.blocking.store import DjangoConnection, SyncLeadership, SyncLock, SyncTransaction
from quorate.api.blocking.streams import SyncStream
from quorate.api.blocking.workflows import SyncRun, SyncWorkflowWorker
from quorate.client import SqlConnection
from quorate.services import (
    Actor,
    AnyWorkflow,
    Barrier,
    Span,
    Startable,
    Workflow,
    WorkflowWorker,
    stop_on_sigterm,
    tickets,
)
from quorate.services import (
    workflows as _workflows,
)
from quorate.services.methods import ServiceMethods

P = ParamSpec("P")
T = TypeVar("T")
A = TypeVar("A", bound=Actor)
Args = TypeVarTuple("Args")


class SyncBarrier(SyncLock):
    """See `Client.barrier`."""

    _inner: Barrier

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        super().__exit__(kind, error, trace)
        if error is None and not self._inner.is_inherited:
            self._loop.run(self._inner.wait_for_others())


class SyncServices(SyncStateServices):
    """`SyncDatabase` takes these methods over, so they cannot use `super()`."""

    audit = wrapped(ServiceMethods.audit, SyncAuditLog)
    read_lock = wrapped(ServiceMethods.read_lock, SyncLock)
    write_lock = wrapped(ServiceMethods.write_lock, SyncLock)
    barrier = wrapped(ServiceMethods.barrier, SyncBarrier)
    leadership = wrapped(ServiceMethods.leadership, SyncLeadership)
    leader = blocking(ServiceMethods.leader)
    queue = wrapped(ServiceMethods.queue, SyncQueue)
    queue_names = blocking(ServiceMethods.queue_names)
    stream = wrapped(ServiceMethods.stream, SyncStream)
    objects = wrapped(ServiceMethods.objects, SyncBucket)
    wide_rows = wrapped(ServiceMethods.wide_rows, SyncWideRows)
    every = threaded(ServiceMethods.every)
    unschedule = blocking(ServiceMethods.unschedule)
    pause_schedule = blocking(ServiceMethods.pause_schedule)
    resume_schedule = blocking(ServiceMethods.resume_schedule)
    serve = wrapped(ServiceMethods.serve, SyncRegistration)
    expose = wrapped(ServiceMethods.expose, SyncRegistration)
    release = wrapped(ServiceMethods.release, SyncRelease)
    host_actors = wrapped(ServiceMethods.host_actors, SyncRegistration)
    workflow_runs = iterated(ServiceMethods.workflow_runs)
    workflow_page = blocking(ServiceMethods.workflow_page)
    workflow_counts = blocking(ServiceMethods.workflow_counts)
    workflow_versions = blocking(ServiceMethods.workflow_versions)

    @overload
    def start(self, workflow: Workflow[T, P], /, *args: P.args, **kwargs: P.kwargs) -> SyncRun[T]: ...
    @overload
    def start(self, workflow: Startable[T, *Args], *args: *Args, id: str | None = None) -> SyncRun[T]: ...
    def start(self, workflow: Any, *args: Any, id: Any = None, **kwargs: Any) -> SyncRun[Any]:  # type: ignore[misc]  # noqa: A002
        """Start a workflow. If it has a run with this id, return that run; raise KeyReused for other arguments."""
        return SyncRun(self._loop, self._loop.run(self._inner.start(workflow, *args, id=id, **kwargs)))

    def start_in(
        self,
        tx: SyncTransaction | SqlConnection | DjangoConnection,
        workflow: Startable[T, *Args],
        *args: *Args,
        id: str | None = None,  # noqa: A002
        **kwargs: object,
    ) -> SyncRun[T]:
        """Like `start`, when a transaction is applied. The run does not exist before that."""
        if outbox := tickets.outbox_of(tx):
            draft: Any = tickets.Outbox(outbox.source)  # only this thread may use the connection
            draft.waiting = outbox.waiting[:]  # it compares the start with these
            run = self._loop.run(self._inner.start_in(draft, workflow, *args, id=id, **kwargs))
            outbox.add(draft.waiting[-1])
            return SyncRun(self._loop, run)
        if hasattr(tx, "_join"):  # its connection cannot be used from the event loop
            steps: list[Any] = []
            later: Any = SimpleNamespace(_join=steps.append)
            run = self._loop.run(self._inner.start_in(later, workflow, *args, id=id, **kwargs))
            tx._join(*steps)
            return SyncRun(self._loop, run)
        tx = cast("SyncTransaction", tx)  # `outbox_of` has refused any other connection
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

    def actor(self, kind: type[A], actor_id: str, *, timeout: Span = 30, tls: ssl.SSLContext | None = None) -> A:
        """Return an object whose methods call an actor, and block."""

        async def find() -> A:
            return self._inner.actor(kind, actor_id, timeout=timeout, tls=tls)

        return blocking_proxy(self._loop, self._loop.run(find()))

    def service(self, name: str, *, zone: str = "") -> SyncService:
        """Return a registered service. Calls prefer the instances in `zone`."""
        return SyncService(self._loop, self._inner, name, zone)
