"""The jobs of one queue for one consumer: its lease, and the steps that report endings and take jobs.

A feed takes only as many jobs as its consumer has granted. A step that gets fewer leaves the feed on the queue's list
of waiting workers, and the queue then calls it through a watch. So an idle feed has no places, and sends no requests.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable, Coroutine
from typing import Any, Final

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.base.common.celery_messages import decode_celery_message, restore_time_key
from quorate.base.env import restarted
from quorate.celery.deliveries import FINISHED, STARTED, Delivery, DeliveryState, Ending, Tenure
from quorate.client import Transaction
from quorate.kernel.errors import QuorateError
from quorate.services import OUTAGES, RETRY_S, Job, Queue, tickets

log = logging.getLogger("quorate.celery")

# An idle feed still asks this often, to remove old dead letters.
_IDLE_S_MAX: Final = 30.0
# An ending waits this long for a step that also takes jobs.
_REPORT_WAIT_S: Final = 0.005
_LEAVE_S_MAX: Final = 5.0
_FINISHED_KEEP_S: Final = 7 * 86_400
_RELEASED_KEEP_S: Final = 3_600
_LOST: Final = "WorkerLostError: its worker was lost after the task had started, and the task runs at most once"
_TAKEN: Final = msgspec.msgpack.Decoder(messages.TakenWithFirsts)


class Feed:
    """Runs through any outage until `close`. Its methods are for the event loop of its client."""

    def __init__(
        self,
        name: str,
        queue: Queue,
        *,
        lease_s: float,
        deliver: Callable[[list[Delivery]], None],
        on_change: Callable[[], None],
    ) -> None:
        """`on_change` is called when the feed wants places, or has freed some."""
        self.is_paused = True
        # Its places in the prefetch window: those that are granted, and those of its prefetched deliveries.
        self.place_count = 0
        self._name = name
        self._queue = queue
        self._db = queue.db
        self._lease_s = lease_s
        self._deliver = deliver
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        self._tenure: Tenure | None = None
        self._granted_count = 0
        # False while the queue is known to be empty, and will call when it has a job.
        self._may_have_jobs = True
        self._is_stepping = False
        self._is_closing = False
        # The revision of the store before the last step, and that of the queue's last call since that step began.
        self._stepped_revision = 0
        self._called_revision: float = 0
        self._wake = asyncio.Event()
        self._idle_timer: asyncio.TimerHandle | None = None
        self._report_timer: asyncio.TimerHandle | None = None
        self._poll: asyncio.Future[list[Delivery]] | None = None
        self._receipts_in_progress: set[asyncio.Task[None]] = set()
        self._collected_at = self._loop.time()
        self._task = self._db.spawn(self._work(), f"take the messages of {queue.name}")

    @property
    def may_have_jobs(self) -> bool:
        """Whether a step could deliver something."""
        return self._may_have_jobs and not (self.is_paused or self._is_closing) and self._vacancy_count > 0

    @property
    def wants_places(self) -> bool:
        """Whether its next step could use a grant."""
        return self.may_have_jobs and not self._is_stepping

    @property
    def _vacancy_count(self) -> int:
        """How many more jobs the queue would give to this worker."""
        if self._tenure is None:
            return 0
        return messages.BATCH_COUNT_MAX - len(self._tenure.deliveries) + len(self._tenure.reports)

    def grant(self, count: int) -> int:
        """Take up to this many more jobs in the next step. Return how many places that uses."""
        count = max(0, min(count, self._vacancy_count - self._granted_count))
        self._granted_count += count
        self.place_count += count
        self._wake.set()
        return count

    async def poll(self) -> Delivery | None:
        """Take one job beside the prefetch window; None if none is ready."""
        while True:
            self._poll = poll = self._loop.create_future()
            self._wake.set()
            deliveries: list[Delivery] = await poll
            if not deliveries:
                return None
            if deliveries[0].state == DeliveryState.PREFETCHED:
                return deliveries[0]

    def release(self, delivery: Delivery) -> None:
        """Free the place of a delivery in the prefetch window."""
        if delivery.state == DeliveryState.PREFETCHED:
            delivery.state = DeliveryState.RELEASED
            self.place_count -= 1
            self._on_change()

    def settle(self, delivery: Delivery, ending: Ending, error: str = "") -> None:
        """End a delivery, unless it has ended."""
        self.release(delivery)
        if delivery.state == DeliveryState.SETTLED:
            return
        delivery.state = DeliveryState.SETTLED
        delivery.ending = ending
        delivery.error = error
        if ending == Ending.DONE and delivery.ticket is not None:
            task = self._db.spawn(self._write_receipt(delivery), "write a receipt")
            self._receipts_in_progress.add(task)
            task.add_done_callback(self._receipts_in_progress.discard)
            return
        if ending == Ending.DEAD_LETTER and delivery.ticket is not None:
            delivery.ticket.check_soon()
        self._report(delivery)

    async def close(self) -> None:
        """Report what has ended, and return all other jobs to the queue. If that fails, the end of the lease does."""
        self._is_closing = True
        if self._receipts_in_progress:
            await asyncio.wait(self._receipts_in_progress, timeout=_LEAVE_S_MAX)
        self._wake.set()
        if self._tenure is not None:
            await asyncio.wait([self._task], timeout=_LEAVE_S_MAX)
        self._task.cancel()
        await asyncio.wait([self._task], timeout=_LEAVE_S_MAX)

    def check_invariants(self) -> None:
        """Raise AssertionError if its counts contradict each other."""
        assert 0 <= self._granted_count <= self.place_count, "granted places are counted"
        if (tenure := self._tenure) is not None:
            prefetched = [held for held in tenure.deliveries.values() if held.state == DeliveryState.PREFETCHED]
            assert self._granted_count + len(prefetched) <= self.place_count, "prefetched deliveries are counted"
            assert all(report.state == DeliveryState.SETTLED for report in tenure.reports), "only endings are reported"

    @restarted
    async def _work(self) -> None:
        db = self._db
        key = self._queue.key
        while not (self._is_closing or db.is_closed):
            worker = messages.REMOTE_WORKER + b"%015x" % db.executor.rng.getrandbits(60)
            try:
                async with db.lock(messages.worker_tenure(key, worker), lease=self._lease_s) as held:
                    await db.execute("QUORATE.ATEND", held.name, held.fencing_token, "QUORATE.QLEAVE", key, worker)
                    restored_at = float(await db.get(restore_time_key(key)) or 0)
                    shift_tickets = tickets.ShiftTickets(self._queue, Any, msgspec.json.encode)
                    await self._serve(Tenure(key, worker, held, shift_tickets, restored_at))
            except QuorateError as error:
                log.warning("the consumer of the queue %r starts again: %s", self._queue.name, error)
                await asyncio.sleep(RETRY_S)

    async def _serve(self, tenure: Tenure) -> None:
        self._tenure = tenure
        self._stepped_revision = 0
        listener = asyncio.create_task(self._listen(tenure), name="wait for messages")
        try:
            while True:
                is_last = self._is_closing and not self._receipts_in_progress
                try:
                    if is_last or self._granted_count or tenure.reports or self._poll is not None:
                        await self._step(tenure, is_last=is_last)
                except OUTAGES:
                    await asyncio.sleep(RETRY_S)
                    self._on_called()
                    continue
                if is_last:
                    return
                await self._wake.wait()
                self._wake.clear()
        finally:
            listener.cancel()
            self._tenure = None
            self._return_grant()
            for delivery in tenure.reports:
                self._report(delivery)

    @restarted
    async def _listen(self, tenure: Tenure) -> None:
        while True:
            with contextlib.suppress(QuorateError):
                async with self._db.watch(tenure.held.name) as calls:
                    self._called_revision = math.inf  # the queue may have called before the watch began
                    self._on_called()
                    async for call in calls:
                        self._called_revision = max(self._called_revision, call.revision)
                        if call.revision > self._stepped_revision:
                            self._on_called()
            self._on_called()
            await asyncio.sleep(RETRY_S)

    def _on_called(self) -> None:
        self._may_have_jobs = True
        self._on_change()

    def _return_grant(self) -> None:
        self.place_count -= self._granted_count
        self._granted_count = 0
        self._on_change()

    async def _step(self, tenure: Tenure, *, is_last: bool) -> None:
        poll = self._poll
        free_count = 1 if poll is not None else self._granted_count
        if self._is_closing or (self.is_paused and poll is None):
            free_count = 0
        reports = list(tenure.reports)
        if self._report_timer is not None:
            self._report_timer.cancel()
            self._report_timer = None
        self._is_stepping = True
        self._called_revision = 0
        try:
            taken = await self._send(tenure, reports, free_count, is_last=is_last)
        finally:
            self._is_stepping = False
            self._return_grant()
        del tenure.reports[: len(reports)]
        for report in reports:
            del tenure.deliveries[report.job_id]
        for job_id in taken.cancelled:
            if job_id in tenure.deliveries:
                tenure.deliveries[job_id].is_cancelled = True
        self._plan_next_step(taken, is_filled=len(taken.deliveries) == free_count)
        if self._poll is poll:
            self._poll = None
        self._accept(tenure, taken, poll)

    async def _send(
        self, tenure: Tenure, reports: list[Delivery], free_count: int, *, is_last: bool
    ) -> messages.TakenWithFirsts:
        """Make one request. The number of the last answered one tells the queue which jobs have never arrived."""
        tenure.step_number += 1
        outcomes = [_outcome_of(report) for report in reports]
        numbers = (tenure.held.fencing_token, tenure.step_number, tenure.answered_number)
        step = messages.Step(tenure.worker, *numbers, self._queue.policy, outcomes, free_count, is_last)
        command = [b"QUORATE.QSTEP", tenure.queue_key, msgspec.msgpack.encode(step)]
        tx = self._db.transaction(while_held=tenure.held)
        for report in reports:
            await _add_ending(tx, report)
        if tx.is_empty:
            reply = await self._db.executor.write(command)
        else:
            tx.execute(*command)
            reply = (await tx.commit())[-1]
        taken = _TAKEN.decode(reply)
        tenure.answered_number = tenure.step_number
        return taken

    def _plan_next_step(self, taken: messages.TakenWithFirsts, *, is_filled: bool) -> None:
        self._stepped_revision = taken.revision
        self._may_have_jobs = is_filled or self._called_revision > taken.revision
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        wait_s = _IDLE_S_MAX if taken.wait_ms is None else min(taken.wait_ms / 1000, _IDLE_S_MAX)
        self._idle_timer = self._loop.call_later(wait_s, self._on_called)
        if self._loop.time() - self._collected_at > messages.BLOB_GRACE_MS / 1000:
            self._collected_at = self._loop.time()
            self._queue.payloads.collect_soon()

    def _accept(
        self, tenure: Tenure, taken: messages.TakenWithFirsts, poll: asyncio.Future[list[Delivery]] | None
    ) -> None:
        """Pass the jobs of a step on, in their order, when those that need it have been checked."""
        first_ids = set(taken.first_ids)
        deliveries = []
        checks: list[Coroutine[Any, Any, None]] = []
        for job in taken.deliveries:
            delivery = Delivery(self._name, tenure, job.id, tenure.step_number, is_first=job.id in first_ids)
            tenure.deliveries[job.id] = delivery
            deliveries.append(delivery)
            self.place_count += 1
            if delivery.is_first and not job.traceparent and not messages.from_reference(job.payload):
                self._read(delivery, job.payload)
            else:
                checks.append(self._check(delivery, job))

        def pass_on() -> None:
            admitted = [delivery for delivery in deliveries if delivery.state == DeliveryState.PREFETCHED]
            if poll is not None and not poll.cancelled():
                poll.set_result(deliveries)
            elif poll is not None or self.is_paused:
                for delivery in admitted:
                    self.settle(delivery, Ending.UNTOUCHED)
            elif admitted:
                self._deliver(admitted)

        async def check_all() -> None:
            await asyncio.gather(*checks)
            pass_on()

        if checks:
            self._db.spawn(check_all(), "check messages")
        else:
            pass_on()

    def _read(self, delivery: Delivery, payload: bytes) -> None:
        try:
            delivery.message = decode_celery_message(payload)
        except msgspec.DecodeError as error:
            self.settle(delivery, Ending.DEAD_LETTER, f"BadPayload: this release cannot read the message: {error}")

    async def _check(self, delivery: Delivery, job: messages.Delivery) -> None:
        """Look at the ticket and the start record of a delivery. Settle it if its task must not run now."""
        try:
            self._read(delivery, await self._queue.payloads.load(job.payload, "the message", is_patient=True))
            if delivery.state == DeliveryState.SETTLED:
                return
            if not await self._admit_ticket(delivery, job):
                self._give_back_later(delivery, delivery.ticket.wait_s)
                return
            record = None if delivery.is_first else await self._db.get(delivery.record_key)
        except OUTAGES:
            self._give_back_later(delivery, RETRY_S)
            return
        except QuorateError as error:
            self.settle(delivery, Ending.DEAD_LETTER, f"{type(error).__name__}: {error}")
            return
        delivery.may_have_record = record is not None
        # The receipt of an exactly-once task is not empty. Such a task is delivered, because its chain must continue.
        was_acknowledged = delivery.ticket is not None and delivery.ticket.duty.is_done
        if record == FINISHED or (was_acknowledged and not delivery.ticket.duty.result):
            self.settle(delivery, Ending.DONE)
        elif record == STARTED:
            log.warning("%s[%s] is a dead letter: %s", delivery.message.task, delivery.message.id, _LOST)
            self.settle(delivery, Ending.DEAD_LETTER, _LOST)

    async def _admit_ticket(self, delivery: Delivery, job: messages.Delivery) -> bool:
        if not tickets.marks.read_label(job.traceparent).ticket_id:
            return True
        admitted: Job[None] = Job(job.id, None, job.attempt, delivery.tenure.held, 0, self._db.transaction)
        is_admitted: bool = await delivery.tenure.tickets.admit(admitted, job)
        delivery.ticket = admitted._ticket
        return is_admitted

    def _give_back_later(self, delivery: Delivery, wait_s: float) -> None:
        """The queue would offer the job again at once, and before all later ones. So it waits here, without a place."""
        self.release(delivery)
        self._loop.call_later(wait_s, self.settle, delivery, Ending.UNTOUCHED)

    async def _write_receipt(self, delivery: Delivery) -> None:
        await delivery.ticket.close(None)
        self._report(delivery)

    def _report(self, delivery: Delivery) -> None:
        if delivery.tenure is self._tenure:
            delivery.tenure.reports.append(delivery)
            if self._is_closing:
                self._wake.set()
            elif self._report_timer is None:
                self._report_timer = self._loop.call_later(_REPORT_WAIT_S, self._send_reports)
        elif delivery.ending == Ending.DONE and not self._db.is_closed:
            self._db.spawn(self._record_finish(delivery), "record a late acknowledgement")

    def _send_reports(self) -> None:
        self._report_timer = None
        self._on_called()  # a step without places would take the feed off the list of waiting workers
        self._loop.call_soon(self._wake.set)

    async def _record_finish(self, delivery: Delivery) -> None:
        """Keep a job that has succeeded after the loss of its lease from running again, or from looking lost."""
        with contextlib.suppress(QuorateError):
            while not self._db.is_closed:
                with contextlib.suppress(*OUTAGES):
                    async with self._db.transaction() as tx:
                        tx.put(delivery.record_key, FINISHED, ttl=_FINISHED_KEEP_S)
                        tx.execute("QUORATE.QDISCARD", delivery.tenure.queue_key, "KEY", delivery.message.key)
                    return
                await asyncio.sleep(RETRY_S)


def _outcome_of(delivery: Delivery) -> messages.Outcome:
    error = delivery.error.encode(errors="replace")[: messages.ERROR_BYTES_MAX]
    return messages.Outcome(delivery.job_id, delivery.step, delivery.ending.value, error)


async def _add_ending(tx: Transaction, delivery: Delivery) -> None:
    """Add what must change together with the state of a job."""
    if delivery.may_have_record:
        tx.delete(delivery.record_key)
    if delivery.ticket is None or delivery.ending != Ending.DONE:
        return
    if delivery.may_have_record:  # with the usual mark, the task would run again if PostgreSQL lost its receipt
        mark_key = tickets.marks.mark_key(messages.parts_prefix(delivery.tenure.queue_key), delivery.ticket.duty.key)
        tx.put(mark_key, tickets.marks.RELEASED, ttl=_RELEASED_KEEP_S)
    else:
        await delivery.ticket.mark(tx)
