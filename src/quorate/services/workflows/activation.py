"""Continues one run until it waits: replays it, runs its steps, and writes checkpoints.

A checkpoint is one transaction with an input, the events that follow from it, and their timers and messages. A step
runs only after the checkpoint with its `started` event, which is therefore also the record that it must be undone.

The worker's tenure fences other workers. It covers all jobs of this worker, so a checkpoint also requires the version
of the history that it continues. That refuses a request that arrives late or twice.

An attempt that is asked to end stays pending in the interpreter until it has ended, so no undo step overtakes it.
"""

import asyncio
import contextlib
import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice, takewhile
from operator import methodcaller
from typing import Any, Final

import msgspec

from quorate.client import Contender, Transaction
from quorate.kernel import seconds
from quorate.kernel.errors import Conflict, DefiniteError, Refused, TooLarge, UsageError
from quorate.services.executor_calls import run_after_commit
from quorate.services.queues.job import Job
from quorate.services.running import OUTAGES, RETRY_S, is_final, work_transaction
from quorate.services.stopping import INTERRUPT
from quorate.services.tickets.evidence import LostCommit
from quorate.services.workflows import signal_keys
from quorate.services.workflows.event_jobs import put_jobs
from quorate.services.workflows.history import INTERRUPTED, NULL, STOPPED, VALUE_BYTES_MAX, Error, Event, RunInfo
from quorate.services.workflows.live import LiveRun
from quorate.services.workflows.observers import notify
from quorate.services.workflows.operations import Call
from quorate.services.workflows.pulse import Pulse, awaits_thread
from quorate.services.workflows.records import (
    PAGE_ROW_COUNT,
    Records,
    timer_of,
    to_events,
)
from quorate.services.workflows.step_receipts import StepReceipts
from quorate.services.workflows.steps import cancellation, failure
from quorate.services.workflows.suspects import maybe_admit

# While steps run, `Wake` jobs wait for the turn, so the inbox is read this often. Progress is stored as often.
_INBOX_S: Final = 0.5
# A run whose next attempt must wait for a suspect asks again after this time.
_SUSPECT_WAIT_S: Final = 0.5
_CHECKPOINT_EVENT_COUNT_MAX: Final = 100
_PROGRESS_COUNT_MAX: Final = 64
# Steps that one commit hands on or resumes.
_RESUMED_COUNT_MAX: Final = 1_024
_REFUSED_FOR: Final = seconds(60)


@dataclass(slots=True)
class _Running:
    """An attempt of a step, with its repetitions after conflicts."""

    task: asyncio.Task[Event]
    tx: Transaction
    contender: Contender
    pulse: Pulse
    # False while it waits for its turn, as after a conflict.
    has_begun: bool = False
    saved_progress: bytes | None = None
    is_cancelled: bool = False


