"""What the console shows of queues and their jobs, and what it does to them."""

import asyncio
from typing import Annotated, Final

import msgspec

from quorate.kernel.errors import Refused
from quorate.node.server.console.display import FULL_LENGTH, ROW_LENGTH, show, show_job
from quorate.node.server.console.routes import PAGE_COUNT, WORKFLOW_QUEUES, Action, View
from quorate.node.server.console.visitor import Visitor
from quorate.node.store import queue_messages
from quorate.services import NOT_RETURNED, Queue, job_searches, operating, stored_job

_ID_MAX: Final = 1 << 62
_JobId = Annotated[int, msgspec.Meta(ge=1, le=_ID_MAX)]
_SEARCH_S_MAX: Final = 2.0


def _row(job: queue_messages.Found, length: int) -> dict[str, object]:
    return {
        "id": job.id,
        "state": job.state,
        "payload": show_job(job.payload, length) if job.payload else None,
        "attempts": job.attempt_count,
        "error": job.error.decode(errors="replace"),
        "priority": job.priority,
        "group": job.group.decode(errors="replace"),
        "due_at": job.due_ms and job.due_ms / 1000,
        "result": None if job.result in (b"", NOT_RETURNED) else show(job.result, length),
    }


async def _summary(queue: Queue) -> dict[str, object]:
    counts, is_paused, plan = await asyncio.gather(queue.counts(), queue.is_paused(), operating.plan_of(queue))
    return {"counts": counts._asdict(), "is_paused": is_paused, "next_tick": plan and plan[1].timestamp()}


class Queues(View):
    """The queues that the user may read, with their counts."""

    after: str = ""

    async def answer(self, visitor: Visitor) -> object:
        """Return one page."""
        rows: list[dict[str, object]] = []
        async for name in visitor.queue_names(after=self.after):
            if name.startswith(WORKFLOW_QUEUES):
                continue
            if len(rows) == PAGE_COUNT:
                return {"queues": rows, "next": rows[-1]["name"]}
            rows.append({"name": name, **await _summary(Queue(visitor.db, name))})
        return {"queues": rows, "next": None}


class Jobs(View):
    """The counts of a queue, and a page of its jobs in one state; with `q`, of those that have this text."""

    queue: str
    state: str = "failed"
    q: str = ""
    after: str | None = None

    async def answer(self, visitor: Visitor) -> object:
        """Return the jobs."""
        queue, rows = Queue(visitor.db, self.queue), []
        jobs, cursor = await job_searches.find_jobs(
            queue, self.state, word=self.q, cursor=self.after, count=PAGE_COUNT, limit_s=_SEARCH_S_MAX
        )
        for job in jobs:
            rows.append(_row(job, ROW_LENGTH))
            await asyncio.sleep(0)
        return {**await _summary(queue), "state": self.state, "jobs": rows, "next": cursor}


class OneJob(View):
    """A job in any state."""

    queue: str
    id: int

    async def answer(self, visitor: Visitor) -> object:
        """Return the job."""
        if not 0 < self.id <= _ID_MAX or (job := await stored_job(Queue(visitor.db, self.queue), self.id)) is None:
            raise Refused(f"the queue {self.queue!r} has no job {self.id}: it has ended, was removed, or was never put")
        return _row(job, FULL_LENGTH)


class _JobAction(Action):
    queue: str
    id: _JobId


class Retry(_JobAction):
    """See `retry_job`."""

    async def answer(self, visitor: Visitor) -> str:
        """Retry the dead letter."""
        await operating.retry_job(Queue(visitor.db, self.queue), self.id)
        return f"Job {self.id} is in the queue again."


class Discard(_JobAction):
    """See `discard_job`."""

    async def answer(self, visitor: Visitor) -> str:
        """Delete the dead letter."""
        await operating.discard_job(Queue(visitor.db, self.queue), self.id)
        return f"Job {self.id} was deleted."


class Cancel(_JobAction):
    """See `cancel_job`."""

    running: bool = False

    async def answer(self, visitor: Visitor) -> str:
        """Cancel the job."""
        await operating.cancel_job(Queue(visitor.db, self.queue), self.id, running=self.running)
        return f"Job {self.id} was cancelled."


class RunNow(_JobAction):
    """See `run_job_now`."""

    async def answer(self, visitor: Visitor) -> str:
        """End the delay of the job."""
        await operating.run_job_now(Queue(visitor.db, self.queue), self.id)
        return f"Job {self.id} is due now."


class Pause(Action):
    """See `set_paused`."""

    queue: str
    paused: bool

    async def answer(self, visitor: Visitor) -> str:
        """Pause or resume the queue."""
        await operating.set_paused(visitor.db, self.queue, is_paused=self.paused)
        return f"{self.queue} was {'paused' if self.paused else 'resumed'}."


ROUTES: Final[dict[str, type[View] | type[Action]]] = {
    "queues": Queues,
    "queue/pause": Pause,
    "jobs": Jobs,
    "job": OneJob,
    "job/retry": Retry,
    "job/discard": Discard,
    "job/cancel": Cancel,
    "job/run-now": RunNow,
}
