"""Continues one run until it waits: replays it, runs its steps, and writes checkpoints.

A checkpoint is one transaction with an input, the events that follow from it, and their timers and messages. A step
runs only after the checkpoint with its `started` event, which is therefore also the record that it must be undone.

The worker's tenure fences other workers. It covers all jobs of this worker, so a checkpoint also requires the version
of the history that it continues. That refuses a request that arrives late or twice.
"""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from quorate.client import Contender, Held, Transaction
from quorate.kernel.errors import Conflict, DefiniteError, TooLarge
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.stopping import INTERRUPT
from quorate.services.telemetry import traceparent, tracestate
from quorate.services.values import decode
from quorate.services.workflows.definitions import Child
from quorate.services.workflows.history import INTERRUPTED, NULL, STOPPED, VALUE_BYTES_MAX, Event, RunInfo
from quorate.services.workflows.interpreter import Call, Interpreter
from quorate.services.workflows.records import Deliver, Records, Start, child_address, key_of, timer_of
from quorate.services.workflows.steps import failure, run_attempt
from quorate.services.workflows.suspects import maybe_admit

# While steps run, `Wake` jobs wait for the turn, so the inbox is read this often.
_INBOX_S: Final = 0.5
# A run whose next attempt must wait for a suspect asks again after this time.
_SUSPECT_WAIT_S: Final = 0.5
_CHECKPOINT_EVENT_COUNT_MAX: Final = 100
# Delays between attempts are longer by up to this share, so that runs that failed together do not retry together.
_JITTER_SHARE: Final = 0.25


@dataclass(slots=True)
class _Running:
    """An attempt of a step, with its repetitions after conflicts."""

    task: asyncio.Task[Event]
    tx: Transaction
    contender: Contender
    # False while it waits for its turn after a conflict.
    has_begun: bool = False