class Activation:
    """The work of one `Wake` job. After any exception the job is repeated, from what the store contains."""

    def __init__(
        self, records: Records, job: Job[Any], info: RunInfo, run: LiveRun, *, is_stopping: Callable[[], bool]
    ) -> None:
        self._records = records
        self._db = records.db
        self._info = info
        self._job = job
        # Called when the run has ended or paused.
        self.on_status: Callable[[RunInfo], None] = lambda _info: None
        # Called when the cluster has answered a request about events. A run that is interrupted makes finitely many.
        self.on_answer: Callable[[], None] = lambda: None
        self._run = run
        self._interpreter = run.interpreter
        self._is_stopping: Callable[[], bool] = lambda: is_stopping() or self._is_halted
        self._is_interrupted = self._is_cancelled = False
        # Why the store takes no more events, or must not.
        self._overflow: TooLarge | LostCommit | None = None
        self._receipts = StepReceipts(self._db, info, run.interpreter, job.held, self._halt)
        self._tick_at = asyncio.get_running_loop().time() + _INBOX_S
        self._progress = records.key(info.address.id, "progress")
        self._history = records.key(info.address.id, "history")
        self._inbox = records.key(info.address.id, "inbox")
        self._signal_keys = records.signal_keys_key(info.address)
        self._inbox_head: bytes | None = None
        self._attempts: dict[Call[Any], _Running] = {}
        # What to call when the attempt of a step that had lost a worker is recorded; see `suspects`.
        self._admitted: dict[Call[Any], Callable[[], object]] = {}
        # Steps whose attempt has ended; None when it may be time for a tick. Short steps share one timer.
        self._ended: asyncio.Queue[Call[Any] | None] = asyncio.Queue()
        self._timer: asyncio.TimerHandle | None = None

    @property
    def _is_halted(self) -> bool:
        """Whether the run pauses. Then the interpreter may be ahead of the store, and only running steps continue."""
        return self._overflow is not None or self._interpreter.defect is not None

    def _halt(self, loss: LostCommit) -> None:
        self._overflow = loss

    def _is_abandoned(self, call: Call[Any]) -> bool:
        return call.is_done and not self._is_halted

    @property
    def is_waiting(self) -> bool:
        """After `run`: whether the interpreter can continue the stored history at the next wake-up."""
        return self._info.status == "running" and not self._is_stopping() and not self._interpreter.continuation()

    async def run(self) -> float | None:
        """Apply inputs until the run ends, pauses, or waits without a running step.

        Returns:
            None; or if inputs are left, the seconds after which another `Wake` job must continue the run.
        """
        observers = self._interpreter.workflow.observers
        is_first = self._run.saved_count == self._interpreter.history[0].attempt == 1
        notify(observers, lambda each: each.on_wake(self._info, is_first=is_first))
        try:
            await self._checkpoint(self._transaction())
            former = [call for call in reversed(self._interpreter.running) if call not in self._attempts]
            while self._info.status == "running" or self._attempts:
                if self._overflow is None and (continuation := self._interpreter.continuation()):
                    await self._begin_again(*continuation)
                    return 0
                if self._attempts and asyncio.get_running_loop().time() >= self._tick_at:
                    await self._tick()
                is_stopping = self._is_stopping()
                if not is_stopping and self._inbox_head is not None and await self._maybe_take_input(self._inbox_head):
                    continue
                if not is_stopping and self._inbox_head is None and former:
                    # Only now: a worker that has stopped leaves the outcomes of its steps in the inbox.
                    await self._record_lost(former)
                elif self._attempts:
                    await self._wait()
                elif self._overflow is not None:
                    await self._pause_for(self._overflow)
                elif is_stopping:
                    return 0
                else:
                    return None if self._inbox_head is None else _SUSPECT_WAIT_S
        except Exception:
            # The repeated job records these attempts as interrupted, and may undo them. So their threads must end.
            if tasks := self._cancel_attempts():
                await asyncio.wait(tasks)
            raise
        finally:
            self._stop_timer()
            self._cancel_attempts()
            for running in self._attempts.values():
                running.tx.leave()
                running.contender.leave()
            for release in self._admitted.values():
                release()
            notify(observers, lambda each: each.on_leave(self._info))
        return None

    def _cancel_attempts(self) -> list[asyncio.Task[Event]]:
        for running in self._attempts.values():
            running.pulse.stop("the worker has lost the run")
            running.task.cancel()
        return [running.task for running in self._attempts.values()]

    def interrupt(self) -> None:
        """Cancel the running steps, because the grace time of a worker that stops has ended."""
        self._is_interrupted = True
        for running in self._attempts.values():
            running.pulse.stop(INTERRUPT)
            running.task.cancel(INTERRUPT)

    def _transaction(self) -> Transaction:
        return work_transaction(self._db, self._job.held)

    async def _begin_again(self, first: Event, unused: list[Event]) -> None:
        """Replace the history. Inputs that it has not used go back to the head of the inbox."""
        tx = self._transaction()
        tx.execute("DEL", self._history, self._progress)
        signal_keys.carry_over(tx, self._signal_keys, self._interpreter, unused)
        self._records.append(tx, self._info.address.id, first)
        for event in reversed(unused):
            tx.execute("LPUSH", self._inbox, self._records.to_row(tx, self._info.address.id, event))
        await self._commit(tx)

    async def _maybe_take_input(self, data: bytes) -> bool:
        [event] = await self._records.load(to_events([data]), is_patient=True)
        if len(self._interpreter.pending) > 1 and self._is_resumption(event):
            await self._resume_steps()
            return True
        tx = self._transaction()
        tx.execute("LPOP", self._inbox)
        if await signal_keys.accepts(self._read, self._signal_keys, self._info.address, self._interpreter, event):
            if (operation := self._interpreter.pending.get(event.path)) and operation._sent:
                event = msgspec.structs.replace(event, name=operation.name)  # the child has given only its workflow
            if event.type == "retried" and isinstance(call := self._interpreter.pending[event.path], Call):
                if (release := maybe_admit(self._db, call)) is None:
                    return False
                self._admitted[call] = release
            self._interpreter.apply(event)
        elif event.kind == "update":
            self._records.reply(
                tx, self._info.address, event.key, Event("failed", error=self._interpreter.refusal(event))
            )
        await self._checkpoint(tx)
        if event.type == "cancelled":
            self._is_cancelled = True
            self._stop_abandoned()
        return True

    def _is_resumption(self, event: Event) -> bool:
        """Return whether an input only leads to the next attempt of a step. It runs no code, and needs no timer."""
        call = self._interpreter.pending.get(event.path)
        if not isinstance(call, Call) or call.is_done or not self._interpreter.accepts(event):
            return False
        return not call.loss_count if event.type == "retried" else (event.type, event.error) == ("delayed", STOPPED)

    async def _resume_steps(self) -> None:
        """Take all such inputs at the head of the inbox with one commit."""
        tx, start, count = self._transaction(), self._run.saved_count, 0
        for first in range(0, _RESUMED_COUNT_MAX, PAGE_ROW_COUNT):
            page = [b"LRANGE", self._inbox, b"%d" % first, b"%d" % (first + PAGE_ROW_COUNT - 1)]
            for event in takewhile(self._is_resumption, to_events(await tx._executor.read(page, "linearizable"))):
                self._interpreter.apply(event)
                count += 1
                if event.type == "delayed":  # through the inbox, so that it does not overtake a cancellation
                    self._defer(tx, timer_of(event))
            if count < first + PAGE_ROW_COUNT:
                break
        tx.execute("LTRIM", self._inbox, count, -1)
        try:
            await self._append(tx, self._interpreter.history[start:])
        except TooLarge as error:
            self._overflow = error
        self._launch_from(start)

    def _stop_abandoned(self) -> None:
        """Ask the steps that the code has abandoned to end. If the run is cancelled, also cancel their tasks."""
        for call, running in self._attempts.items():
            if self._is_abandoned(call):
                running.pulse.stop("the run was cancelled or timed out" if self._is_cancelled else "it was abandoned")
                if self._is_cancelled:
                    running.pulse.attempt.note_cancellation()
                # A thread cannot be cancelled, and what it returns must be recorded.
                is_async = inspect.iscoroutinefunction(call.step.function) and not awaits_thread(running.task)
                if self._is_cancelled and not running.is_cancelled and (is_async or not running.has_begun):
                    running.is_cancelled = True
                    running.task.cancel()

    async def _record_lost(self, former: list[Call[Any]]) -> None:
        """Take some steps that an earlier worker has run, and record those that have no outcome."""
        # The queue counts each worker that crashes or fails against the job. So if it has not, that one has stopped.
        has_stopped, pending = self._job.attempt == 1, self._interpreter.pending
        calls = [former.pop() for _ in former[: _RESUMED_COUNT_MAX if has_stopped else 1]]
        calls = [one for one in calls if one.is_running and one not in self._attempts and one.path in pending]
        if calls and (has_stopped or await self._receipts.has_committed(calls[0])):
            self._touch(tx := self._transaction())
            for call in calls:
                self._defer(tx, call._event("delayed", error=STOPPED, delay_s=0.0))
            await self._commit(tx)
        elif calls:
            hang = await self._transaction().get(self._hang_key(calls[0]))
            error = TimeoutError(hang.decode(errors="replace")) if hang else INTERRUPTED.to_exception()
            may_retry = not hang or isinstance(error, calls[0].step.retry_on)
            self._interpreter.apply(failure(calls[0], error, may_retry=may_retry))
            await self._checkpoint(self._transaction())

    def _hang_key(self, call: Call[Any]) -> bytes:
        return self._records.hang_key(self._info.address, call.path, call._attempt)

    async def _wait(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_at(self._tick_at, self._ended.put_nowait, None)
        if (call := await self._ended.get()) is None:
            await self._tick()
        elif call in self._attempts:  # otherwise `_hand_on` has recorded it
            await self._on_ended(call, self._attempts[call])

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def _tick(self) -> None:
        """Read the inbox, and store the progress of the running steps."""
        self._stop_timer()
        self._stop_abandoned()
        with contextlib.suppress(*OUTAGES):  # a short outage must not interrupt the steps
            await self._read_inbox()
            await self._save_progress(list(self._attempts))
            if self._inbox_head is not None and self._is_stopping() and not (self._is_halted or self._is_cancelled):
                await self._maybe_anticipate_cancellation()
        # All runs with slow steps tick at the same moments, so that their reads share one barrier.
        self._tick_at = (round(asyncio.get_running_loop().time() / _INBOX_S) + 1) * _INBOX_S

    async def _maybe_anticipate_cancellation(self) -> None:
        """Take no input, but ask the steps to end. A process that is replaced waits for them without a time limit."""
        events = to_events(await self._records.read(b"LRANGE", self._inbox, -PAGE_ROW_COUNT, -1))
        self._is_cancelled = any(one.type == "cancelled" and self._interpreter.accepts(one) for one in events)
        for running in self._attempts.values() if self._is_cancelled else ():
            running.pulse.stop("the run was cancelled or timed out")
            running.pulse.attempt.note_cancellation()

    async def _save_progress(self, calls: list[Call[Any]]) -> None:
        """Store new progress. A request that arrives late stores an older one, from which more work is repeated."""
        latest = {call: self._attempts[call].pulse.progress for call in calls}
        new = [(call, data) for call, data in latest.items() if data and data != self._attempts[call].saved_progress]
        for start in range(0, len(new), _PROGRESS_COUNT_MAX):
            async with self._transaction() as tx:
                tx.expect(self._history, self._run.version)
                for call, data in new[start : start + _PROGRESS_COUNT_MAX]:
                    tx.execute("HSET", self._progress, call.path, data)
        for call, data in new:
            self._attempts[call].saved_progress = data

    async def _read(self, *args: bytes) -> Any:
        """Read, and repeat that during an outage. The end of the lease cancels this."""
        while True:
            with contextlib.suppress(*OUTAGES):
                return await self._records.read(*args)
            await asyncio.sleep(RETRY_S)

    async def _read_inbox(self) -> None:
        self._inbox_head = await self._db.executor.read([b"LINDEX", self._inbox, b"0"], "linearizable")

    async def _on_ended(self, call: Call[Any], running: _Running) -> None:
        """Record how an attempt has ended. Its own writes can be refused, so commit them before the code continues."""
        event, is_stopping, is_stored = self._outcome(call, running), self._is_stopping(), False
        if event.error == STOPPED:
            await self._hand_on(call)
            return
        is_repeatable = event.type != "succeeded" and not running.is_cancelled and not self._is_abandoned(call)
        if is_repeatable and running.tx.has_conflict and running.contender.may_repeat(running.tx):
            self._launch(call, running)
            return
        if event.type == "succeeded" and (running.tx._after_commit or not running.tx.is_empty):
            command_count = len(running.tx._commands)
            try:
                await self._store(running.tx, event, is_deferred=is_stopping)
                is_stored = True
            except (DefiniteError, UsageError) as error:  # if this worker has lost the run, the failure is refused too
                self.on_answer()
                if isinstance(error, TooLarge) and not is_stopping and not await self._has_room_for(event):
                    self._overflow = error
                    del running.tx._commands[command_count:]
                    await self._on_ended(call, running)
                    return
                if (
                    not isinstance(error, Conflict)
                    or self._is_abandoned(call)
                    or not running.contender.may_repeat(running.tx)
                ):
                    event = failure(call, error, may_retry=not is_final(error))
                elif await self._has_history_changed():
                    if self._job.held.remaining:  # then an earlier request with this commit was applied
                        await run_after_commit(running.tx, call.step.timeout_s)
                    raise
                else:
                    self._launch(call, running)
                    return
        self._forget(call)
        if is_stored:
            await run_after_commit(running.tx, call.step.timeout_s)
        if is_stopping and not is_stored:
            await self._store(self._with_progress(call, running, event), event, is_deferred=True)
        elif not is_stopping:
            saved_count = self._run.saved_count
            self._interpreter.apply(event)
            await self._checkpoint(self._with_progress(call, running, event))
            if self._overflow is not None and not is_stored and self._run.saved_count == saved_count:
                await self._store(self._with_progress(call, running, event), event, is_deferred=True)
        self._admitted.pop(call, lambda: None)()

    def _forget(self, call: Call[Any]) -> None:
        running = self._attempts.pop(call)
        running.tx.leave()
        running.contender.leave()

    async def _hand_on(self, first: Call[Any]) -> None:
        """Record an attempt that the stop has interrupted, and others like it. One by one, many would take too long."""
        ended = (
            (call, running, self._outcome(call, running))
            for call, running in ({first: self._attempts[first]} | self._attempts).items()
            if running.task.done()
        )
        tx, progress_bytes = self._transaction(), 0
        for call, running, event in islice((one for one in ended if one[2].error == STOPPED), _RESUMED_COUNT_MAX):
            if (progress_bytes := progress_bytes + len(running.pulse.progress or b"")) > 2 * VALUE_BYTES_MAX:
                break
            self._forget(call)
            self._defer(self._with_progress(call, running, event, tx), event)
        self._touch(tx)
        await self._commit(tx)

    def _defer(self, tx: Transaction, event: Event) -> None:
        tx.execute("RPUSH", self._inbox, self._records.to_row(tx, self._info.address.id, event))

    def _with_progress(
        self, call: Call[Any], running: _Running, event: Event, tx: Transaction | None = None
    ) -> Transaction:
        """Return a transaction that leaves the progress of an attempt for the next one, or removes it."""
        tx = self._transaction() if tx is None else tx
        if event.type == "delayed" and running.pulse.progress:
            tx.execute("HSET", self._progress, call.path, running.pulse.progress)
        elif event.type != "delayed" and (running.saved_progress or running.pulse.inherited):
            tx.execute("HDEL", self._progress, call.path)
        return tx

    def _outcome(self, call: Call[Any], running: _Running) -> Event:
        if not running.task.cancelled():
            event = running.task.result()
        elif running.is_cancelled or running.pulse.attempt.hang:
            return cancellation(call, (running.pulse.stop_reason or "") + running.pulse.attempt.hang)
        else:
            event = failure(call, INTERRUPTED.to_exception())
        if self._is_interrupted and event.type != "succeeded":
            return call._event("delayed", error=STOPPED, delay_s=0.0)
        return event

    async def _store(self, tx: Transaction, event: Event, *, is_deferred: bool) -> None:
        """Commit the outcome of a step. A deferred one waits in the inbox, so that it starts no further steps here."""
        if is_deferred:
            self._defer(tx, event)
            self._touch(tx)
            await self._commit(tx)
        else:
            await self._append(tx, [event])

    async def _append(self, tx: Transaction, events: list[Event], info: RunInfo | None = None) -> None:
        """Commit a transaction with these events, and with the new state of the run if there is one."""
        rows = self._records.to_history(tx, self._info.address.id, events)
        if not (rows and info is None and tx.is_empty and await self._maybe_extend(rows)):
            if rows:
                tx.execute("RPUSH", self._history, *rows)
            else:
                self._touch(tx)
            if info is not None:
                self._records.save(tx, info, self._info)
                if info.has_ended:
                    tx.execute(*self._job._acknowledgement)
            await self._commit(tx, rows)
        if info is not None:
            self._info, self._job._is_acknowledged = info, info.has_ended
            self.on_status(info)
        self._run.saved_count += len(rows)
        self._run.last_row = rows[-1] if rows else self._run.last_row
        for event in events:
            notify(self._interpreter.workflow.observers, methodcaller("on_event", self._info, event))

    async def _maybe_extend(self, rows: list[bytes]) -> bool:
        """Do what `_commit` does for a transaction that only appends. Return False if the cluster refuses that."""
        executor, (name, epoch) = self._db.executor, self._job.held.hold
        args = [b"QUORATE.EXTEND", name, b"%d" % epoch, self._history, b"%d" % self._run.version, self._inbox, *rows]
        is_in_doubt = False
        while executor.env.clock.now() >= self._records.refused_until_ns:
            try:
                self._run.version, self._inbox_head = await executor.write(args)
            except OUTAGES:
                is_in_doubt = True
                await asyncio.sleep(RETRY_S)
            except Conflict:
                if is_in_doubt and await self._maybe_adopt(rows):
                    return True
                raise
            except Refused:  # it has an older format, or the user may not use the command
                self._records.refused_until_ns = executor.env.clock.now() + _REFUSED_FOR
            else:
                self.on_answer()
                return True
        return False

    async def _has_room_for(self, event: Event) -> bool:
        tx = self._transaction()
        self._records.append(tx, self._info.address.id, event)
        tx.execute("RPOP", self._history)
        try:
            await self._commit(tx)
        except TooLarge:
            return False
        return True

    async def _pause_for(self, overflow: TooLarge | LostCommit) -> None:
        advice = "if the cluster has an old format, finalize its upgrade and resume the run"
        error = Error("TooLarge", f"the history of the run cannot grow: {overflow}; {advice}")
        if isinstance(overflow, LostCommit):
            error = Error.from_exception(overflow)
        await self._append(self._transaction(), [], msgspec.structs.replace(self._info, status="paused", error=error))

    def _touch(self, tx: Transaction) -> None:
        """Change the version of the history, so that a transaction cannot be applied twice."""
        tx.execute("LMOVE", self._history, self._history, "RIGHT", "RIGHT")

    async def _has_history_changed(self) -> bool:
        [version] = await self._read(b"QUORATE.VERSIONS", self._history)
        return bool(version != self._run.version)

    async def _commit(self, tx: Transaction, rows: Sequence[bytes] = ()) -> None:
        """Apply a transaction, and repeat it during an outage. The end of the lease cancels this."""
        tx.expect(self._history, self._run.version)
        tx.execute("QUORATE.VERSIONS", self._history)
        tx.execute("LINDEX", self._inbox, 0)
        is_in_doubt = False
        while True:
            try:
                *_, [self._run.version], self._inbox_head = await tx.commit()
            except OUTAGES:
                is_in_doubt = True
                await asyncio.sleep(RETRY_S)
                continue
            except Conflict:
                if not (is_in_doubt and await self._maybe_adopt(rows)):
                    raise
            self.on_answer()
            return

    async def _maybe_adopt(self, rows: Sequence[bytes]) -> bool:
        """Continue after a request without an answer, if it was applied. A new activation would interrupt all steps."""
        [version] = await self._read(b"QUORATE.VERSIONS", self._history)
        added = await self._read(b"LRANGE", self._history, b"%d" % self._run.saved_count, b"-1")
        if version <= self._run.version or added != list(rows) or not self._job.held.remaining:
            return False
        self._run.version = version
        self._inbox_head = await self._read(b"LINDEX", self._inbox, b"0")
        return True

    async def _checkpoint(self, tx: Transaction) -> None:
        """Store the new events, in several transactions if they are large. Then run the steps that they start."""
        start = self._run.saved_count
        try:
            await self._save(tx, self._interpreter.history[start:])
        except (TooLarge, LostCommit) as error:
            self._overflow = error
        self._launch_from(start)

    def _launch_from(self, start: int) -> None:
        for event in self._interpreter.history[start : self._run.saved_count]:
            if event.type in {"started", "retried"} and isinstance(
                call := self._interpreter.pending.get(event.path), Call
            ):
                self._launch(call)

    async def _save(self, tx: Transaction, events: list[Event]) -> None:
        batch: list[Event] = []
        data_bytes = 0
        if (names := tuple(sorted(+self._interpreter.child_counts))) != self._run.child_names:
            self._records.note_children(tx, self._info.address.id, names)
            self._run.child_names = names
        for event in events:
            # The first event must fit, because `tx` removes it from the inbox.
            size_bytes = min(len(event.data), VALUE_BYTES_MAX)
            if len(batch) == _CHECKPOINT_EVENT_COUNT_MAX or data_bytes + size_bytes > VALUE_BYTES_MAX:
                await self._append(tx, batch)
                tx, batch, data_bytes = self._transaction(), [], 0
            put_jobs(self._records, self._interpreter, self._info.address, tx, event)
            batch.append(event)
            data_bytes += size_bytes
        status, result, error = self._interpreter.outcome()
        if status == "succeeded" or self._interpreter.continuation():
            await self._receipts.check()
        # A run that was resumed replays into its former pause, and stays there until it reads that from its inbox.
        if status != "running" and (status != "paused" or events or self._interpreter.defect):
            info = msgspec.structs.replace(self._info, status=status, result=result or NULL, error=error)
            await self._append(tx, batch, info)
        elif batch or not tx.is_empty:
            await self._append(tx, batch)
        else:
            self._inbox_head = await self._read(b"LINDEX", self._inbox, b"0")

    def _launch(self, call: Call[Any], conflicted: _Running | None = None) -> None:
        """Run an attempt, or repeat one whose transaction had a conflict."""

        async def attempt() -> Event:
            if conflicted is not None:
                await running.contender.wait(conflicted.tx)
                running.pulse.inherited = conflicted.pulse.inherited
            elif call._attempt > 1:
                running.pulse.inherited = await self._read(b"HGET", self._progress, call.path.encode())
            async with await self._receipts.turn_of(call):
                running.has_begun = True
                running.pulse.attempt.hang_key, running.pulse.attempt.held = self._hang_key(call), self._job.held
                return await self._receipts.run_attempt(call, running.tx, running.pulse)

        task = asyncio.create_task(attempt(), name=f"step {call.name}", context=self._run.context_for(call))
        task.add_done_callback(lambda _: self._ended.put_nowait(call))
        contender = conflicted.contender if conflicted else self._db._contender()
        running = self._attempts[call] = _Running(task, self._transaction(), contender, Pulse())
        if self._is_interrupted:
            task.cancel(INTERRUPT)
