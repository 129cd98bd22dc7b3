"""Workers. A worker holds one tenure for all its jobs, and reports outcomes and takes jobs in one request."""

import asyncio
import contextlib
import contextvars
import logging
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final, Literal, TypeAlias

from quorate.base.common import queue_messages as messages
from quorate.base.env import restarted
from quorate.client import Contender, Transaction
from quorate.client.transaction import current_work
from quorate.kernel.errors import (
    Conflict,
    Fenced,
    QuorateError,
)
from quorate.services.error_reports import ErrorScope
from quorate.services.executor_calls import ExecutorCalls, run_after_commit
from quorate.services.objects.payloads import encode_large
from quorate.services.postponement import Postponed
from quorate.services.queues.acknowledgements import Acknowledgements, has_committed, keep_result
from quorate.services.queues.handlers import check_handler, payload_type, result_type
from quorate.services.queues.job import Job
from quorate.services.queues.lookup import NOT_RETURNED, StoredQueue
from quorate.services.queues.seats import Seat, hold_seats, rest_s_after
from quorate.services.queues.time_limits import call_in_time
from quorate.services.running import OUTAGES, RETRY_S, is_final, work_transaction
from quorate.services.stopping import INTERRUPT, LEAVE_S_MAX, Stoppable, worker_threads
from quorate.services.telemetry import is_recorded, observe
from quorate.services.tickets.gates import gates_of
from quorate.services.tickets.jobs import FOREIGN_JOB, JobAttempt, ShiftTickets
from quorate.services.tickets.marks import read_label
from quorate.services.tickets.sources import registry
from quorate.services.values import decode

log = logging.getLogger("quorate.queues")

Handler: TypeAlias = "Callable[[Job[Any]], Awaitable[object]]"

# Jobs that are started in one turn of the loop. The tasks of more would cause garbage collections.
_START_COUNT: Final = 64
# Shortly after a step, an acknowledgement waits for the other jobs of that step, so that short ones end together. That
# is worth about as much time as the further steps would take, within these bounds.
_GATHER_S_MIN: Final = 0.01
_GATHER_S_MAX: Final = 0.05
# A job that was taken but has had no place for this time is left to other workers.
_NEXT_S_MAX: Final = 0.25
# After a declined job, a worker takes none for this time. Being idle, it would get the same one again.
_DECLINED_REST_S: Final = 1.0
_UNOBSERVED: Final = contextlib.nullcontext()

running_job: Final[contextvars.ContextVar[asyncio.Task[Any] | None]] = contextvars.ContextVar("job", default=None)
"""In a handler and all that it starts: the task of its job."""


class Drop(Exception):
    """Raised by a handler to make its job a dead letter without further attempts."""


class Declined(Exception):
    """Raised by the handler of a service to offer its job to the other workers, without using an attempt."""


