"""Continues one run until it waits: replays it, runs its steps, and writes checkpoints.

A checkpoint is one transaction with an input, the events that follow from it, and their timers and messages. A step
runs only after the checkpoint with its `started` event, which is therefore also the record that it must be undone.

The worker's tenure fences other workers. It covers all jobs of this worker, so a checkpoint also requires the version
of the history that it continues. That refuses a request that arrives late or twice.
"""

import asyncio
import contextlib
import hashlib
from typing import Any, Final

import msgspec

from quorate.client import Held, Transaction
from quorate.kernel.errors import DefiniteError, TooLarge
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.telemetry import traceparent, tracestate
from quorate.services.values import decode
from quorate.services.workflows.definitions import Child
from quorate.services.workflows.history import NULL, VALUE_BYTES_MAX, Address, Event, Failed, RunInfo
from quorate.services.workflows.interpreter import Call, Interpreter
from quorate.services.workflows.records import Deliver, Records, Start
from quorate.services.workflows.steps import failure, key_of, run_attempt

# While steps run, `Wake` jobs wait for the turn, so the inbox is read this often.
_INBOX_S: Final = 0.5
_CHECKPOINT_EVENT_COUNT_MAX: Final = 100
# Delays between attempts are longer by up to this share, so that runs that failed together do not retry together.
_JITTER_SHARE: Final = 0.25


class Activation:
    """The work of one `Wake` job. After any exception the job is repeated, from what the store contains."""

    def __init__(
        self, records: Records, held: Held, info: RunInfo, interpreter: Interpreter, *, saved_count: int, version: int
    ) -> None:
        self._records = records
        self._db = records.db
        self._held = held
        self._info = info
        self._interpreter = interpreter
        # This many events of the interpreter's history are in the store.
        self._saved_count = saved_count
        self._version = version
        self._history = records.key(info.address.id, "history")
        self._inbox = records.key(info.address.id, "inbox")
        self._inbox_head: bytes | None = None
        self._attempts: dict[Call[Any], tuple[asyncio.Task[Event], Transaction]] = {}
        self._ended: asyncio.Queue[Call[Any]] = asyncio.Queue()

    async def run(self) -> None:
        """Apply inputs until the run ends, pauses, or waits without a running step."""
        try:
            await self._checkpoint(self._transaction())
            for call in self._interpreter.pending.values():
                if isinstance(call, Call) and call.is_running and call not in self._attempts:
                    self._ended.put_nowait(call)  # a former worker started it
            while self._info.status == "running":
                if self._inbox_head is not None:
                    await self._take_input(self._inbox_head)
                elif self._attempts or not self._ended.empty():
                    await self._wait()
                else:
                    return
        finally:
            for task, _ in self._attempts.values():
                task.cancel()

    def _transaction(self) -> Transaction:
        return self._db.transaction(while_held=self._held)

    async def _take_input(self, data: bytes) -> None:
        tx, event = self._transaction(), decode(data, Event, "an input")
        # By value: discarding an input does not change the version of the history, so it may be applied twice.
        tx.execute("LREM", self._inbox, 1, data)
        if self._interpreter.accepts(event):
            self._interpreter.apply(event)
        await self._checkpoint(tx)

    async def _wait(self) -> None:
        try:
            async with asyncio.timeout(_INBOX_S):
                call = await self._ended.get()
        except TimeoutError:
            with contextlib.suppress(*OUTAGES):  # a short outage must not interrupt the steps
                await self._read_inbox()
        else:
            self._interpreter.apply(await self._outcome(call))
            await self._checkpoint(self._transaction())

    async def _read_inbox(self) -> None:
        self._inbox_head = await self._db.executor.read([b"LINDEX", self._inbox, b"0"], "linearizable")

    async def _outcome(self, call: Call[Any]) -> Event:
        """Return how an attempt has ended. Its own writes can be refused, so commit them before the code continues."""
        task, tx = self._attempts.pop(call, (None, None))
        if task is None or tx is None or task.cancelled():
            return failure(call, Failed("Interrupted", "the worker stopped or lost the run during the attempt"))
        event = task.result()
        if event.type == "succeeded" and not tx.is_empty:
            self._records.append(tx, self._info.address.id, event)
            try:
                await self._commit(tx)
            except DefiniteError as error:  # if this worker has lost the run, recording the failure is refused too
                return failure(call, error, may_retry=not isinstance(error, TooLarge))
            self._saved_count += 1
        return event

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
            self._info = msgspec.structs.replace(self._info, status=status, result=result or NULL, error=error)
            self._records.save(tx, self._info)
        await (self._read_inbox() if tx.is_empty else self._commit(tx))
        self._saved_count += len(events)
        for event in events:
            if event.type in {"started", "retried"} and isinstance(
                call := self._interpreter.pending.get(event.path), Call
            ):
                self._launch(call)

    def _launch(self, call: Call[Any]) -> None:
        tx = self._transaction()
        task = asyncio.create_task(run_attempt(self._info.address, call, tx), name=f"step {call.name}")
        task.add_done_callback(lambda _: self._ended.put_nowait(call))
        self._attempts[call] = task, tx

    def _put_jobs(self, tx: Transaction, event: Event) -> None:
        """Start or cancel the timer or the child of an event."""
        queue, address = self._records.queue, self._info.address
        operation, key = self._interpreter.pending.get(event.path), key_of(address, event.path)
        if isinstance(operation, Child):
            child = Address(event.name, key, hashlib.blake2b(key.encode(), digest_size=16).hexdigest())
            info = RunInfo(
                child,
                operation.keep_s,
                parent=(address, event.path),
                traceparent=traceparent(),
                tracestate=tracestate(),
            )
            message = Start(info, event.data) if event.type == "started" else Deliver(child, Event("cancelled"))
            queue.put_in(tx, message, turn=child.token)  # the cancellation must not overtake the start
        elif operation and event.delay_s is not None:
            delay_s, timer = event.delay_s, operation._event("expired" if event.kind == "signal" else "succeeded")
            if event.type == "delayed":
                delay_s *= 1 + _JITTER_SHARE * self._db.executor.rng.random()
                timer = msgspec.structs.replace(timer, type="retried", attempt=event.attempt + 1)
            queue.put_in(tx, Deliver(address, timer), delay=delay_s, key=key)
        elif event.type == "abandoned" or (event.kind == "signal" and event.type != "started"):
            queue.cancel_in(tx, key)
