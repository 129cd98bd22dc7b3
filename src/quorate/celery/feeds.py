"""The jobs of one queue for one consumer: the steps that report endings, record starts and take jobs.

A feed takes only as many jobs as its consumer has granted. A step that gets fewer leaves the feed on the queue's list
of waiting workers, and the queue then calls it. So an idle feed has no places, and makes no steps. If the other
queues have used up the places when a call comes, the feed declines it with a step that takes nothing.
"""

import asyncio
import contextlib
import functools
import math
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final, TypeAlias, cast

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.base.common.celery_messages import restore_time_key
from quorate.base.env import restarted
from quorate.celery import endings
from quorate.celery.deliveries import STARTED, Delivery, DeliveryState, Ending, StartPermit, Tenure
from quorate.celery.pacing import Demand, StepPace
from quorate.celery.screening import Refusal, TaskRules, screen
from quorate.client import Transaction
from quorate.kernel.errors import QuorateError
from quorate.services import OUTAGES, RETRY_S, Queue, Seat, hold_seats, rest_s_after, tickets

KeepSeat: TypeAlias = Callable[[Seat], AbstractContextManager[object]]
"""Renews the lease of a seat during a block, while this process cannot."""

_LEAVE_S_MAX: Final = 5.0
_STAND_BACK_S: Final = 0.25
_LOOK_S: Final = 1.5