class Worker(Stoppable):
    """Runs jobs in the background, through any outage, until `stop` or until the database is closed."""

    # What follows an error that `is_final`: a dead letter, a run of the handler that skips the work, or the next
    # attempt. Services that depend on their own jobs must not lose one.
    on_refusal: Literal["drop", "skip", "retry"] = "drop"
    # False if the handler is that of a service, which makes attempts of its own.
    _is_overseen = True

    def __init__(
        self, queue: StoredQueue, handler: Handler, concurrency: int, lease_s: float, timeout_s: float | None = None
    ) -> None:
        queue.db.lock(queue.key, lease=lease_s)  # raises now if the lease is invalid
        check_handler(handler, 1)
        self.queue = queue
        self.handler = handler
        self.payload_type = payload_type(handler)
        self.result_type = result_type(handler) if queue.keep_results_ms else Any
        self.timeout_s = timeout_s
        # 0 while it stops.
        self.concurrency = concurrency
        # Set when there is a reason for another step.
        self.wake = asyncio.Event()
        self._shift: _Shift | None = None
        self._task = queue.db.spawn(self._work(lease_s), f"work on the queue {queue.name}")
        super().__init__(queue.db, f"a worker of the queue {queue.name!r}")
        gates_of(queue.db)  # which begins to sweep

    @property
    def resting_with(self) -> list[asyncio.Task[None]] | None:
        """The tasks of its jobs, if it waits for them or for the queue; None while it starts or makes a step."""
        if self._task.done():
            return []
        return None if self._shift is None or self.wake.is_set() else self._shift.resting_with

    @property
    def due_ms(self) -> int | None:
        """When it will ask for a delayed job, by the leader's clock in ms since 1970; None if it has no such timer."""
        return self._shift.due_ms if self._shift is not None and self.concurrency else None

    async def next_work_ms(self) -> int | None:
        """Return the first time at which a step would find real work, as `due_ms` does."""
        return self.due_ms

    def step_if_idle(self, on_done: Callable[[], None]) -> bool:
        """If one of its places is idle, ask for jobs in a later turn of the event loop. Return whether it will.

        `on_done` is called when the handlers of these jobs have begun, or the request has failed.
        """
        if self._shift is None or self._task.get_loop() is not asyncio.get_running_loop():  # as after fork()
            return False
        if not self._shift.has_free_place:
            return False
        self._shift.after_next_step.append(on_done)
        self.wake.set()
        return True

    def _start_nothing_new(self) -> list[asyncio.Task[None]]:
        if self.concurrency and (self._shift is None or self._shift.is_idle):
            self._task.cancel()  # it need not wait for a cluster that does not answer
        self.concurrency = 0
        self.wake.set()
        return [self._task]

    def _interrupt(self) -> None:
        if self._shift is not None:
            self._shift.interrupt()

    @restarted
    async def _work(self, lease_s: float) -> None:
        worker_threads.set(self.threads)
        await hold_seats(
            self.queue,
            self._serve,
            lease_s=lease_s,
            is_wanted=lambda: self.concurrency > 0,
            title=self.title,
            recover=self._recover,
        )

    async def _serve(self, seat: Seat) -> None:
        self._shift = _Shift(self, seat)
        await self._shift.run()

    async def _recover(self) -> None:
        """Prepare the next shift after an error, which may have been the loss of all data."""

    async def _prepare_attempt(self, _job: Job[Any]) -> float | None:
        """Do what precedes an attempt, and return its time limit."""
        return self.timeout_s

    async def _set_aside(self, _job: Job[Any], _delivery: messages.Delivery) -> None:
        """Handle a job that may not begin, before it is given back."""


def _error_text(error: BaseException) -> bytes:
    text = f"{type(error).__name__}: {error}".encode(errors="replace")
    if len(text) <= messages.ERROR_BYTES_MAX:
        return text
    return (text[: messages.ERROR_BYTES_MAX - 3].decode(errors="ignore") + "…").encode()


