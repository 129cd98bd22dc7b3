"""A worker's places are for runs that have a step running. Timers, signals and cancellations do not wait for one.

Their jobs have a higher priority in the queue. While all places are taken, the worker looks for such jobs at its head,
and asks for as many more. A run that is continued without a place goes on until its next step, and then waits in the
queue like a new one. Undo steps need no place.
"""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Final

from quorate.kernel.errors import QuorateError
from quorate.services.queues.lookup import stored_jobs
from quorate.services.queues.worker import Worker
from quorate.services.workflows.records import URGENT

SPARE_COUNT: Final = 32
_LOOK_S: Final = 0.25


class Places:
    """The places of one worker of a queue."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._count = worker.concurrency
        self._taken_count = 0
        self._is_looking = False

    @property
    def is_full(self) -> bool:
        """Whether a further run would get no place."""
        return self._taken_count >= self._count

    @contextlib.contextmanager
    def take(self) -> Iterator[bool]:
        """Count a run during a block. Yield whether it has a place."""
        has_place = not self.is_full
        self._taken_count += 1
        if self.is_full and not self._is_looking:
            self._is_looking = True
            self._worker.queue.db.spawn(self._look_while_full(), f"look for timers in {self._worker.queue.name}")
        try:
            yield has_place
        finally:
            self._taken_count -= 1

    def note_delivery(self) -> None:
        """Ask for no more spare jobs, because the next ones may be ordinary."""
        self._ask_for(self._count)

    def _ask_for(self, job_count: int) -> None:
        if self._worker.concurrency:  # otherwise it stops
            self._worker.concurrency = min(job_count, self._count + SPARE_COUNT)

    async def _look_while_full(self) -> None:
        try:
            while self.is_full and self._worker.concurrency:
                await asyncio.sleep(_LOOK_S)
                with contextlib.suppress(QuorateError):
                    await self._look()
        finally:
            self._is_looking = False
            self.note_delivery()

    async def _look(self) -> None:
        jobs, _ = await stored_jobs(self._worker.queue, "ready", SPARE_COUNT, None) if self.is_full else ([], None)
        if jobs:  # a step also brings the timers that are due to the head
            self._ask_for(max(self._count, self._taken_count + sum(job.priority >= URGENT for job in jobs)))
            self._worker.wake.set()