class Activation:
    """The work of one `Wake` job. After any exception the job is repeated, from what the store contains."""

    def __init__(
        self,
        records: Records,
        held: Held,
        info: RunInfo,
        interpreter: Interpreter,
        *,
        saved_count: int,
        version: int,
        is_stopping: Callable[[], bool],
    ) -> None:
        self._records = records
        self._db = records.db
        self._held = held
        self._info = info
        self._interpreter = interpreter
        # This many events of the interpreter's history are in the store.
        self._saved_count = saved_count
        self._version = version
        self._is_stopping = is_stopping
        self._is_interrupted = False
        self._history = records.key(info.address.id, "history")
        self._inbox = records.key(info.address.id, "inbox")
        self._inbox_head: bytes | None = None
        self._attempts: dict[Call[Any], _Running] = {}
        # What to call when the attempt of a step that had lost a worker is recorded; see `suspects`.
        self._admitted: dict[Call[Any], Callable[[], object]] = {}
        self._ended: asyncio.Queue[Call[Any]] = asyncio.Queue()

    async def run(self) -> float | None:
        """Apply inputs until the run ends, pauses, or waits without a running step.

        Returns:
            None; or if inputs are left, the seconds after which another `Wake` job must continue the run.
        """
        try:
            await self._checkpoint(self._transaction())
            former = [call for call in self._interpreter.pending.values() if isinstance(call, Call)]
            while self._info.status == "running":
                if continuation := self._interpreter.continuation():
                    await self._begin_again(*continuation)
                    return 0
                is_stopping = self._is_stopping()
                if not is_stopping and self._inbox_head is not None and await self._maybe_take_input(self._inbox_head):
                    continue
                if not is_stopping and self._inbox_head is None and former:
                    # Only now: a worker that has stopped leaves the outcomes of its steps in the inbox.
                    await self._record_if_lost(former.pop(0))
                elif self._attempts:
                    await self._wait()
                elif is_stopping:
                    return 0
                else:
                    return None if self._inbox_head is None else _SUSPECT_WAIT_S
            return None
        finally:
            for running in self._attempts.values():
                running.task.cancel()
                running.contender.leave()
            for release in self._admitted.values():
                release()

    def interrupt(self) -> None:
        """Cancel the running steps, because the grace time of a worker that stops has ended."""
        self._is_interrupted = True
        for running in self._attempts.values():
            running.task.cancel(INTERRUPT)

    def _transaction(self) -> Transaction:
        return self._db.transaction(while_held=self._held)

    async def _begin_again(self, first: Event, unused: list[Event]) -> None:
        """Replace the history. Inputs that it has not used go back to the head of the inbox."""
        tx = self._transaction()
        tx.delete(self._history)
        self._records.append(tx, self._info.address.id, first)
        for event in reversed(unused):
            tx.execute("LPUSH", self._inbox, msgspec.json.encode(event))
        await self._commit(tx)

    async def _maybe_take_input(self, data: bytes) -> bool:
        tx, event = self._transaction(), decode(data, Event, "an input")
        # By value: discarding an input does not change the version of the history, so it may be applied twice.
        tx.execute("LREM", self._inbox, 1, data)
        if self._interpreter.accepts(event):
            if event.type == "retried" and isinstance(call := self._interpreter.pending[event.path], Call):
                if (release := maybe_admit(self._db, call)) is None:
                    return False
                self._admitted[call] = release
            self._interpreter.apply(event)
        await self._checkpoint(tx)
        return True

    async def _record_if_lost(self, call: Call[Any]) -> None:
        if call.is_running and call not in self._attempts and call.path in self._interpreter.pending:
            self._interpreter.apply(failure(call, INTERRUPTED.to_exception()))
            await self._checkpoint(self._transaction())

    async def _wait(self) -> None:
        try:
            async with asyncio.timeout(_INBOX_S):
                call = await self._ended.get()
        except TimeoutError:
            with contextlib.suppress(*OUTAGES):  # a short outage must not interrupt the steps
                await self._read_inbox()
        else:
            await self._on_ended(call, self._attempts[call])

    async def _read_inbox(self) -> None:
        self._inbox_head = await self._db.executor.read([b"LINDEX", self._inbox, b"0"], "linearizable")

    async def _on_ended(self, call: Call[Any], running: _Running) -> None:
        """Record how an attempt has ended. Its own writes can be refused, so commit them before the code continues."""
        event, is_stopping, is_stored = self._outcome(call, running), self._is_stopping(), False
        if event.type == "succeeded" and not running.tx.is_empty:
            try:
                await self._store(running.tx, event, is_deferred=is_stopping)
                is_stored = True
            except DefiniteError as error:  # if this worker has lost the run, recording the failure is refused too
                if not isinstance(error, Conflict) or call.is_done or not running.contender.may_repeat(running.tx):
                    event = failure(call, error, may_retry=not isinstance(error, TooLarge))
                elif await self._has_history_changed():
                    raise  # an earlier request with this commit may have been applied
                else:
                    self._launch(call, running)
                    return
        del self._attempts[call]
        running.contender.leave()
        if not is_stopping:
            self._interpreter.apply(event)
            await self._checkpoint(self._transaction())
        elif not is_stored:
            await self._store(self._transaction(), event, is_deferred=True)
        self._admitted.pop(call, lambda: None)()

    def _outcome(self, call: Call[Any], running: _Running) -> Event:
        event = failure(call, INTERRUPTED.to_exception()) if running.task.cancelled() else running.task.result()
        # With one attempt, a step asks to run at most once.
        if self._is_interrupted and event.type != "succeeded" and (call.step.attempts > 1 or not running.has_begun):
            return call._event("delayed", error=STOPPED, delay_s=0.0)
        return event

    async def _store(self, tx: Transaction, event: Event, *, is_deferred: bool) -> None:
        """Commit the outcome of a step. A deferred one waits in the inbox, so that it starts no further steps here."""
        if is_deferred:
            tx.execute("RPUSH", self._inbox, msgspec.json.encode(event))
            self._touch(tx)
        else:
            self._records.append(tx, self._info.address.id, event)
        await self._commit(tx)
        self._saved_count += not is_deferred

    def _touch(self, tx: Transaction) -> None:
        """Change the version of the history, so that a transaction cannot be applied twice."""
        tx.execute("LMOVE", self._history, self._history, "RIGHT", "RIGHT")

    async def _has_history_changed(self) -> bool:
        while True:
            with contextlib.suppress(*OUTAGES):
                [version] = await self._db.executor.read([b"QUORATE.VERSIONS", self._history], "linearizable")
                return bool(version != self._version)
            await asyncio.sleep(RETRY_S)

    async def _commit(self, tx: Transaction) -> None:
        """Apply a transaction, and repeat it during an outage. The end of the lease cancels this."""
        tx.expect(self._history, self._version)
        tx.execute("QUORATE.VERSIONS", self._history)
        tx.execute("LINDEX", self._inbox, 0)
        while True:
            with contextlib.suppress(*OUTAGES):
                *_, [self._version], self._inbox_head = await tx.commit()
                return
            await asyncio.sleep(RETRY_S)

    async def _checkpoint(self, tx: Transaction) -> None:
        """Store the new events, in several transactions if they are large. Then run the steps that they start."""
        events = self._interpreter.history[self._saved_count :]
        event_count = data_bytes = 0
        for event in events:
            if event_count == _CHECKPOINT_EVENT_COUNT_MAX or data_bytes + len(event.data) > VALUE_BYTES_MAX:
                await self._commit(tx)
                tx, event_count, data_bytes = self._transaction(), 0, 0
            self._records.append(tx, self._info.address.id, event)
            self._put_jobs(tx, event)
            event_count += 1
            data_bytes += len(event.data)
        status, result, error = self._interpreter.outcome()
        # A run that was resumed replays into its former pause, and stays there until it reads that from its inbox.
        if status != "running" and (status != "paused" or events or self._interpreter.defect):
            before = self._info
            self._info = msgspec.structs.replace(before, status=status, result=result or NULL, error=error)
            self._touch(tx)
            self._records.save(tx, self._info, before)
        await (self._read_inbox() if tx.is_empty else self._commit(tx))
        self._saved_count += len(events)
        for event in events:
            if event.type in {"started", "retried"} and isinstance(
                call := self._interpreter.pending.get(event.path), Call
            ):
                self._launch(call)

    def _launch(self, call: Call[Any], conflicted: _Running | None = None) -> None:
        """Run an attempt, or repeat one whose transaction had a conflict."""

        async def attempt() -> Event:
            if conflicted is not None:
                await running.contender.wait(conflicted.tx)
            running.has_begun = True
            return await run_attempt(self._info.address, call, running.tx)

        task = asyncio.create_task(attempt(), name=f"step {call.name}", context=call.context.copy())
        task.add_done_callback(lambda _: self._ended.put_nowait(call))
        contender = conflicted.contender if conflicted else self._db._contender()
        running = self._attempts[call] = _Running(task, self._transaction(), contender)
        if self._is_interrupted:
            task.cancel(INTERRUPT)

    def _put_jobs(self, tx: Transaction, event: Event) -> None:
        """Start or cancel the timer or the child of an event."""
        queue, address = self._records.queue, self._info.address
        operation, key = self._interpreter.pending.get(event.path), key_of(address, event.path)
        if isinstance(operation, Child):
            child = child_address(address, event)
            info = RunInfo(
                child,
                operation.keep_s,
                parent=(address, event.path),
                traceparent=traceparent(),
                tracestate=tracestate(),
                timeout_s=operation.timeout_s,
            )
            message = Start(info, event.data) if event.type == "started" else Deliver(child, Event("cancelled"))
            queue.put_in(tx, message, turn=child.token)  # the cancellation must not overtake the start
        elif operation and event.delay_s is not None:
            delay_s = event.delay_s
            if event.type == "delayed":
                delay_s *= 1 + _JITTER_SHARE * self._db.executor.rng.random()
            queue.put_in(tx, Deliver(address, timer_of(event)), delay=delay_s, key=key)
        elif event.type == "abandoned" or (event.kind == "signal" and event.type != "started"):
            queue.cancel_in(tx, key)
