"""The methods of `Client` that offer services. A new one must be named in `client.py` too."""

import functools
import inspect
import ssl
from collections.abc import Callable
from typing import Any, Concatenate, ParamSpec, TypeVar, TypeVarTuple, overload

from quorate.client import Database, Key, Lock, SqlConnection, Transaction
from quorate.services.actors.caller import caller_of
from quorate.services.actors.host import host_actors
from quorate.services.actors.records import ActorBase
from quorate.services.barriers import Barrier
from quorate.services.cache import cached, invalidate
from quorate.services.cells import cells
from quorate.services.config import config
from quorate.services.flags import flags
from quorate.services.leadership import Leadership, leader_key
from quorate.services.objects.bucket import Bucket
from quorate.services.once import once, once_transaction
from quorate.services.queues.queue import Queue, queue_names
from quorate.services.queues.schedules import every, pause_schedule, resume_schedule, unschedule
from quorate.services.rates import ClusterRate
from quorate.services.read_write_locks import ReadLock, WriteLock
from quorate.services.registry.registration import expose, serve
from quorate.services.registry.release import Release
from quorate.services.registry.service import Service, service_of
from quorate.services.streams.stream import Stream
from quorate.services.values import Span
from quorate.services.wide_rows import WideRows
from quorate.services.workflows import AnyWorkflow, Startable, Step, Workflow, WorkflowWorker
from quorate.services.workflows.listing import workflow_counts, workflow_page, workflow_runs
from quorate.services.workflows.runs import Run, bound, signal_run, start_run
from quorate.services.workflows.versions import workflow_versions

P = ParamSpec("P")
T = TypeVar("T")
A = TypeVar("A", bound=ActorBase)
Args = TypeVarTuple("Args")