class _Shift:
    """The work of a worker during one tenure."""

    def __init__(self, worker: Worker, seat: Seat) -> None:
        self._worker = worker
        self._queue = worker.queue
        self._key = worker.queue.key
        self._db = worker.queue.db
        self._seat = seat
        self._held = seat.held
        self._tickets = ShiftTickets(worker.queue, worker.result_type, self._encode_result)
        # The handlers that run, by job and step.
        self._tasks: dict[tuple[int, int], asyncio.Task[None]] = {}
        self._jobs: dict[tuple[int, int], Job[Any]] = {}
        self._acknowledgements = Acknowledgements(self._db, self._key, seat.held)
        # A step that acknowledges a job also takes the next one for its place. But the first may still call functions
        # after its commit. Until then it is in `_ending`, and the next one is in `_next` with what starts it.
        self._ending: dict[tuple[int, int], None] = {}
        self._next: dict[tuple[int, int], Callable[[], Coroutine[Any, Any, None]]] = {}
        # Outcomes are sent with every step until one is answered.
        self._outcomes: list[messages.Outcome] = []
        self._step_ended = asyncio.Event()
        self._undeclared: messages.Limits | None = None
        self.after_next_step: list[Callable[[], None]] = []
        self._after_this_step: list[Callable[[], None]] = []
        self._is_interrupted = self._is_over = self._is_resting = self._is_recorded = False
        self.due_ms: int | None = None
        self._declined_rest: asyncio.TimerHandle | None = None
        # Whether it has left a job to other workers since the queue last had no more jobs for it.
        self._has_postponed = False
        # Asking for the running loop is a system call, which is too slow for each job.
        self._loop = asyncio.get_running_loop()

    @property
    def resting_with(self) -> list[asyncio.Task[None]] | None:
        return list(self._tasks.values()) if self._is_resting else None

    @property
    def is_idle(self) -> bool:
        return self._is_over or not (self._tasks or self._next or self._outcomes)

    @property
    def has_free_place(self) -> bool:
        return not self._is_over and self._count_free(self._worker.concurrency) > len(self.after_next_step)

    def interrupt(self) -> None:
        self._is_interrupted = True
        for delivered, task in self._tasks.items():
            if (job := self._jobs.get(delivered)) and job._interrupt:
                job._interrupt()
            else:
                task.cancel(INTERRUPT)

    async def run(self) -> None:
        listener = self._seat.listen(self._worker.wake.set)
        try:
            while self._worker.concurrency or self._tasks or self._next or self._outcomes:
                try:
                    await self._take()
                except OUTAGES:
                    self._report_step()
                    await asyncio.sleep(RETRY_S)
        finally:
            self._is_over = True
            self._acknowledgements.release()
            self._begin_step()
            self._report_step()
            tasks = [listener, *self._tasks.values()]
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=LEAVE_S_MAX)
            await self._seat.leave(lambda is_last: self._step(0, is_last=is_last), lambda: not self._worker.concurrency)

    async def drop_now(self, job: Job[Any], error: BaseException) -> None:
        """Make a job a dead letter while its handler still runs. The queue ignores its later outcome."""
        outcome = messages.Outcome(job.id, int(job._acknowledgement[-1]), "dropped", _error_text(error))
        self._outcomes.append(outcome)
        self._worker.wake.set()
        while outcome in self._outcomes and not self._is_over:
            self._step_ended.clear()
            await self._step_ended.wait()

    async def commit(self, job: Job[Any], tx: Transaction) -> None:
        """Commit a transaction that has the acknowledgement of a job; with the next step, if that saves a request."""
        needs_no_step = self._seat.is_expected and len(self._tasks) == 1
        if not (needs_no_step or self._is_over or job._is_in_doubt) and self._acknowledgements.accepts(tx):
            self._worker.wake.set()
            await self._acknowledgements.wait_for_step((job.id, int(job._acknowledgement[-1])), tx)
        if not tx._is_applied:
            await tx.commit()
        job._is_acknowledged = True

    def _begin_step(self) -> None:
        self._after_this_step += self.after_next_step
        self.after_next_step.clear()

    def _report_step(self) -> None:
        self._step_ended.set()
        while self._after_this_step:
            self._after_this_step.pop()()

    async def _take(self) -> None:
        """Make a step, start its jobs, and wait for a reason to make the next one."""
        worker = self._worker
        worker.wake.clear()
        self._begin_step()
        answered = self._seat.answered
        if not worker.concurrency:
            self._give_back(list(self._next))
        asked_at = self._loop.time()
        taken = await self._step(self._count_free(worker.concurrency))
        if taken is None:
            return
        self._follow_notes(taken)
        if self._has_postponed and self._seat.is_expected:
            # This worker may have got the queue's timer for that job. A step without places passes the timer on.
            self._has_postponed = False
            self._begin_rest()
            worker.wake.set()
        if taken.deliveries and not worker.concurrency:
            self._seat.answered = answered  # the next step gives them back, as if this reply was lost
            return
        self._is_recorded = is_recorded()  # asking for each job would take a tenth of its time
        await self._start_jobs(taken.deliveries, taken.wall_ms / 1000, set(taken.first_ids))
        self._report_step()
        started_at = self._loop.time()
        if worker.concurrency or self._tasks:
            self.due_ms = None if taken.wait_ms is None else taken.wall_ms + taken.wait_ms
            self._is_resting = True
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(rest_s_after(taken)):
                    await worker.wake.wait()
            self._is_resting = False
        if self._acknowledgements.waiting:
            gather_s = min(max(_GATHER_S_MIN, 2 * (started_at - asked_at)), _GATHER_S_MAX)
            await self._gather([(one.id, self._seat.number) for one in taken.deliveries], started_at + gather_s)

    def _count_free(self, place_count: int) -> int:
        """Return how many jobs the next step asks for."""
        if self._declined_rest is not None:
            return 0
        free_count = place_count - len(self._tasks) + len(self._ending) + len(self._acknowledgements.waiting)
        if self._worker.threads.overseer is not None:
            free_count = min(free_count, self._worker.threads.overseer.left_count)
        return max(0, min(free_count, place_count) - len(self._next))

    async def _gather(self, started: list[tuple[int, int]], until: float) -> None:
        """Wait until some jobs have finished, or until a time of the loop."""
        waiting = self._acknowledgements.waiting
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(until):
                for delivered in started:
                    while delivered in self._next or (delivered in self._tasks and delivered not in waiting):
                        self._worker.wake.clear()
                        await self._worker.wake.wait()

    async def _start_jobs(self, deliveries: list[messages.Delivery], taken_at: float, first_ids: set[int]) -> None:
        """Start the jobs of the last step. Short ones finish meanwhile, and are reported in the next step."""
        step = self._seat.number
        for first in range(0, len(deliveries) or 1, _START_COUNT):
            if first and not self._worker.concurrency:
                self._outcomes += [messages.Outcome(one.id, step, "conflict") for one in deliveries[first:]]
                return
            for delivery in deliveries[first : first + _START_COUNT]:
                is_first = delivery.id in first_ids
                if len(self._tasks) < self._worker.concurrency:
                    work = self._run_job(delivery, step, taken_at, is_first=is_first)
                    self._tasks[delivery.id, step] = self._loop.create_task(work, name="run a job")
                else:
                    self._next[delivery.id, step] = partial(self._run_job, delivery, step, taken_at, is_first=is_first)
            await asyncio.sleep(0)
        if self._next:
            self._loop.call_later(_NEXT_S_MAX, self._give_back, list(self._next))

    def _fill_places(self) -> None:
        while self._next and len(self._tasks) < self._worker.concurrency and not self._is_over:
            delivered = next(iter(self._next))
            self._tasks[delivered] = self._loop.create_task(self._next.pop(delivered)(), name="run a job")

    def _give_back(self, deliveries: list[tuple[int, int]]) -> None:
        """Return those jobs to the queue that still have no place, and offer no place that is still in use."""
        for delivered in deliveries:
            if self._next.pop(delivered, None) is not None:
                self._outcomes.append(messages.Outcome(*delivered, "conflict"))
                self._ending.clear()
                self._worker.wake.set()

    def _follow_notes(self, taken: messages.TakenWithFirsts) -> None:
        self._give_back([(job_id, step) for job_id, step in self._next if job_id in taken.cancelled])
        for delivered, job in self._jobs.items() if taken.cancelled else ():
            if job.id in taken.cancelled and not job.is_cancelled:
                job.is_cancelled = True
                self._tasks[delivered].cancel()
                if job._calls is not None:
                    job._calls.note_cancellation()
                if job._tx is not None and job._tx.participants:  # a thread may run on; SQL writers must not wait
                    asyncio.get_running_loop().call_later(1, job._tx.leave)
        if taken.undeclared and taken.undeclared != self._undeclared:
            notice = "%s obeys limits that it does not declare: %s; to remove one, declare it as Limit.NONE"
            log.warning(notice, self._worker.title, taken.undeclared)
        self._undeclared = taken.undeclared

    async def _step(self, free_count: int, *, is_last: bool = False) -> messages.TakenWithFirsts | None:
        """Report outcomes and take jobs. Return None if the step was refused together with its acknowledgements."""
        outcomes = self._outcomes[:]
        taken = await self._seat.step(outcomes, free_count, self._send_step, is_last=is_last)
        if taken is not None:
            del self._outcomes[: len(outcomes)]
        return taken

    async def _send_step(self, command: list[bytes]) -> bytes | None:
        reply: bytes | None
        if acknowledged := list(self._acknowledgements.waiting):
            reply = await self._acknowledgements.send_with(command)
            if reply is not None:
                self._ending.update((delivered, None) for delivered in acknowledged if delivered in self._tasks)
        else:
            reply = await self._db.executor.write(command)
        return reply

    async def _admit(self, job: Job[Any], delivery: messages.Delivery) -> bool:
        """Give a job its ticket, and return whether its handler may run."""
        attempt = JobAttempt(
            is_first=job._is_first,
            is_over=lambda: job.is_cancelled or not job.remaining or job.held.remaining <= 0,
            has_used_tx=lambda: job._tx is not None,
        )
        job._ticket = self._tickets.ticket_for(delivery, attempt)
        if job._ticket is None:
            return True
        is_admitted = await self._tickets.admit(job._ticket, delivery)
        if job._ticket.is_foreign and not self._queue._is_shared:  # it waits for a worker with its database
            job._ticket.wait_s = job._ticket.gates.note_problem(FOREIGN_JOB)
            return False
        return is_admitted

    async def _run_job(self, delivery: messages.Delivery, step: int, taken_at: float, *, is_first: bool) -> None:
        acknowledgement = (b"QUORATE.QACK", self._key, self._seat.name, delivery.id, step)

        def begin() -> Transaction:
            tx = work_transaction(self._db, self._held)
            tx.execute(*acknowledgement)
            if self._queue.keep_results_ms:
                keep_result(self._queue, tx, delivery.id, NOT_RETURNED)  # remains only if the handler commits
            return tx

        current_work.set(f"queue {self._queue.name}")
        running_job.set(asyncio.current_task(self._loop))
        outcome = messages.Outcome(delivery.id, step, "done")
        try:
            with (
                observe("queue.process", self._queue.name, link=read_label(delivery.traceparent).traceparent)
                if self._is_recorded
                else _UNOBSERVED,
                self._db._contender() as contender,
            ):
                is_ended = was_refused = False
                if messages.REFERENCE.match(data := delivery.payload):
                    data = await self._queue.payloads.load(data, "the payload", is_patient=True)
                while not is_ended:
                    payload = decode(data, self._worker.payload_type, "the payload", find_subclasses=True)
                    job = Job(delivery.id, payload, delivery.attempt, self._held, taken_at, begin)
                    self._jobs[delivery.id, step], job._was_refused = job, was_refused
                    job._acknowledgement, job._is_repeated = acknowledgement, contender.has_waited
                    job._shift, job._is_first, is_first = self, is_first, False
                    job._label = delivery.traceparent
                    if registry.sources and self._worker._is_overseen and not await self._admit(job, delivery):
                        outcome.verdict = "conflict"
                        await self._worker._set_aside(job, delivery)
                        break
                    try:
                        is_ended = await self._maybe_end(job, outcome, contender)
                    except QuorateError as refusal:
                        if was_refused or self._worker.on_refusal != "skip" or not is_final(refusal):
                            raise
                        log.warning("job %d in %r was refused", job.id, self._queue.name, exc_info=True)
                        job.rollback()
                        was_refused = True
            if job._tx and job._tx._after_commit and await has_committed(self._queue, job):
                await run_after_commit(job.tx, self._worker.timeout_s)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  (it becomes the outcome)
            if self._is_over:
                return
            await self._note_failure(delivery, outcome, error)
        finally:
            running_job.set(None)  # the task and its context would refer to each other until a garbage collection
            if (last := self._jobs.pop((delivery.id, step), None)) and last._tx:
                last._tx.leave()
        del self._tasks[delivery.id, step]
        is_place_offered = self._seat.is_expected or (delivery.id, step) in self._ending
        if self._ending or self._next:
            self._ending.pop((delivery.id, step), None)
            self._fill_places()
        if last and last._is_acknowledged and is_place_offered and self._worker.concurrency:
            return
        # Leaving returns jobs without the delay of a conflict. But the worker cannot leave while a thread runs.
        if outcome.verdict == "conflict" and last and last._wait_s:
            # The queue would offer it again at once, and before all later jobs. So it waits here, without a place.
            self._loop.call_later(last._wait_s, self._report_late, outcome, last)
        elif outcome.verdict != "conflict" or not self._is_interrupted or self._worker.threads:
            self._outcomes.append(outcome)
        self._worker.wake.set()

    def _begin_rest(self) -> None:
        """Ask for no jobs for a moment, so that other workers get them."""
        self._declined_rest = self._declined_rest or self._loop.call_later(_DECLINED_REST_S, self._end_rest)

    def _end_rest(self) -> None:
        self._declined_rest = None
        self._worker.wake.set()

    def _report_late(self, outcome: messages.Outcome, job: Job[Any]) -> None:
        if job._postponed_s:
            self._has_postponed = True
        self._outcomes.append(outcome)
        self._worker.wake.set()

    async def _note_failure(self, delivery: messages.Delivery, outcome: messages.Outcome, error: BaseException) -> None:
        job = self._jobs.get((delivery.id, outcome.step))
        has_hung = job and job._calls and job._calls.hang
        if (self._is_interrupted and not has_hung) or (job and (job.is_cancelled or job._is_excused)):
            outcome.verdict = "conflict"  # uses no attempt; the queue returns the job, or removes a cancelled one
            return
        if isinstance(error, Declined):
            outcome.verdict = "conflict"
            self._begin_rest()
            return
        if job and isinstance(error, Postponed):
            outcome.verdict = "conflict"  # the queue ignores it if the job was replaced
            await error.hand_on(self._queue, job, delivery)
            self._has_postponed = True
            return
        is_dropped = isinstance(error, Drop) or (self._worker.on_refusal == "drop" and is_final(error))
        outcome.verdict = "dropped" if is_dropped else "failed"
        outcome.error = _error_text(error)
        if job and job._ticket:
            job._ticket.check_soon()
        if job and job._on_failure and not job._is_acknowledged:
            job.rollback()
            with contextlib.suppress(Exception, asyncio.CancelledError):  # the queue must still get the outcome
                await job._on_failure(error)
        scope = job._calls.scope if job and job._calls else ErrorScope()
        scope.report(error, f"queue {self._queue.name}", job=delivery.id, attempt=delivery.attempt)
        if not (job and job._is_failure_logged):
            log.warning(
                "attempt %d of job %d in %r failed", delivery.attempt, delivery.id, self._queue.name, exc_info=error
            )

    async def _maybe_end(self, job: Job[Any], outcome: messages.Outcome, contender: Contender) -> bool:
        """Run the handler and apply its transaction; return False if it should run again."""
        try:
            result = await self._call_handler(job)
        except Exception as error:
            if job._ticket:
                await job._ticket.judge(error)
            if not (job._tx and job.tx._maybe_note_conflict(error) and contender.may_repeat(job.tx)):
                raise
            if self._worker.concurrency and not (job.is_cancelled or self._is_interrupted or self._is_over):
                await contender.wait(job.tx)
                return False
            outcome.verdict = "conflict"
            return True
        if job.is_cancelled:  # the handler has caught the cancellation
            return True
        if job._ticket and not job._is_acknowledged and await job._ticket.close(result):
            await job._ticket.mark(job.tx)
        if self._queue.keep_results_ms and not job.tx.replies:
            keep_result(self._queue, job.tx, job.id, self._encode_result(result))
        return job._tx is None or bool(job.tx.replies) or await self._maybe_commit(job, outcome, contender)

    async def _call_handler(self, job: Job[Any]) -> object:
        """Run the handler within its time limit. The end is delayed until its threads have ended."""
        timeout_s = await self._worker._prepare_attempt(job)
        calls = job._calls = ExecutorCalls(self._loop, job, timeout_s)
        if not self._worker._is_overseen:
            calls.overseer = None
        elif calls.overseer is not None:
            calls.hang_key, calls.held = messages.hang_key(self._key, b"%d" % job.id), self._held
        return await call_in_time(self._queue, self._worker.handler, job, calls, timeout_s)

    def _encode_result(self, result: object) -> bytes:
        """Raise Drop if a result cannot be stored: another attempt would only repeat the effects of the job."""
        try:
            data = encode_large(result, "the result", self._worker.result_type)
            decode(data, self._worker.result_type, "the result")
        except QuorateError as cause:
            raise Drop(str(cause)) from cause
        return data

    async def _maybe_commit(self, job: Job[Any], outcome: messages.Outcome, contender: Contender) -> bool:
        """Apply a job's transaction; return False if the handler should run again.

        Sending it again is safe, because its acknowledgement succeeds only once.
        """
        tx = job.tx
        while True:
            try:
                await self.commit(job, tx)
            except OUTAGES:
                if self._is_over:
                    raise
                job._is_in_doubt = True
                await asyncio.sleep(RETRY_S)
                continue
            except Conflict:
                if not job._is_in_doubt and self._worker.concurrency:
                    if not contender.may_repeat(tx):
                        raise
                    await contender.wait(tx)
                    return False
                # The conflict may be with an earlier request of its own, which was applied. The queue knows.
                outcome.verdict = "conflict"
            except Fenced as error:
                # Not logged: usually an earlier request was applied, and then the queue ignores this outcome.
                outcome.verdict, outcome.error = "failed", str(error).encode()[: messages.ERROR_BYTES_MAX]
            return True
