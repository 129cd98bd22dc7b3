"""Continues one run until it waits: replays it, runs its steps, and writes checkpoints.

A checkpoint is one transaction with an input, the events that follow from it, and their timers and messages. A step
runs only after the checkpoint with its `started` event, which is therefore also the record that it must be undone.

An attempt that is asked to end stays pending in the interpreter until it has ended, so no undo step overtakes it.

An activation without a place stores no `started` event of a step. It stores the input, and leaves the response to the
next activation; see `places.py`.
"""

import asyncio
import contextlib
import inspect
from collections.abc import Callable, Coroutine
from itertools import islice, takewhile
from operator import methodcaller
from typing import Any, Final

import msgspec

from quorate.client import Transaction
from quorate.kernel.errors import Conflict, DefiniteError, TooLarge, UsageError
from quorate.services.executor_calls import run_after_commit
from quorate.services.queues.job import Job
from quorate.services.running import OUTAGES, is_final, work_transaction
from quorate.services.stopping import INTERRUPT
from quorate.services.tickets.evidence import LostCommit
from quorate.services.workflows import signal_keys
from quorate.services.workflows.attempts import Running
from quorate.services.workflows.event_jobs import put_jobs
from quorate.services.workflows.history import INTERRUPTED, NULL, STOPPED, VALUE_BYTES_MAX, Error, Event, RunInfo
from quorate.services.workflows.history_writer import HistoryWriter
from quorate.services.workflows.inbox import Inbox, Input
from quorate.services.workflows.live import LiveRun
from quorate.services.workflows.observers import notify
from quorate.services.workflows.operations import Call
from quorate.services.workflows.pulse import Pulse, awaits_thread
from quorate.services.workflows.records import PAGE_ROW_COUNT, NextWake, Records, timer_of, to_events
from quorate.services.workflows.step_receipts import StepReceipts
from quorate.services.workflows.steps import cancellation, failure
from quorate.services.workflows.suspects import maybe_admit
from quorate.services.workflows.versions import maybe_move

# While steps run, `Wake` jobs wait for the turn, so the inbox is read this often. Progress is stored as often.
_INBOX_S: Final = 0.5
_CHECKPOINT_EVENT_COUNT_MAX: Final = 100
_PROGRESS_COUNT_MAX: Final = 64
# Steps that one commit hands on or resumes.
_RESUMED_COUNT_MAX: Final = 1_024
_WITHHELD: Final = "the run was cancelled or timed out before this began"


