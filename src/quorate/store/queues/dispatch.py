"""Deliveries: which worker runs which job, and which worker is woken.

Invariants  A running job is in the set of exactly one worker. A worker runs at most one suspect.
            While jobs are delayed and workers wait, one of them has a timer for the first job or has been woken.
"""

from itertools import islice
from typing import Final

from quorate.store.commands.tenures import fenced, is_held
from quorate.store.queues.jobs import FREE_LOSS_COUNT, Jobs, Record, Seat
from quorate.store.queues.messages import (
    BATCH_BYTES_MAX,
    BATCH_COUNT_MAX,
    Delivery,
    Outcome,
    Step,
    Taken,
    worker_tenure,
)
from quorate.store.reply import CommandError
from quorate.store.state.space import Change

WORKER_COUNT_MAX: Final = 1_000
_CONFLICT_DELAY_MS: Final = 50


class Dispatch(Jobs):
    """A queue with its workers."""

    def step(self, step: Step) -> Taken:
        """Apply the outcomes that a worker reports, and give it jobs."""
        header, seat = self.header, self._seat_for(step)
        header.policy = step.policy
        self.advance(BATCH_COUNT_MAX)
        if header.seats.pop(step.worker, None) is None:
            # A restored backup has workers, but no tenures whose end would return their jobs.
            for worker in list(header.seats):
                if not self._is_alive(worker):
                    self.leave(worker)
        header.seats[step.worker] = seat
        if seat.step > step.answered:
            for job in self._running(step.worker):
                if job.step > step.answered:
                    self.admit(self._take_back(job))
        for outcome in step.outcomes:
            self.settle(step.worker, outcome)
        deliveries = self._deliver(step, seat)
        seat.step, seat.is_leaving = step.number, step.is_last
        seat.free_count, seat.alarm_ms = step.free_count - len(deliveries), 0
        if seat.free_count and (due_ms := self._unattended_due_ms()):
            seat.alarm_ms = due_ms
        wait_ms = max(0, seat.alarm_ms - header.now_ms) if seat.alarm_ms else None
        return Taken(deliveries, wait_ms, self.space.store.stamp_ms)

    def _seat_for(self, step: Step) -> Seat:
        """Return the seat of a worker, or a new one. Raise CommandError if the step must not be applied."""
        tenure, seat = worker_tenure(self.key, step.worker), self.header.seats.get(step.worker)
        # A worker loses its seat but not its tenure if the database is flushed.
        if not is_held(self.space, tenure, step.epoch) or (seat is None and step.answered):
            raise fenced(tenure, step.epoch)
        if seat is None:
            oldest = next(iter(self.header.seats), b"")
            if len(self.header.seats) >= WORKER_COUNT_MAX and self._is_alive(oldest):
                raise CommandError("TOOLARGE", f"a queue may have at most {WORKER_COUNT_MAX} workers")
            return Seat(step.epoch)
        if step.number <= seat.step:
            raise CommandError("CONFLICT", f"step {step.number} arrived after step {seat.step}")
        return seat

    def _is_alive(self, worker: bytes) -> bool:
        return is_held(self.space, worker_tenure(self.key, worker), self.header.seats[worker].epoch)

    def _deliver(self, step: Step, seat: Seat) -> list[Delivery]:
        running = self.running[step.worker]
        count = max(0, min(step.free_count, BATCH_COUNT_MAX - len(running)))
        items = list(islice(self.indexes["ready"].items(), count))
        if self.header.counts["suspect"] and not seat.suspect:
            items[:0] = islice(self.indexes["suspect"].items(), 1)
        deliveries, size_bytes = [], 0
        for item in items[:count]:
            job = self.detach(self.at(item))
            if job.state == "suspect":
                seat.suspect = job.id
            job.worker, job.step = step.worker, step.number
            self.attach(job, "running")
            running[item[-8:]] = b""
            payload = self.payload(job)
            deliveries.append(Delivery(job.id, 1 + job.failure_count + job.loss_count, payload, job.given.traceparent))
            size_bytes += len(payload)
            if size_bytes >= BATCH_BYTES_MAX:
                break
        return deliveries

    def delivered(self, worker: bytes, outcome: Outcome) -> Record | None:
        """Return the job of an outcome, or None if that delivery has already ended."""
        job = self.find(outcome.id)
        is_current = job is not None and (job.state, job.worker, job.step) == ("running", worker, outcome.step)
        return job if is_current and worker in self.header.seats else None

    def settle(self, worker: bytes, outcome: Outcome) -> None:
        """End a delivery, unless it has already ended."""
        job = self.delivered(worker, outcome)
        if job is None:
            return
        self._take_back(job)
        if outcome.verdict == "done":
            self.header.done_count += 1
            self.remove(job, self.header.policy.keep_keys_ms)
        elif outcome.verdict == "conflict":
            self.postpone(job, _CONFLICT_DELAY_MS)
        else:
            self.fail(job, outcome.error, is_final=outcome.verdict == "dropped")

    def leave(self, worker: bytes) -> None:
        """Remove a worker and return its jobs to the queue."""
        for job in self._running(worker):
            self._take_back(job)
            if self.header.seats[worker].is_leaving:
                self.admit(job)
            elif job.loss_count < FREE_LOSS_COUNT:
                job.loss_count += 1
                self.admit(job)
            else:
                self.fail(job, b"the worker crashed or lost its lease")
        del self.header.seats[worker]

    def _running(self, worker: bytes) -> list[Record]:
        return [self.at(item) for item in self.running.read(worker)]

    def _take_back(self, job: Record) -> Record:
        self.running[job.worker].pop(job.id.to_bytes(8), None)
        seat = self.header.seats[job.worker]
        if seat.suspect == job.id:
            seat.suspect = 0
        return self.detach(job)

    def _unattended_due_ms(self) -> int | None:
        """Return when the first delayed job is due, unless a worker has a timer for it."""
        due_ms = self.next_due_ms()
        return None if due_ms and any(0 < seat.alarm_ms <= due_ms for seat in self.header.seats.values()) else due_ms

    def save(self) -> None:
        """Wake as many workers as the jobs need, and store the header."""
        store, counts = self.space.store, self.header.counts
        ready_count, suspect_count = counts["ready"] or int(bool(self._unattended_due_ms())), counts["suspect"]
        for worker, seat in self.header.seats.items():
            if seat.free_count and (ready_count > 0 or (suspect_count > 0 and not seat.suspect)):
                ready_count -= seat.free_count
                suspect_count -= not seat.suspect
                seat.free_count = seat.alarm_ms = 0
                if store.on_change is not None:
                    store.on_change(Change(store.revision + 1, self.space.db, worker_tenure(self.key, worker), "put"))
        super().save()
