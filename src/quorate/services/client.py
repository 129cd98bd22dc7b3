"""The object that `quorate.open`, `join` and `connect` return."""

from collections.abc import AsyncIterator
from typing import Any, TypeVar, TypeVarTuple, overload

from quorate.client import Database, Lock
from quorate.services.leadership import Leadership, leader_key
from quorate.services.queues.queue import Queue
from quorate.services.values import Span
from quorate.services.workflows import AnyWorkflow, RunInfo, Status, Workflow, WorkflowWorker
from quorate.services.workflows.runs import Run, list_runs, start_run

T = TypeVar("T")
Args = TypeVarTuple("Args")


class Client(Database):
    """The keys and values of a cluster, and the services that are built on them."""

    def queue(
        self,
        name: str,
        *,
        attempts: int | None = 5,
        backoff: tuple[Span, Span] = (1, 600),
        keep_failed: Span = "7d",
        keep_keys: Span = "1h",
        capacity: int = 10_000_000,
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