class Activation:
    """The work of one `Wake` job. After any exception the job is repeated, from what the store contains."""

    def __init__(
        self,
        records: Records,
        job: Job[Any],
        info: RunInfo,
        run: LiveRun,
        *,
        is_stopping: Callable[[], bool],
        has_place: bool,
    ) -> None:
        self._records = records
        self._db = records.db
        self._info = info
        self._job = job
        # Called when the run has ended or paused.
        self.on_status: Callable[[RunInfo], None] = lambda _info: None
        self._run = run
        self._interpreter = run.interpreter
        self._is_stopping: Callable[[], bool] = lambda: is_stopping() or self._is_halted
        self._is_interrupted = self._is_cancelled = self._needs_place = False
        self._has_place = has_place
        # Whether the stored history has an event that the interpreter lacks.
        self._is_outdated = False
        # Why the store takes no more events, or must not.
        self._overflow: TooLarge | LostCommit | None = None
        self._receipts = StepReceipts(records, info, run.interpreter, job.held, self._halt, is_stopping=is_stopping)
        self._tick_at = asyncio.get_running_loop().time() + _INBOX_S
        self._progress = records.key(info.address.id, "progress")
        self._history = records.key(info.address.id, "history")
        self._inbox = Inbox(records, info, run.interpreter)
        self._writer = HistoryWriter(records, info.address.id, job.held, run, self._inbox)
        self._signal_keys = records.signal_keys_key(info.address)
        self._attempts: dict[Call[Any], Running] = {}
        # What to call when the attempt of a step that had lost a worker is recorded; see `suspects`.
        self._admitted: dict[Call[Any], Callable[[], object]] = {}
        # Steps whose attempt has ended; None when it may be time for a tick. Short steps share one timer.
        self._ended: asyncio.Queue[Call[Any] | None] = asyncio.Queue()
        self._timer: asyncio.TimerHandle | None = None

    @property
    def _is_halted(self) -> bool:
        """Whether the run pauses. Then the interpreter may be ahead of the store, and only running steps continue."""
        return self._overflow is not None or self._interpreter.defect is not None

    @property
    def _lacks_place(self) -> bool:
        """Whether no step may run. Undo steps need no place."""
        return not self._has_place and self._interpreter.is_cancellable

    def _halt(self, loss: LostCommit) -> None:
        self._overflow = loss

    def _is_abandoned(self, call: Call[Any]) -> bool:
        return call.is_done and not self._is_halted

    @property
    def is_waiting(self) -> bool:
        """After `run`: whether the interpreter can continue the stored history at the next wake-up."""
        is_current = not (self._is_outdated or self._is_stopping() or self._interpreter.continuation())
        return self._info.status == "running" and is_current

    async def run(self, on_answer: Callable[[], None]) -> NextWake | None:
        """Apply inputs until the run ends, pauses, or waits without a running step. See `HistoryWriter.on_answer`.

        Returns:
            None; or if work is left, the job that must continue the run.
        """
        observers, self._writer.on_answer = self._interpreter.workflow.observers, on_answer
        is_first = self._run.saved_count == self._interpreter.history[0].attempt == 1
        notify(observers, lambda each: each.on_wake(self._info, is_first=is_first))
        try:
            if await self._maybe_cancel_early():
                return NextWake("cancel")
            await self._checkpoint(self._transaction(), input_count=0)
            former = [call for call in reversed(self._interpreter.running) if call not in self._attempts]
            while self._info.status == "running" or self._attempts:
                if self._needs_place:
                    return NextWake("step")
                if self._overflow is None and (continuation := self._interpreter.continuation()):
                    await self._begin_again(*continuation)
                    return NextWake("step")
                if self._attempts and asyncio.get_running_loop().time() >= self._tick_at:
                    await self._tick()
                is_stopping = self._is_stopping()
                if not is_stopping and await self._maybe_take_input():
                    continue
                if not is_stopping and self._inbox.head is None and former:
                    # Only now: a worker that has stopped leaves the outcomes of its steps in the inbox.
                    await self._record_lost(former)
                elif self._attempts:
                    await self._wait()
                elif self._overflow is not None:
                    await self._pause_for(self._overflow)
                elif is_stopping:
                    return NextWake("step" if self._interpreter.is_cancellable else "input")
                elif self._inbox.head is None:
                    return None
                else:
                    return NextWake("input", self._inbox.wait_s)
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
            # `Inbox` finds a cancellation by its bytes.
            plain = msgspec.structs.replace(event, at=0.0) if event.type == "cancelled" else event
            tx.execute("LPUSH", self._inbox.key, self._records.to_row(tx, self._info.address.id, plain))
        maybe_move(self._records, tx, self._info, self._interpreter.workflow.version)
        await self._writer.commit(tx)

    async def _maybe_cancel_early(self) -> bool:
        """Record a cancellation in place of the code's response to the last input. That response may be a defect."""
        interpreter, saved_count = self._interpreter, self._run.saved_count
        has_responded = interpreter.defect or 1 < saved_count < len(interpreter.history)
        if not has_responded or interpreter.response_index != saved_count:
            return False
        await self._inbox.read()
        if (cancellation := await self._inbox.cancellation()) is None:
            return False
        self._is_outdated = True
        await self._append(self._taking(cancellation), [msgspec.structs.replace(cancellation.event, is_early=True)])
        return True

    def _taking(self, taken: Input) -> Transaction:
        """Return a transaction that removes an input from the inbox."""
        tx = self._transaction()
        if taken.row is not None and taken.row == self._inbox.head:
            tx.execute("LPOP", self._inbox.key)
        elif taken.row is not None:
            tx.execute("LREM", self._inbox.key, 1, taken.row)
        return tx

    async def _maybe_take_input(self) -> bool:
        if (taken := await self._inbox.next(has_running_steps=bool(self._attempts))) is None:
            return False
        if taken.event.type == "retried" and self._lacks_place:
            self._needs_place = True
            return True
        [event] = await self._records.load([taken.event], is_patient=True)
        if len(self._interpreter.pending) > 1 and self._is_resumption(event) and not self._lacks_place:
            await self._resume_steps()
            return True
        tx, read = self._taking(taken), self._records.read_patiently
        if await signal_keys.accepts(read, self._signal_keys, self._info.address, self._interpreter, event):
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
            page = [b"LRANGE", self._inbox.key, b"%d" % first, b"%d" % (first + PAGE_ROW_COUNT - 1)]
            for event in takewhile(self._is_resumption, to_events(await tx._executor.read(page, "linearizable"))):
                self._interpreter.apply(event)
                count += 1
                if event.type == "delayed":  # through the inbox, so that it does not overtake a cancellation
                    self._defer(tx, timer_of(event))
            if count < first + PAGE_ROW_COUNT:
                break
        tx.execute("LTRIM", self._inbox.key, count, -1)
        try:
            await self._append(tx, self._interpreter.history[start:])
        except TooLarge as error:
            self._overflow = error
        await self._launch_from(start)

    def _stop_abandoned(self) -> None:
        """Ask the steps that the code has abandoned to end. If the run is cancelled, also cancel their tasks."""
        for call, running in self._attempts.items():
            if self._is_abandoned(call) and not running.is_settling:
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
        # A cancellation may have replaced that job, but then the steps are abandoned.
        has_stopped, pending = self._job.attempt == 1 and not former[-1].is_done, self._interpreter.pending
        calls = [former.pop() for _ in former[: _RESUMED_COUNT_MAX if has_stopped else 1]]
        calls = [one for one in calls if one.is_running and one not in self._attempts and one.path in pending]
        if not calls:
            return
        call, tx = calls[0], self._transaction()
        event = None if has_stopped else await self._receipts.find_outcome(call, tx)
        if has_stopped or self._is_halted:
            self._writer.touch(tx)
            for stopped in calls:
                self._defer(tx, stopped._event("delayed", error=STOPPED, delay_s=0.0))
            await self._writer.commit(tx)
            return
        if event is None:
            hang = await self._transaction().get(self._hang_key(call))
            error = TimeoutError(hang.decode(errors="replace")) if hang else INTERRUPTED.to_exception()
            event = failure(call, error, may_retry=not hang or isinstance(error, call.step.retry_on))
        self._interpreter.apply(event)
        await self._checkpoint(tx)

    def _hang_key(self, call: Call[Any]) -> bytes:
        return self._records.hang_key(self._info.address, call.path, call._attempt)

    async def _wait(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_at(self._tick_at, self._ended.put_nowait, None)
        if (call := await self._ended.get()) is None:
            await self._tick()
        elif (running := self._attempts.get(call)) and running.task.done():  # otherwise `_hand_on` has recorded it
            await self._on_ended(call, running)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def _tick(self) -> None:
        """Read the inbox, and store the progress of the running steps."""
        self._stop_timer()
        self._stop_abandoned()
        with contextlib.suppress(*OUTAGES):  # a short outage must not interrupt the steps
            await self._inbox.read(is_patient=False)
            await self._save_progress(list(self._attempts))
            if self._is_stopping() and not (self._is_halted or self._is_cancelled):
                await self._maybe_anticipate_cancellation()
        # All runs with slow steps tick at the same moments, so that their reads share one barrier.
        self._tick_at = (round(asyncio.get_running_loop().time() / _INBOX_S) + 1) * _INBOX_S

    async def _maybe_anticipate_cancellation(self) -> None:
        """Take no input, but ask the steps to end. A process that is replaced waits for them without a time limit."""
        self._is_cancelled = await self._inbox.is_cancelling()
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

    async def _on_ended(self, call: Call[Any], running: Running) -> None:
        """Record how an attempt has ended. Its own writes can be refused, so commit them before the code continues."""
        event = running.outcome(call, is_interrupted=self._is_interrupted)
        is_stopping, is_stored = self._is_stopping(), False
        if event.error == STOPPED:
            await self._hand_on(call)
            return
        is_repeatable = event.type != "succeeded" and not running.is_cancelled and not self._is_abandoned(call)
        if is_repeatable and running.tx.has_conflict and running.contender.may_repeat(running.tx):
            self._launch(call, running)
            return
        is_last = event.type == "failed" or (event.type == "delayed" and self._is_abandoned(call))
        if is_last and not running.is_settling and self._receipts.may_have_committed(call):
            self._settle(call, running, event)
            return
        if event.type == "succeeded" and (running.tx._after_commit or not running.tx.is_empty):
            command_count = len(running.tx._commands)
            try:
                await self._store(running.tx, event, is_deferred=is_stopping)
                is_stored = True
            except (DefiniteError, UsageError) as error:  # if this worker has lost the run, the failure is refused too
                self._writer.on_answer()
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
                elif await self._writer.has_history_changed():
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

    def _settle(self, call: Call[Any], running: Running, failed: Event) -> None:
        """Replace the last failure of a step with its receipt, if it has one. PostgreSQL may be down, hence a task."""

        async def look() -> Event:
            return await self._receipts.find_outcome(call, running.tx) or failed

        running.tx.leave()
        running.tx, running.is_settling = self._transaction(), True
        running.task = self._spawn(call, look())

    def _forget(self, call: Call[Any]) -> None:
        running = self._attempts.pop(call)
        running.tx.leave()
        running.contender.leave()

    async def _hand_on(self, first: Call[Any]) -> None:
        """Record an attempt that the stop has interrupted, and others like it. One by one, many would take too long."""
        ended = (
            (call, running, running.outcome(call, is_interrupted=self._is_interrupted))
            for call, running in ({first: self._attempts[first]} | self._attempts).items()
            if running.task.done()
        )
        tx, progress_bytes = self._transaction(), 0
        for call, running, event in islice((one for one in ended if one[2].error == STOPPED), _RESUMED_COUNT_MAX):
            if (progress_bytes := progress_bytes + len(running.pulse.progress or b"")) > 2 * VALUE_BYTES_MAX:
                break
            self._forget(call)
            self._admitted.pop(call, lambda: None)()
            self._defer(self._with_progress(call, running, event, tx), event)
        self._writer.touch(tx)
        await self._writer.commit(tx)

    def _defer(self, tx: Transaction, event: Event) -> None:
        tx.execute("RPUSH", self._inbox.key, self._records.to_row(tx, self._info.address.id, event))

    def _with_progress(
        self, call: Call[Any], running: Running, event: Event, tx: Transaction | None = None
    ) -> Transaction:
        """Return a transaction that leaves the progress of an attempt for the next one, or removes it."""
        tx = self._transaction() if tx is None else tx
        if event.type == "delayed" and running.pulse.progress:
            tx.execute("HSET", self._progress, call.path, running.pulse.progress)
        elif event.type != "delayed" and (running.saved_progress or running.pulse.inherited):
            tx.execute("HDEL", self._progress, call.path)
        return tx

    async def _store(self, tx: Transaction, event: Event, *, is_deferred: bool) -> None:
        """Commit the outcome of a step. A deferred one waits in the inbox, so that it starts no further steps here."""
        if is_deferred:
            self._defer(tx, event)
            self._writer.touch(tx)
            await self._writer.commit(tx)
        else:
            await self._append(tx, [event])

    async def _append(self, tx: Transaction, events: list[Event], info: RunInfo | None = None) -> None:
        """Commit a transaction with these events, and with the new state of the run if there is one."""
        rows = self._records.to_history(tx, self._info.address.id, events)
        if not (rows and info is None and tx.is_empty and await self._writer.maybe_extend(rows)):
            if rows:
                tx.execute("RPUSH", self._history, *rows)
            else:
                self._writer.touch(tx)
            if info is not None:
                self._records.save(tx, info, self._info)
                if info.has_ended:
                    tx.execute(*self._job._acknowledgement)
            await self._writer.commit(tx, rows)
        if info is not None:
            self._info, self._job._is_acknowledged = info, info.has_ended
            self.on_status(info)
        self._run.saved_count += len(rows)
        self._run.last_row = rows[-1] if rows else self._run.last_row
        for event in events:
            notify(self._interpreter.workflow.observers, methodcaller("on_event", self._info, event))

    async def _has_room_for(self, event: Event) -> bool:
        tx = self._transaction()
        self._records.append(tx, self._info.address.id, event)
        tx.execute("RPOP", self._history)
        try:
            await self._writer.commit(tx)
        except TooLarge:
            return False
        return True

    async def _pause_for(self, overflow: TooLarge | LostCommit) -> None:
        advice = "if the cluster has an old format, finalize its upgrade and resume the run"
        error = Error("TooLarge", f"the history of the run cannot grow: {overflow}; {advice}")
        if isinstance(overflow, LostCommit):
            error = Error.from_exception(overflow)
        await self._append(self._transaction(), [], msgspec.structs.replace(self._info, status="paused", error=error))

    async def _checkpoint(self, tx: Transaction, *, input_count: int = 1) -> None:
        """Store the new events, in several transactions if they are large. Then run the steps that they start."""
        start = self._run.saved_count
        events = self._interpreter.history[start:]
        if self._lacks_place and any((event.kind, event.type) == ("step", "started") for event in events):
            await self._inbox.read()
            self._needs_place = not await self._inbox.is_cancelling()
        try:
            await self._save(tx, events[:input_count] if self._needs_place else events)
        except (TooLarge, LostCommit) as error:
            self._overflow = error
        await self._launch_from(start)

    async def _launch_from(self, start: int) -> None:
        events = self._interpreter.history[start : self._run.saved_count]
        begun = [self._interpreter.pending.get(event.path) for event in events if event.type in {"started", "retried"}]
        if calls := [call for call in begun if isinstance(call, Call)]:
            is_withheld = await self._inbox.is_cancelling()
            for call in calls:
                self._launch(call, is_withheld=is_withheld)

    async def _withheld_children(self, events: list[Event]) -> set[str]:
        """Return the paths of the children that these events start, if a cancellation waits."""
        paths = {event.path for event in events if (event.kind, event.type) == ("child", "started")}
        if not (paths := paths & self._interpreter.pending.keys()):
            return paths
        await self._inbox.read()
        return paths if await self._inbox.is_cancelling() else set()

    async def _save(self, tx: Transaction, events: list[Event]) -> None:
        batch: list[Event] = []
        data_bytes, withheld = 0, await self._withheld_children(events)
        if (names := tuple(sorted(+self._interpreter.child_counts))) != self._run.child_names:
            self._records.note_children(tx, self._info.address.id, names)
            self._run.child_names = names
        for event in events:
            # The first event must fit, because `tx` removes it from the inbox.
            size_bytes = min(len(event.data), VALUE_BYTES_MAX)
            if len(batch) == _CHECKPOINT_EVENT_COUNT_MAX or data_bytes + size_bytes > VALUE_BYTES_MAX:
                await self._append(tx, batch)
                tx, batch, data_bytes = self._transaction(), [], 0
            if event.path in withheld and event.type == "started":
                self._defer(tx, Event("failed", event.path, "child", event.name, error=Error("Cancelled", _WITHHELD)))
            else:
                put_jobs(self._records, self._interpreter, self._info, tx, event)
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
            await self._inbox.read()

    def _launch(self, call: Call[Any], conflicted: Running | None = None, *, is_withheld: bool = False) -> None:
        """Run an attempt, or repeat one whose transaction had a conflict."""

        async def attempt() -> Event:
            if is_withheld:
                return cancellation(call, _WITHHELD)
            if conflicted is not None:
                await running.contender.wait(conflicted.tx)
                running.pulse.inherited, running.pulse.is_repeated = conflicted.pulse.inherited, True
            elif call._attempt > 1:
                running.pulse.inherited = await self._records.read_patiently(
                    b"HGET", self._progress, call.path.encode()
                )
            async with await self._receipts.turn_of(call):
                running.has_begun = True
                running.pulse.attempt.hang_key, running.pulse.attempt.held = self._hang_key(call), self._job.held
                return await self._receipts.run_attempt(call, running.tx, running.pulse)

        contender = conflicted.contender if conflicted else self._db._contender()
        task = self._spawn(call, attempt())
        running = self._attempts[call] = Running(task, self._transaction(), contender, Pulse())

    def _spawn(self, call: Call[Any], work: Coroutine[Any, Any, Event]) -> asyncio.Task[Event]:
        task = asyncio.create_task(work, name=f"step {call.name}", context=self._run.context_for(call))
        task.add_done_callback(lambda _: self._ended.put_nowait(call))
        if self._is_interrupted:
            task.cancel(INTERRUPT)
        return task
