"""The protocol between a worker and a queue: its lease, the calls of the queue, and the numbered steps.

Quorate's own workers and the feeds of Celery both use it. They differ only in how many jobs a step asks for, and in
what they do with these jobs.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.base.env import restarted
from quorate.client import Held, Lock, RemoteExecutor
from quorate.kernel.errors import QuorateError
from quorate.services.queues.lookup import StoredQueue
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.stopping import LEAVE_S_MAX
from quorate.services.tickets.gates import is_on_copy

log = logging.getLogger("quorate.queues")

SendStep: TypeAlias = Callable[[list[bytes]], Awaitable[bytes | None]]
"""Sends the command of a step, and returns its reply. None: it was refused together with other commands."""

# An idle worker still asks this often, to remove old dead letters and to notice a clock that was set back.
_IDLE_S_MAX: Final = 30.0
_TAKEN: Final = msgspec.msgpack.Decoder(messages.TakenWithHold)
_HELD: Final = "%s gets no jobs, because its cluster is a restored copy; see `quorate backup release-jobs`"


class Seat:
    """One lease of a worker on one queue.

    After a step that gets fewer jobs than it has asked for, the queue expects the worker, and calls it for the next
    job. The worker must answer each call with a step, even if it no longer has a place. Only that step makes the queue
    call another worker.
    """

    def __init__(self, queue: StoredQueue, name: bytes, lock: Lock, held: Held) -> None:
        self.queue = queue
        self.name = name
        self.lock = lock
        self.held = held
        # Of the last step, and of the last one whose reply has arrived. The queue takes back the jobs of later ones.
        self.number = 0
        self.answered = 0
        # Whether the queue knows of a free place, and so will call when it has a job.
        self.is_expected = False
        self._is_stepping = False
        self._is_held = False
        # The revision of the store before the last step, and that of the queue's last call during the current one.
        self._stepped_revision = 0
        self._called_revision = 0
        self._on_called: Callable[[], None] = lambda: None
        self._loop = asyncio.get_running_loop()
        self._collected_at = self._loop.time()

    def listen(self, on_called: Callable[[], None]) -> asyncio.Task[None]:
        """Report each call of the queue that no step has answered, until the returned task is cancelled."""
        self._on_called = on_called
        return asyncio.create_task(self._listen(), name="wait for jobs")

    @restarted
    async def _listen(self) -> None:
        while True:
            with contextlib.suppress(QuorateError):
                async with self.queue.db.watch(self.held.name) as calls:
                    self._on_called()  # the queue may have called before the watch began
                    async for call in calls:
                        if self._is_stepping:
                            self._called_revision = call.revision
                        elif call.revision > self._stepped_revision:
                            self._on_called()
            await asyncio.sleep(RETRY_S)

    async def step(
        self, outcomes: list[messages.Outcome], free_count: int, send: SendStep, *, is_last: bool = False
    ) -> messages.TakenWithFirsts | None:
        """Report outcomes and take jobs. After an error or None, the caller must make another step without a call."""
        queue = self.queue
        self.number += 1
        numbers = (self.held.fencing_token, self.number, self.answered)
        step = messages.Step(self.name, *numbers, queue.policy, outcomes, free_count, is_last)
        command = [b"QUORATE.QSTEP", queue.key, msgspec.msgpack.encode(step)]
        if queue.limits:
            command = [b"QUORATE.QLIMITSTEP", *command[1:], msgspec.msgpack.encode(queue.limits)]
        self._is_stepping = True
        self.is_expected = False
        self._called_revision = 0
        reply = await send(command)
        if reply is None:
            return None
        taken = _TAKEN.decode(reply)
        if taken.is_held and not self._is_held:
            log.warning(_HELD, queue.name)
        self._is_held = taken.is_held
        self.answered = self.number
        self._is_stepping = False
        self.is_expected = len(taken.deliveries) < free_count
        self._stepped_revision = taken.revision
        if self._called_revision > taken.revision:
            self._on_called()
        if not is_last and self._loop.time() - self._collected_at > messages.BLOB_GRACE_MS / 1000:
            self._collected_at = self._loop.time()
            queue.payloads.collect_soon()  # also what a producer has left that was killed during its upload
        return taken

    async def leave(self, step: Callable[[bool], Awaitable[object]], is_stopping: Callable[[], bool]) -> None:
        """Make a step without places, whose argument is `is_last`. The end of the lease then returns the other jobs.

        After a lost lease they stay under suspicion, because one of them may have blocked the event loop.
        """
        db = self.queue.db
        is_last = self.held.remaining > 0
        with contextlib.suppress(QuorateError, TimeoutError):
            async with asyncio.timeout(LEAVE_S_MAX):
                await step(is_last)
            return
        if is_last and is_stopping() and not db.is_closed:
            db.spawn(_leave_later(step), "report the stop of a worker")


async def _leave_later(step: Callable[[bool], Awaitable[object]]) -> None:
    """Repeat the last step until the cluster is back, so that the stop does not count as a crash."""
    with contextlib.suppress(QuorateError):
        while True:
            with contextlib.suppress(*OUTAGES):
                await step(True)  # noqa: FBT003
                return
            await asyncio.sleep(RETRY_S)


def rest_s_after(taken: messages.Taken) -> float:
    """Return the seconds after which a worker makes its next step even without a call."""
    if taken.wait_ms is None:
        return _IDLE_S_MAX
    return min(taken.wait_ms / 1000, _IDLE_S_MAX)


async def hold_seats(
    queue: StoredQueue,
    serve: Callable[[Seat], Awaitable[None]],
    *,
    lease_s: float,
    is_wanted: Callable[[], bool],
    title: str,
    recover: Callable[[], Awaitable[None]] | None = None,
    outlasts_outages: bool = False,
) -> None:
    """Take one seat after the other, through any outage. `serve` is cancelled when the lease of its seat is lost.

    Args:
        queue: The queue.
        serve: Makes the steps of one seat.
        lease_s: The time after which the jobs of a dead worker return.
        is_wanted: Returns whether to take another seat.
        title: What the log calls the worker.
        recover: Prepares the next seat after an error, which may have been the loss of all data.
        outlasts_outages: Keep a seat until the cluster says that it is lost; see `Lock`.
    """
    db = queue.db
    has_failed = False
    while is_wanted() and not db.is_closed:
        if await is_on_copy(db):
            await asyncio.sleep(RETRY_S)
            continue
        name = b"%016x" % db.executor.rng.getrandbits(64)
        if isinstance(db.executor, RemoteExecutor):
            name = messages.REMOTE_WORKER + name[1:]
        try:
            if has_failed and recover is not None:
                await recover()
            lock = db.lock(messages.worker_tenure(queue.key, name), lease=lease_s)
            lock.outlasts_outages = outlasts_outages
            async with lock as held:
                await db.execute("QUORATE.ATEND", held.name, held.fencing_token, "QUORATE.QLEAVE", queue.key, name)
                await serve(Seat(queue, name, lock, held))
        except QuorateError as error:
            log.warning("%s starts again: %s", title, error)
            has_failed = True
            await asyncio.sleep(RETRY_S)
