"""Deliveries: which worker runs which job, and which worker is woken.

Invariants  A running job is in the set of exactly one worker. A worker runs at most one suspect.
            A cancelled job keeps its turn and its place in the limits until its delivery ends. Then it is removed.
            While jobs are delayed or held back by a rate, and workers wait, one of them has a timer for the first job
            or has been woken.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from msgspec.structs import astuple, replace

from quorate.base.common.queue_messages import (
    BATCH_BYTES_MAX,
    BATCH_COUNT_MAX,
    ERROR_BYTES_MAX,
    REMOTE_WORKER,
    Declared,
    Delivery,
    Limit,
    Limits,
    Outcome,
    Step,
    Taken,
    TakenWithFirsts,
    TakenWithHold,
    TakenWithNotes,
    hang_key,
    paused_key,
    worker_tenure,
)
from quorate.base.common.reply import CommandError
from quorate.base.common.restored_copies import HELD_JOBS_KEY
from quorate.node.store.commands.tenures import fenced, is_held
from quorate.node.store.queues.bundles import ID_COUNT
from quorate.node.store.queues.jobs import FREE_LOSS_COUNT, JOB_COST, Jobs, Record, Seat
from quorate.node.store.queues.shares import PATIENCE_MS, shares_of

WORKER_COUNT_MAX: Final = 1_000
_CONFLICT_DELAY_MS: Final = 50
_EXCUSE_COUNT_MAX: Final = 3
_EXCUSE_KEEP_MS: Final = 86_400_000
# The value of a cancelled job in the set of its worker. From format 3.
_CANCELLED: Final = b"cancelled"
# The release of a restored copy calls no worker, so each asks again after this time.
_HELD_WAIT_MS: Final = 2_000


class Dispatch(Jobs):
    """A queue with its workers."""

    def step(self, step: Step, declared: Declared | None = None) -> Taken:
        """Apply the outcomes that a worker reports, and give it jobs, unless a restored copy holds them."""
        if self.space.store.system_space.peek(HELD_JOBS_KEY) is None:
            return self._step(step, declared)
        taken = TakenWithHold(*astuple(self._step(replace(step, free_count=0), declared)))
        taken.wait_ms, taken.is_held = _HELD_WAIT_MS, True
        return taken

    def _step(self, step: Step, declared: Declared | None) -> Taken:
        header, seat = self.header, self._seat_for(step)
        header.policy = step.policy
        self.advance(BATCH_COUNT_MAX)
        if declared:
            self.groups.set_limits(declared)
        if header.limiting:
            self.groups.advance(header.now_ms)
        if header.seats.pop(step.worker, None) is None:
            # A restored backup has workers, but no tenures whose end would return their jobs.
            for worker in list(header.seats):
                if not self._is_alive(worker):
                    self.leave(worker)
        header.seats[step.worker] = seat
        if seat.step > step.answered:
            for job in self._running(step.worker):
                if job.step > step.answered and self._maybe_take_back(job):
                    self.admit(job)
        for outcome in self._finish_bundled(step.worker, step.outcomes):
            self.settle(step.worker, outcome)
        share = self._share_of(step)
        deliveries, first_ids = self._deliver(step, seat, share)
        seat.step, seat.is_leaving = step.number, step.is_last
        seat.free_count, seat.alarm_ms = step.free_count - len(deliveries), 0
        if seat.free_count and (due_ms := self._unattended_due_ms()):
            seat.alarm_ms = due_ms
        if share < step.free_count:
            seat.alarm_ms = min(filter(None, (seat.alarm_ms, header.now_ms + PATIENCE_MS)))
        wait_ms = max(0, seat.alarm_ms - header.now_ms) if seat.alarm_ms else None
        return self._with_notes(Taken(deliveries, wait_ms, self.space.store.stamp_ms), step.worker, declared, first_ids)

    def _with_notes(self, taken: Taken, worker: bytes, declared: Declared | None, first_ids: list[int]) -> Taken:
        if self.space.store.format < 3:
            return taken
        cancelled = [int.from_bytes(item) for item, mark in self.running.read(worker).items() if mark == _CANCELLED]
        undeclared = None
        if limiting := self.header.limiting:
            own = Limits(declared.queue or Limit(), declared.group or Limit()) if declared else Limits()
            undeclared = None if own == limiting.limits else limiting.limits
        fields = taken.deliveries, taken.wait_ms, taken.wall_ms, cancelled, undeclared, self.space.store.revision
        return TakenWithFirsts(*fields, first_ids) if first_ids else TakenWithNotes(*fields)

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

    def _takers(self) -> dict[bytes, int]:
        """Return the free places of the workers that were just woken, and then of those that wait."""
        seats, now_ms = self.header.seats.items(), self.header.now_ms
        woken = {worker: -seat.free_count for worker, seat in seats if -seat.alarm_ms > now_ms}
        return woken | {worker: seat.free_count for worker, seat in seats if seat.free_count > 0}

    def _shares(self, count: int, takers: dict[bytes, int]) -> list[int]:
        if len(takers) == 1 or count >= sum(takers.values()):
            return [min(count, free_count) for free_count in takers.values()]
        loads, idle_count = [], 0
        for worker, free_count in takers.items():
            loads.append((len(self.running.read(worker)), free_count))
            idle_count += not loads[-1][0]
            if idle_count == count:  # later ones get nothing
                break
        return shares_of(count, loads)

    def _share_of(self, step: Step) -> int:
        """Return how many jobs a step may take. That is less than it asks for only if it leaves some to others."""
        counts = self.header.counts
        count = min(counts["ready"], self._room()) if self.header.limiting else counts["ready"]
        if self.space.store.format < 4 or counts["suspect"] or not (count and step.free_count):
            return step.free_count
        if self.header.limiting and not self._offered_counts()[0]:
            return step.free_count
        own = {step.worker: step.free_count}
        share = self._shares(count, own | self._takers() | own)[0]
        return share if share < count else step.free_count

    def _deliver(self, step: Step, seat: Seat, share: int) -> tuple[list[Delivery], list[int]]:
        running, first_ids = self.running[step.worker], []
        count = max(0, min(share, BATCH_COUNT_MAX - len(running)))
        deliveries = [] if self.header.limiting or self.header.counts["suspect"] else self._deliver_bundled(step, count)
        count, size_bytes = count - len(deliveries), sum(len(one.payload) for one in deliveries)
        jobs = self._within_limits(seat, count) if self.header.limiting else self._first(seat, count)
        for job in jobs:
            self.detach(job)
            if job.step and self._maybe_fail_as_hung(job):  # its lease ended before the error was stored
                continue
            if job.given.key and not job.step and self.space.store.format >= 4:
                first_ids.append(job.id)
            if job.state == "suspect":
                seat.suspect = job.id
            job.worker, job.step = step.worker, step.number
            self.attach(job, "running")
            running[job.id.to_bytes(8)] = b""
            payload = self.payload(job)
            deliveries.append(Delivery(job.id, 1 + job.failure_count + job.loss_count, payload, job.given.traceparent))
            size_bytes += len(payload)
            if size_bytes >= BATCH_BYTES_MAX:
                break
        if limiting := self.header.limiting:
            limiting.starts.add(limiting.limits.queue, len(deliveries), self.header.now_ms)
            self.groups.refresh(self.header.now_ms)
        return deliveries, first_ids

    def _deliver_bundled(self, step: Step, count: int) -> list[Delivery]:
        """Deliver the first ready jobs while they are in bundles. It does the same as `_deliver`, with fewer calls."""
        running, bundles, ready, deliveries = self.running[step.worker], self.bundles, self.indexes["ready"], []
        for item in islice(ready.items(), count if self.header.counts["ready"] else 0):
            job_id = int.from_bytes(field := item[-8:])
            if (job := bundles[number := job_id // ID_COUNT].get(job_id)) is None:
                break
            if job.step and self._hang_of(job):
                break
            job.state, job.worker, job.step = "running", step.worker, step.number
            running[field], bundles.changed[number] = b"", None
            attempt = 1 + job.failure_count + job.loss_count
            deliveries.append(Delivery(job_id, attempt, job.given.payload, job.given.traceparent))
        ready.remove_first(len(deliveries))
        self.header.counts["ready"] -= len(deliveries)
        self.header.counts["running"] += len(deliveries)
        self.space.store.element_count += JOB_COST * len(deliveries)
        return deliveries

    def _finish_bundled(self, worker: bytes, outcomes: list[Outcome]) -> Iterator[Outcome]:
        """Do what `settle` does for jobs in bundles that are done, with fewer calls. Yield the other outcomes."""
        header, running, bundles, store = self.header, self.running[worker], self.bundles, self.space.store
        for outcome in outcomes:
            records = bundles[number := outcome.id // ID_COUNT]
            job, field = records.get(outcome.id), outcome.id.to_bytes(8)
            if job is None or outcome.verdict != "done" or outcome.step != job.step or running.get(field) != b"":
                yield outcome
                continue
            del running[field], records[job.id]
            bundles.changed[number] = None
            header.counts["running"] -= 1
            header.done_count += 1
            store.element_count += JOB_COST
            if store.on_change is not None:
                self._report_removal(job)

    def _first(self, seat: Seat, count: int) -> Iterator[Record]:
        """Return the first jobs that are offered to a worker."""
        items = list(islice(self.indexes["ready"].items(), count))
        if self.header.counts["suspect"] and not seat.suspect:
            items[:0] = islice(self.indexes["suspect"].items(), 1)
        return map(self.at, items[:count])

    def _within_limits(self, seat: Seat, count: int) -> Iterator[Record]:
        """Yield jobs one by one, because each delivery changes what the group of its job offers."""
        count, now_ms = min(count, self._room()), self.header.now_ms
        for _ in range(BATCH_COUNT_MAX):
            self.groups.refresh(now_ms)
            if not count or (job := next(self._first(seat, 1), None)) is None:
                return
            if not job.group or self.groups.has_room(job.group, now_ms):
                count -= 1
                yield job

    def _room(self) -> int:
        """Return how many jobs the limit of the whole queue lets start now."""
        limiting = self.groups.limiting
        if self.is_paused:
            return 0
        return limiting.starts.room(limiting.limits.queue, self.header.counts["running"], self.header.now_ms)

    @property
    def is_paused(self) -> bool:
        """Whether no job may start. Only a queue with `limiting` can be paused, so the others never ask."""
        return self.space.store.format >= 7 and self.space.find(paused_key(self.key)) is not None

    def set_paused(self, *, is_paused: bool) -> None:
        """Hold all jobs back, as a limit would, or release them."""
        self.header.limiting = self.groups.limiting
        if is_paused:
            self.space.put(paused_key(self.key), b"1")
        else:
            self.space.delete(paused_key(self.key))

    def _offered_counts(self) -> tuple[int, int]:
        """Return the numbers of ready jobs and of suspects that their groups do not hold back."""
        counts, parked = self.header.counts, self.groups.limiting.parked_counts
        return counts["ready"] - parked["ready"], counts["suspect"] - parked["suspect"]

    def delivered(self, worker: bytes, outcome: Outcome) -> Record | None:
        """Return the job of an outcome, or None if that delivery has already ended."""
        job = self.find(outcome.id)
        is_current = job is not None and (job.state, job.worker, job.step) == ("running", worker, outcome.step)
        return job if is_current and worker in self.header.seats else None

    def settle(self, worker: bytes, outcome: Outcome) -> None:
        """End a delivery, unless it has already ended."""
        job = self.delivered(worker, outcome)
        if job is None or not self._maybe_take_back(job):
            return
        if outcome.verdict == "done":
            self.header.done_count += 1
            self.remove(job, self.header.policy.keep_keys_ms)
        elif outcome.verdict == "conflict":
            self.postpone(job, _CONFLICT_DELAY_MS)
        else:
            self.fail(job, outcome.error, is_final=outcome.verdict == "dropped")

    def leave(self, worker: bytes, *, is_unheard: bool = False) -> None:
        """Remove a worker and return its jobs to the queue."""
        for job in self._running(worker):
            if not self._maybe_take_back(job) or self._maybe_fail_as_hung(job):
                continue
            if self.header.seats[worker].is_leaving or (is_unheard and self._maybe_excuse(job)):
                self.admit(job)
            elif job.loss_count < FREE_LOSS_COUNT:
                job.loss_count += 1
                self.admit(job)
            else:
                self.fail(job, b"the worker crashed or lost its lease")
        del self.header.seats[worker]

    def _hang_of(self, job: Record) -> bytes:
        entry = self.space.find(hang_key(self.key, b"%d" % job.id)) if self.space.store.format >= 4 else None
        return entry.value if entry and isinstance(entry.value, bytes) else b""

    def _maybe_fail_as_hung(self, job: Record) -> bool:
        """Fail the attempt of a detached job, if it is known to have frozen its worker."""
        if error := self._hang_of(job):
            self.space.delete(hang_key(self.key, b"%d" % job.id))
            self.fail(job, (b"TimeoutError: " + error)[:ERROR_BYTES_MAX])
        return bool(error)

    def _maybe_excuse(self, job: Record) -> bool:
        """Return whether to forget that a job has lost its worker in an outage. The job may also be its cause."""
        key = b"%bexcused:%b" % (self.prefix, job.given.turn or b"%d" % job.id)  # all jobs of a run have one turn
        marks = self.space.value(key, bytes)
        if not job.worker.startswith(REMOTE_WORKER) or len(marks) >= _EXCUSE_COUNT_MAX:
            return False
        self.space.put(key, marks + b"x", self.space.store.time_ms + _EXCUSE_KEEP_MS)
        return True

    def cancel_delivery(self, job: Record) -> None:
        """Cancel a running job, free its key, and wake its worker."""
        self.running[job.worker][job.id.to_bytes(8)] = _CANCELLED
        if job.given.key:
            self.space.delete(self.prefix + b"key:" + job.given.key)
        job.given.key, job.error = b"", b"Cancelled: the job is removed when its handler has ended"
        self._write(job)
        self.space.signal(worker_tenure(self.key, job.worker))

    def is_cancelled(self, job: Record) -> bool:
        """Return whether a running job was cancelled."""
        return self.running.read(job.worker).get(job.id.to_bytes(8)) == _CANCELLED and self.space.store.format >= 3

    def _running(self, worker: bytes) -> list[Record]:
        return [self.at(item) for item in self.running.read(worker)]

    def _maybe_take_back(self, job: Record) -> bool:
        """Detach a running job. If it was cancelled, remove it and return False."""
        is_cancelled = self.is_cancelled(job)
        self.running[job.worker].pop(job.id.to_bytes(8), None)
        seat = self.header.seats[job.worker]
        if seat.suspect == job.id:
            seat.suspect = 0
        self.detach(job)
        if is_cancelled:
            self.remove(job)
        return not is_cancelled

    def _unattended_due_ms(self) -> int | None:
        """Return when the first delayed job is due or a rate lets one start, unless a worker has a timer for it."""
        due_ms, now_ms = self.next_due_ms(), self.header.now_ms
        if limiting := self.header.limiting:
            opens_ms = limiting.starts.opens_ms(limiting.limits.queue, now_ms) if any(self._offered_counts()) else 0
            due_ms = min(filter(None, (due_ms, opens_ms, self.groups.next_due_ms(now_ms))), default=None)
        return None if due_ms and any(0 < seat.alarm_ms <= due_ms for seat in self.header.seats.values()) else due_ms

    def _wake_for(self, count: int) -> None:
        """Wake the workers that have a share of some jobs."""
        seats, takers, until_ms = self.header.seats, self._takers(), self.header.now_ms + PATIENCE_MS
        if not (waiting := [worker for worker in takers if seats[worker].free_count > 0]):
            return
        shares = dict(zip(takers, self._shares(count, takers), strict=False))
        chosen = [worker for worker in waiting if shares.get(worker)]
        if not chosen and not any(0 < seats[worker].alarm_ms <= until_ms for worker in waiting):
            chosen = waiting[:1]  # those that were woken before may be dead
        for worker in chosen:
            seats[worker].free_count, seats[worker].alarm_ms = -takers[worker], -until_ms
            self.space.signal(worker_tenure(self.key, worker))

    def save(self) -> None:
        """Wake as many workers as the jobs need, and store the header."""
        counts = self.header.counts
        ready_count, suspect_count = counts["ready"], counts["suspect"]
        if self.header.limiting:
            self.groups.refresh(self.header.now_ms)
            ready_count, suspect_count = (min(count, self._room()) for count in self._offered_counts())
        ready_count = ready_count or int(bool(self._unattended_due_ms()))
        if ready_count and self.space.store.format >= 4:
            self._wake_for(ready_count)
            ready_count = 0
        for worker, seat in self.header.seats.items():
            if seat.free_count > 0 and (ready_count > 0 or (suspect_count > 0 and not seat.suspect)):
                ready_count -= seat.free_count
                suspect_count -= not seat.suspect
                seat.free_count = seat.alarm_ms = 0
                self.space.signal(worker_tenure(self.key, worker))
        super().save()