def factory(name: str, kind: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Return the method "Class.name" that creates a service, with the arguments and the documentation of its class."""

    @functools.wraps(kind, ("__doc__",), updated=())
    def create(self: Any, /, *args: P.args, **options: P.kwargs) -> T:
        return kind(self, *args, **options)

    first, *rest = inspect.signature(kind).parameters.values()
    signature = inspect.Signature([inspect.Parameter("self", first.kind), *rest], return_annotation=kind)
    vars(create).update(__signature__=signature)
    create.__qualname__, create.__name__ = name, name.rpartition(".")[2]
    return create


class ServiceMethods(Database):
    """`Client` takes these methods over, so they cannot use `super()`."""

    queue = factory("Client.queue", Queue)
    queue_names = queue_names
    every = every
    unschedule = unschedule
    pause_schedule = pause_schedule
    resume_schedule = resume_schedule
    once = once
    once_transaction = once_transaction
    cached = cached
    invalidate = invalidate
    config = config
    flags = flags
    cells = cells
    objects = factory("Client.objects", Bucket)
    wide_rows = factory("Client.wide_rows", WideRows)

    def rate_limit(
        self, name: str, count: int, *, per: Span = 1, burst: int | None = None, wait: Span = 0, fail_open: bool = False
    ) -> ClusterRate:
        """Return a limit of `count` calls in the span `per`, for all clients together; see `ClusterRate`."""
        return ClusterRate(self, name, count, per, burst, wait, fail_open=fail_open)

    @overload
    async def start(self, workflow: Workflow[T, P], /, *args: P.args, **kwargs: P.kwargs) -> Run[T]: ...
    @overload
    async def start(self, workflow: Startable[T, *Args], *args: *Args, id: str | None = None) -> Run[T]: ...
    async def start(self, workflow: Any, *args: Any, id: Any = None, **kwargs: Any) -> Run[Any]:  # type: ignore[misc]  # noqa: A002
        """Start a workflow. If it has a run with this id, return that run; raise KeyReused for other arguments."""
        return await start_run(self, bound(workflow, args, kwargs), id)

    async def start_in(
        self,
        tx: Transaction | SqlConnection,
        workflow: Startable[T, *Args],
        *args: *Args,
        id: str | None = None,  # noqa: A002
        **kwargs: object,
    ) -> Run[T]:
        """Like `start`, when a transaction is applied. The run does not exist before that."""
        return await start_run(self, bound(workflow, args, kwargs), id, tx)

    async def signal_with_start(
        self,
        workflow: Startable[T, *Args],
        *args: *Args,
        id: str,  # noqa: A002
        signal: str,
        value: object = True,
        key: str | None = None,
        **kwargs: object,
    ) -> Run[T]:
        """Send a signal, and in the same commit start the run unless it exists. Raise Refused if it has ended."""
        return await signal_run(self, bound(workflow, args, kwargs), id, (signal, value, key))

    @overload
    def workflow_run(self, workflow: Workflow[T, ...], run_id: str) -> Run[T]: ...
    @overload
    def workflow_run(self, workflow: str, run_id: str) -> Run[Any]: ...
    def workflow_run(self, workflow: Any, run_id: str) -> Run[Any]:
        """Return a run that was started earlier. The name of the workflow is enough."""
        return Run(self, workflow, run_id)

    workflow_runs = workflow_runs
    workflow_page = workflow_page
    workflow_counts = workflow_counts
    workflow_versions = workflow_versions

    def workflow_worker(
        self, *workflows: AnyWorkflow | Step[..., Any], concurrency: int = 100, lease: Span = 15
    ) -> WorkflowWorker:
        """Run these workflows in the background, up to `concurrency` runs of each. Runs that wait do not count."""
        return WorkflowWorker(self, workflows, concurrency, lease)

    def stream(self, name: str, *, keep: Span | None = "handled", partitions: int = 8, keep_ids: Span = "1h") -> Stream:
        """Return an event stream; see `Stream`."""
        return Stream(self, name, keep=keep, partitions=partitions, keep_ids=keep_ids)

    serve = serve
    expose = expose
    release = factory("Client.release", Release)

    def service(self, name: str, *, zone: str = "") -> Service:
        """Return a registered service, the same object every time. Calls prefer the instances in `zone`."""
        return service_of(self, name, zone)

    def read_lock(self, name: Key, *, lease: Span = 15.0, wait: bool = True, timeout: Span | None = None) -> Lock:
        """Return a lock that readers share. It waits for each `write_lock` that was asked for earlier; see `lock`."""
        return ReadLock(self, self._lock_name(name), lease, wait=wait, timeout=timeout)

    def write_lock(self, name: Key, *, lease: Span = 15.0, wait: bool = True, timeout: Span | None = None) -> Lock:
        """Return a lock that excludes every `read_lock` and every other `write_lock` of this name; see `lock`."""
        return WriteLock(self, self._lock_name(name), lease, wait=wait, timeout=timeout)

    def barrier(self, name: str, parties: int, *, lease: Span = 15.0, timeout: Span | None = None) -> Lock:
        """Enter the block when `parties` clients have arrived, and continue after it when all of them have left it.

        Args:
            name: The name of the barrier. Further clients form the next round.
            parties: The number of clients in a round; all must give the same number.
            lease: Time after which this client no longer counts if it is gone.
            timeout: Raise TimeoutError if the wait to enter takes longer.
        """
        return Barrier(self, name, parties, lease, timeout)

    def leadership(self, name: str, candidate: str, *, lease: Span = 15.0) -> Lock:
        """Wait to become the leader, and lead during the block. It is cancelled before another client can lead.

        Args:
            name: The name of the election.
            candidate: What `leader` returns while this client leads, such as its address.
            lease: Time after which the next candidate leads if this client is gone.
        """
        return Leadership(self, name, candidate, lease)

    async def leader(self, name: str) -> str | None:
        """Return the candidate that leads an election, or None."""
        candidate = await self.get(leader_key(self, name))
        return None if candidate is None else candidate.decode(errors="replace")

    host_actors = host_actors

    def actor(self, kind: type[A], actor_id: str, *, timeout: Span = 30, tls: ssl.SSLContext | None = None) -> A:
        """Return an object whose methods call an actor. `timeout` includes the wait for a host and all retries."""
        proxy: A = caller_of(self, kind, tls).proxy(actor_id, timeout)
        return proxy