class Feed:
    """Runs through any outage until `close`. Its methods are for the event loop of its client."""

    def __init__(
        self,
        name: str,
        queue: Queue,
        *,
        lease_s: float,
        rules: TaskRules | None,
        keep_seat: KeepSeat,
        deliver: Callable[[list[Delivery]], None],
        on_change: Callable[[], None],
    ) -> None:
        """`on_change` is called when the feed wants places, or has freed some. Only that of a pool has `rules`."""
        self.is_paused = True
        # Its places in the prefetch window: those that are granted, and those of its prefetched deliveries.
        self.place_count = 0
        self._name = name
        self._queue = queue
        self._db = queue.db
        self._rules = rules
        self._keep_seat = keep_seat
        self._deliver = deliver
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        self._tenure: Tenure | None = None
        self._former: dict[str, Delivery] = {}
        # The checks of the last step. Those of the next one may end sooner.
        self._passing: asyncio.Task[None] | None = None
        self._pace = StepPace()
        self._bookkeeping = endings.TicketBookkeeping(queue.db, self._report)
        self._granted_count = 0
        # False while the queue is known to be empty, and will call when it has a job.
        self._may_have_jobs = True
        self._is_stepping = False
        self._is_standing_back = False
        self._is_closing = False
        self._wake = asyncio.Event()
        self._idle_timer: asyncio.TimerHandle | None = None
        self._poll: asyncio.Future[list[Delivery]] | None = None
        self._task = self._db.spawn(self._work(lease_s), f"take the messages of {queue.name}")

    @property
    def may_have_jobs(self) -> bool:
        """Whether a step could deliver something."""
        is_taking = not (self.is_paused or self._is_standing_back or self._is_closing)
        return self._may_have_jobs and is_taking and self._vacancy_count > 0

    @property
    def wants_places(self) -> bool:
        """Whether its next step could use a grant."""
        return self.may_have_jobs and not self._is_stepping

    @property
    def has_started_tasks(self) -> bool:
        """Whether a task that runs at most once is starting or running."""
        if (tenure := self._tenure) is None:
            return False
        unsettled = (held for held in tenure.deliveries.values() if held.state != DeliveryState.SETTLED)
        return bool(tenure.starts) or any(held.may_have_record for held in unsettled)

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

    def maybe_record_start(self, permit: StartPermit, on_done: Callable[[bool], None]) -> bool:
        """Write the start record of a delivery with the next step. Return False if this feed does not have it.

        `on_done` gets False if the record may be missing. The task must then write it; see `deliveries.record_start`.
        """
        tenure = self._tenure
        if tenure is None or tenure.seat.name != permit.worker or self._is_closing:
            return False
        delivery = tenure.deliveries.get(permit.job_id)
        if delivery is None or delivery.step != permit.step or delivery in tenure.starts:
            return False
        tenure.unstarted.pop(delivery, None)
        tenure.starts[delivery] = on_done
        self._pace.on_start(self._loop.time(), self._demand_of(tenure))
        self._wake.set()
        return True

    def release(self, delivery: Delivery) -> None:
        """Free the place of a delivery in the prefetch window."""
        if delivery.state == DeliveryState.PREFETCHED:
            delivery.state = DeliveryState.RELEASED
            delivery.tenure.unstarted.pop(delivery, None)
            self.place_count -= 1
            self._on_change()

    def settle(self, delivery: Delivery, ending: Ending, error: str = "") -> None:
        """End a delivery, unless it has ended."""
        self.release(delivery)
        if delivery.state != DeliveryState.SETTLED:
            delivery.state = DeliveryState.SETTLED
            delivery.ending = ending
            delivery.error = error
            self._bookkeeping.on_settled(delivery)
            for heir in delivery.heirs:
                self._settle_like(delivery, heir)

    def _settle_like(self, former: Delivery, heir: Delivery) -> None:
        heir.may_have_record |= former.may_have_record
        self.settle(heir, former.ending, former.error)

    async def close(self) -> None:
        """Report what has ended, and return all other jobs to the queue. If that fails, the end of the lease does."""
        self.is_paused = True
        await self._bookkeeping.wait(_LEAVE_S_MAX)
        self._is_closing = True
        self._wake.set()
        if self._tenure is not None:
            await asyncio.wait([self._task], timeout=_LEAVE_S_MAX)
        self._task.cancel()
        await asyncio.wait([self._task], timeout=_LEAVE_S_MAX)
        await self._bookkeeping.close(_LEAVE_S_MAX)

    def check_invariants(self) -> None:
        """Raise AssertionError if its counts contradict each other."""
        assert 0 <= self._granted_count <= self.place_count, "granted places are counted"
        if (tenure := self._tenure) is not None:
            prefetched = [held for held in tenure.deliveries.values() if held.state == DeliveryState.PREFETCHED]
            assert self._granted_count + len(prefetched) <= self.place_count, "prefetched deliveries are counted"
            assert all(report.state == DeliveryState.SETTLED for report in tenure.reports), "only endings are reported"
            assert all(held in prefetched for held in tenure.unstarted), "an unstarted delivery has a place"

    @restarted
    async def _work(self, lease_s: float) -> None:
        title = f"the consumer of the queue {self._queue.name!r}"
        await hold_seats(
            self._queue,
            self._serve,
            lease_s=lease_s,
            is_wanted=lambda: not self._is_closing,
            title=title,
            outlasts_outages=True,
        )

    async def _serve(self, seat: Seat) -> None:
        restored_at = float(await self._db.get(restore_time_key(self._queue.key)) or 0)
        tenure = Tenure(seat, tickets.ShiftTickets(self._queue, Any, msgspec.json.encode), restored_at, self._former)
        with self._keep_seat(seat):
            self._tenure = tenure
            listener = seat.listen(self._on_called)
            lookout = asyncio.create_task(self._look_out(seat), name="look for jobs that another worker leaves")
            try:
                while await self._wait_for_step(tenure):
                    try:
                        await self._step(tenure)
                    except OUTAGES:
                        _answer_starts(tenure.starts, is_recorded=False)
                        await asyncio.sleep(RETRY_S)
                        self._on_called()
                        self._pace.on_call(-math.inf)
            finally:
                listener.cancel()
                lookout.cancel()
                await self._leave(tenure)

    @restarted
    async def _look_out(self, seat: Seat) -> None:
        """While it is idle, read whether jobs are ready. The queue may have called a worker that is dead or blocked."""
        while True:
            number = seat.number
            await asyncio.sleep(_LOOK_S)
            with contextlib.suppress(QuorateError):
                if seat.is_expected and seat.number == number and (await self._queue.counts()).ready:
                    self._on_called()

    async def _leave(self, tenure: Tenure) -> None:
        async def step(is_last: bool) -> None:  # noqa: FBT001
            await self._send(tenure, {}, 0, is_last=is_last)

        self._tenure = None
        for delivery in tenure.deliveries.values():
            if delivery.state != DeliveryState.SETTLED and delivery.message.key:
                self._former.setdefault(delivery.message.key, delivery)
        self._return_grant()
        _answer_starts(tenure.starts, is_recorded=False)
        try:
            await tenure.seat.leave(step, lambda: self._is_closing)
        finally:
            for delivery in tenure.reports:
                self._report(delivery)

    def _demand_of(self, tenure: Tenure) -> Demand:
        pool_size = 0 if self._rules is None else self._rules.pool_size
        return Demand(self._granted_count, len(tenure.starts), len(tenure.unstarted), pool_size)

    async def _wait_for_step(self, tenure: Tenure) -> bool:
        """Return False if the feed is closing."""
        while not self._is_closing and self._poll is None:
            self._wake.clear()
            wait_s = self._pace.due_at(self._demand_of(tenure)) - self._loop.time()
            if wait_s <= 0:
                break
            timer = None if wait_s == math.inf else self._loop.call_later(max(wait_s, 0.001), self._wake.set)
            await self._wake.wait()
            if timer is not None:
                timer.cancel()
        if not self._may_have_jobs:  # a step without places would take the feed off the list of waiting workers
            self._may_have_jobs = True
            self._on_change()
        if not self._granted_count:
            await asyncio.sleep(0)  # the consumer shares its places at the end of a turn
        return not self._is_closing

    def _on_called(self) -> None:
        self._may_have_jobs = True
        if self._tenure is not None and (self._tenure.seat.is_expected or self._is_stepping):
            self._pace.on_call(self._loop.time())
            self._wake.set()
        self._on_change()

    def _return_grant(self) -> None:
        self.place_count -= self._granted_count
        self._granted_count = 0
        self._on_change()

    async def _step(self, tenure: Tenure) -> None:
        poll = self._poll
        free_count = self._pace.begin_step(self._demand_of(tenure))
        if poll is not None:
            free_count = 1
        elif self.is_paused or self._is_standing_back:
            free_count = 0
        starts = tenure.starts
        tenure.starts = {}
        start_count = len(starts)
        self._is_stepping = True
        try:
            taken = await self._send(tenure, starts, free_count)
        finally:
            self._is_stepping = False
            self._return_grant()
            _answer_starts(starts, is_recorded=False)
        if start_count:
            self._pace.on_started(self._loop.time(), start_count)
        for job_id in taken.cancelled:
            if job_id in tenure.deliveries:
                tenure.deliveries[job_id].is_cancelled = True
        self._may_have_jobs = not tenure.seat.is_expected or self._pace.is_called
        if not tenure.seat.is_expected:
            self._pace.forget_call()
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._idle_timer = self._loop.call_later(rest_s_after(taken), self._on_called)
        if self._poll is poll:
            self._poll = None
        self._accept(tenure, taken, poll)

    async def _send(
        self, tenure: Tenure, starts: dict[Delivery, Callable[[bool], None]], free_count: int, *, is_last: bool = False
    ) -> messages.TakenWithFirsts:
        """Make one request with the step, the endings and some start records. Answer the starts that it has written."""
        reports = list(tenure.reports)
        tx = self._db.transaction(while_held=tenure.seat.held)
        # The record of a settled delivery would stay forever, because its ending may already have been sent.
        settled = {held: starts.pop(held) for held in list(starts) if held.state == DeliveryState.SETTLED}
        _answer_starts(settled, is_recorded=False)
        for delivery in starts:
            delivery.may_have_record = True
            tx.put(delivery.record_key, STARTED)
        await self._bookkeeping.add_endings(tx, reports)
        outcomes = [endings.outcome_of(report) for report in reports]
        taken = await tenure.seat.step(outcomes, free_count, functools.partial(_send_with, tx), is_last=is_last)
        assert taken is not None, "a refusal is raised"
        _answer_starts(starts, is_recorded=True)
        del tenure.reports[: len(reports)]
        for report in reports:
            del tenure.deliveries[report.job_id]
        self._bookkeeping.on_reported(reports)
        return taken

    def _accept(
        self, tenure: Tenure, taken: messages.TakenWithFirsts, poll: asyncio.Future[list[Delivery]] | None
    ) -> None:
        """Pass the jobs of a step on, in their order, when all have been screened."""
        first_ids = set(taken.first_ids)
        jobs = {}
        for job in taken.deliveries:
            delivery = Delivery(self._name, tenure, job.id, tenure.seat.number, is_first=job.id in first_ids)
            tenure.deliveries[job.id] = delivery
            jobs[delivery] = job
            self.place_count += 1

        async def pass_on(earlier: asyncio.Task[None] | None) -> None:
            await screen(jobs, self._rules, self._refuse)
            if earlier is not None and not earlier.done():
                await asyncio.wait([earlier])
            admitted = [delivery for delivery in jobs if delivery.state == DeliveryState.PREFETCHED]
            if poll is not None and not poll.cancelled():
                poll.set_result(list(jobs))
            elif poll is not None or self.is_paused:
                for delivery in admitted:
                    self.settle(delivery, Ending.UNTOUCHED)
            elif admitted:
                tenure.unstarted |= dict.fromkeys(admitted)
                self._deliver(admitted)

        if jobs or poll is not None:
            self._passing = self._db.spawn(pass_on(self._passing), "check messages")

    def _refuse(self, delivery: Delivery, refusal: Refusal) -> None:
        if (former := refusal.former) is not None:
            self.release(delivery)
            former.heirs.append(delivery)
            if former.state == DeliveryState.SETTLED:
                self._settle_like(former, delivery)
            return
        if refusal.is_for_others and delivery.tenure.seat.is_expected:
            self._stand_back()
        if not refusal.wait_s:
            self.settle(delivery, refusal.ending, refusal.error)
            return
        # The queue would offer the job again at once, and before all later ones. So it waits here, without a place.
        self.release(delivery)
        self._loop.call_later(refusal.wait_s, self.settle, delivery, refusal.ending, refusal.error)

    def _stand_back(self) -> None:
        """Take nothing for a moment. The worker that has the timer for delayed jobs would otherwise get all of them."""

        def resume() -> None:
            self._is_standing_back = False
            self._on_called()

        if not self._is_standing_back:
            self._is_standing_back = True
            self._loop.call_later(_STAND_BACK_S, resume)

    def _report(self, delivery: Delivery) -> None:
        if delivery.tenure is self._tenure:
            delivery.tenure.reports.append(delivery)
            self._pace.on_ending(self._loop.time())
            self._wake.set()
        elif delivery.ending == Ending.DONE and not (delivery.heirs or self._db.is_closed):
            recording = self._db.spawn(endings.record_finish(self._db, delivery), "record a late acknowledgement")
            recording.add_done_callback(lambda _: self._forget(delivery))
        else:
            self._forget(delivery)

    def _forget(self, delivery: Delivery) -> None:
        if self._former.get(delivery.message.key) is delivery:
            del self._former[delivery.message.key]


def _answer_starts(starts: dict[Delivery, Callable[[bool], None]], *, is_recorded: bool) -> None:
    for on_done in starts.values():
        on_done(is_recorded)
    starts.clear()


async def _send_with(tx: Transaction, command: list[bytes]) -> bytes:
    """Send a step as the last command of a transaction."""
    if tx.is_empty:
        return cast("bytes", await tx._executor.write(command))
    tx.execute(*command)
    return cast("bytes", (await tx.commit())[-1])
