"""The object that `quorate.open`, `join` and `connect` return."""

import functools
from collections.abc import AsyncIterator, Callable
from typing import Any, TypeVar, TypeVarTuple, overload

from quorate.client import Database, Lock
from quorate.services.cache import cached, invalidate
from quorate.services.cells import cells
from quorate.services.config import config
from quorate.services.flags import flags
from quorate.services.leadership import Leadership, leader_key
from quorate.services.once import once, once_transaction
from quorate.services.queues.queue import Queue
from quorate.services.queues.schedules import Plan, Schedule, TickHandler, remove_schedule
from quorate.services.queues.worker import Worker
from quorate.services.rates import ClusterRate
from quorate.services.registry.registration import expose, serve
from quorate.services.registry.service import Service
from quorate.services.streams.stream import Stream
from quorate.services.values import Span
from quorate.services.workflows import AnyWorkflow, RunInfo, Status, Workflow, WorkflowWorker
from quorate.services.workflows.runs import Run, list_runs, start_run
from quorate.store import queue_messages

T = TypeVar("T")
Args = TypeVarTuple("Args")


class Client(Database):
    """The keys and values of a cluster, and the services that are built on them."""

    once = once
    once_transaction = once_transaction
    cached = cached
    invalidate = invalidate
    config = config
    flags = flags
    cells = cells

    def rate_limit(
        self, name: str, count: int, *, per: Span = 1, burst: int | None = None, wait: Span = 0, fail_open: bool = False
    ) -> ClusterRate:
        """Return a limit of `count` calls in the span `per`, for all clients together; see `ClusterRate`."""
        return ClusterRate(self, name, count, per, burst, wait, fail_open=fail_open)

    def queue(
        self,
        name: str,
        *,
        attempts: int | None = 5,
        backoff: tuple[Span, Span] = (1, 600),
        keep_failed: Span = "7d",
        keep_keys: Span = "1h",
        capacity: int = queue_messages.CAPACITY_MAX,
    ) -> Queue:
        """Return a durable job queue; see `Queue`."""
        return Queue(
            self,
            name,
            attempts=attempts,
            backoff=backoff,
            keep_failed=keep_failed,
            keep_keys=keep_keys,
            capacity=capacity,
        )

    async def start(self, workflow: Workflow[T, *Args], *args: *Args, id: str | None = None) -> Run[T]:  # noqa: A002
        """Start a workflow. If it already has a run with this id, return that run and ignore the arguments."""
        return await start_run(self, workflow, args, id)

    @overload
    def workflow_run(self, workflow: Workflow[T, *Args], run_id: str) -> Run[T]: ...
    @overload
    def workflow_run(self, workflow: str, run_id: str) -> Run[Any]: ...
    def workflow_run(self, workflow: Any, run_id: str) -> Run[Any]:
        """Return a run that was started earlier. The name of the workflow is enough."""
        return Run(self, workflow, run_id)

    def workflow_runs(
        self, workflow: AnyWorkflow | str | None = None, *, status: Status | None = None
    ) -> AsyncIterator[RunInfo]:
        """Yield the runs of one workflow or of all. With a `status` it still reads all of them."""
        return list_runs(self, workflow, status)

    def workflow_worker(self, *workflows: AnyWorkflow, concurrency: int = 100, lease: Span = 15) -> WorkflowWorker:
        """Run these workflows in the background, up to `concurrency` runs of each. Runs that wait do not count."""
        return WorkflowWorker(self, workflows, concurrency, lease)

    async def queue_names(self) -> list[str]:
        """Return the names of all queues that have been used."""
        return [queue_messages.name_of(item.key) async for item in self.scan(queue_messages.HEADER_PREFIX)]

    def every(
        self, when: Span, *, name: str | None = None, timezone: str = "UTC", attempts: int = 5, lease: Span = 15
    ) -> Callable[[TickHandler], Worker]:
        """Return a decorator that runs a function once per tick in the whole cluster. It may take a `Job[datetime]`.

        Args:
            when: A cron expression such as "0 3 * * *", or an interval such as "30s".
            name: Identifies the schedule in the cluster; by default the module and name of the function.
            timezone: The time zone of a cron expression, such as "Europe/Paris".
            attempts: A tick is skipped after this many failures or crashes.
            lease: After this time another process repeats the tick if this one is gone.
        """
        return lambda handler: Schedule(self, handler, Plan.parse(when, timezone), name, attempts, lease)

    async def unschedule(self, name: str) -> bool:
        """End a schedule in all processes, until one declares it again. Return whether it existed."""
        return await remove_schedule(self, name)

    def stream(self, name: str, *, keep: Span | None = "7d", partitions: int = 8, keep_ids: Span = "1h") -> Stream:
        """Return an event stream; see `Stream`."""
        return Stream(self, name, keep=keep, partitions=partitions, keep_ids=keep_ids)

    serve = serve
    expose = expose

    def service(self, name: str, *, zone: str = "") -> Service:
        """Return a registered service, the same object every time. Calls prefer the instances in `zone`."""
        return self._find_service(name, zone)

    @functools.cached_property
    def _find_service(self) -> Callable[[str, str], Service]:
        return functools.cache(functools.partial(Service, self))

    def leadership(self, name: str, candidate: str, *, lease: float = 15.0) -> Lock:
        """Wait to become the leader, and lead during the block. It is cancelled before another client can lead.

        Args:
            name: The name of the election.
            candidate: What `leader` returns while this client leads, such as its address.
            lease: Seconds after which the next candidate leads if this client is gone.
        """
        return Leadership(self, name, candidate, lease)

    async def leader(self, name: str) -> str | None:
        """Return the candidate that leads an election, or None."""
        candidate = await self.get(leader_key(name))
        return None if candidate is None else candidate.decode(errors="replace")
