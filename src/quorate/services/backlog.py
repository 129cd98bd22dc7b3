"""Finds out what the workers of a program would have to do, without running them or importing their code.

Workflows, their timers and signals, retries and reminders are all jobs. So there are only three kinds of sources.
"""

import asyncio
import math
from typing import Final, Literal, NamedTuple

import msgspec

from quorate.client import Database
from quorate.kernel.errors import Denied
from quorate.services.queues.lookup import stored_jobs
from quorate.services.queues.queue import Queue
from quorate.services.queues.schedules import Schedule, _read_plan
from quorate.services.queues.worker import Worker
from quorate.services.streams.consumer import Consumer
from quorate.services.streams.stream import Stream

# One consumer takes all partitions, so its concurrency does not say when another one is needed.
_EVENTS_PER_PROCESS: Final = 100
_POLL_S: Final = 0.02


class WorkSource(msgspec.Struct, frozen=True):
    """Where one worker or consumer gets its work."""

    kind: Literal["queue", "limited queue", "schedule", "stream", "endless stream"]
    # Of the queue or the stream.
    name: str
    # For a stream, its number of partitions.
    concurrency: int
    group: str = ""


class Backlog(NamedTuple):
    """The work of one source."""

    # Jobs or events that run or could run now, and how many of them keep one process busy.
    work_count: int
    count_per_process: int = 1
    # Until the first delayed job or tick; negative if it is overdue.
    due_in_s: float = math.inf


async def work_sources(db: Database) -> list[WorkSource]:
    """Return the sources of the workers that run on a database. Wait until its schedules are stored."""
    sources = []
    for owner in [getattr(stop, "__self__", None) for stop in db.workers]:
        if isinstance(owner, Schedule):
            while owner.resting_with is None:  # noqa: ASYNC110 - only then is the name of its queue final
                await asyncio.sleep(_POLL_S)
            sources.append(WorkSource("schedule", owner.queue.name, 1))
        elif isinstance(owner, Worker):
            queue = owner.queue
            sources.append(WorkSource("limited queue" if queue.limits else "queue", queue.name, owner.concurrency or 1))
        elif isinstance(owner, Consumer):
            name, count = owner.stream.name, owner.stream.partition_count
            sources.append(
                WorkSource("stream" if owner.stream._keep_ms else "endless stream", name, count, owner.group)
            )
    return sources


async def read_backlogs(db: Database, sources: list[WorkSource]) -> list[Backlog]:
    """Return the work of each source. `db` must be connected to a cluster, whose clock decides what is due."""
    try:
        seconds, microseconds = await db.executor.send([b"TIME"], is_write=False)
        now_s = int(seconds) + int(microseconds) / 1e6
    except Denied:  # workers do not need this command
        now_s = db.executor.env.clock.wall_ns() / 1e9
    return await asyncio.gather(*(_read(db, source, now_s) for source in sources))


async def _read(db: Database, source: WorkSource, now_s: float) -> Backlog:
    if source.kind in ("stream", "endless stream"):
        keep = "1d" if source.kind == "stream" else None  # only appends use the time
        stream = Stream(db, source.name, keep=keep, partitions=source.concurrency, keep_ids="1h")
        waiting_count = (await stream.counts(source.group)).waiting
        return Backlog(min(waiting_count, source.concurrency * _EVENTS_PER_PROCESS), _EVENTS_PER_PROCESS)
    queue = Queue(db, source.name)
    if source.kind == "schedule":
        # Not its alarm, which also rings once a minute between ticks. A tick stays due until it has run.
        if (plan := await _read_plan(db, queue)) is None:
            return Backlog(0)
        return Backlog(0, due_in_s=0 if plan.is_new else plan.next_tick().timestamp() - now_s)
    counts = await queue.counts()
    due_in_s = math.inf
    if counts.delayed:
        jobs, _ = await stored_jobs(queue, "delayed", 1, None)
        due_in_s = min((job.due_ms / 1000 - now_s for job in jobs if job.due_ms is not None), default=math.inf)
        counts = await queue.counts()  # a job may have become due between the two reads
    # Jobs that wait for a limit count as ready, but more processes would not start them. One free place is enough.
    ready_count = min(counts.ready, 1) if source.kind == "limited queue" else counts.ready
    if ready_count and await queue.is_paused():
        ready_count = 0
    return Backlog(counts.running + ready_count, source.concurrency, due_in_s)
