"""What a worker does around the handler of a job, in a process that has a database with tickets."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, Final

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.client import Transaction
from quorate.services.queues.lookup import StoredQueue
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.tickets import duties, marks, statements
from quorate.services.tickets.binding import cluster_id_of
from quorate.services.tickets.calls import JobOwner
from quorate.services.tickets.gate import SourceGate, TicketGates, gates_of
from quorate.services.tickets.sources import SourceError, log, registry
from quorate.services.tickets.statements import TicketState
from quorate.services.values import decode

# A mark outlasts the key of its job by this time, because only an offer that finds the mark removes the key.
_COMMITTED_KEEP_S: Final = 3_600
_CLOSE_ATTEMPT_COUNT: Final = 3


class _JobRecord(msgspec.Struct, array_like=True):
    """The first fields of a stored job. No command returns its label."""

    id: int
    given: messages.NewJob


async def ticket_of(queue: StoredQueue, job_id: int | None) -> str:
    """Return the id of the ticket of an unfinished job; empty if it has none."""
    if job_id is None or (data := await queue.db.get(messages.job_key(queue.key, job_id))) is None:
        return ""
    return marks.read_label(msgspec.msgpack.decode(data, type=_JobRecord).given.traceparent).ticket_id


class ShiftTickets:
    """Admits the jobs of one tenure of a worker."""

    def __init__(self, queue: StoredQueue, result_type: Any, encode_result: Callable[[object], bytes]) -> None:
        self._queue = queue
        self._result_type = result_type
        self._encode_result = encode_result
        self._epoch = b""

    async def admit(self, job: Any, delivery: messages.Delivery) -> bool:
        """Return whether to run the handler. If not, the worker gives the job back."""
        gates = gates_of(self._queue.db)
        label = marks.read_label(delivery.traceparent)
        if gates is None or not (label.ticket_id or gates.has_postgresql):
            return True
        ticket = job._ticket = JobTicket(gates, self._queue, job, label.ticket_id)
        duty = ticket.duty
        duties.latest.set(duty)
        if self._queue.keep_results_ms:
            duty.encode = self._encode_result
            duty.decode = lambda data: decode(data, self._result_type, "the result", find_subclasses=True)
        try:
            if label.ticket_id:
                gate = await gates.find(label.source_id)
                if gate is not None:
                    return await ticket.check(gate)
                ticket.is_foreign = any(one.known is not None for one in map(gates.gate_of, registry.sources))
                duties.warn_once(
                    f"jobs in {self._queue.name!r} have tickets in a database that this worker does not have"
                )
                return True
            # With the payload, because `again=True` replaces that of a job that waits.
            duty.key = duties.receipt_key(f"job {job.id}", await self._read_epoch() + delivery.payload)
        except (SourceError, *OUTAGES) as error:
            gates.note_problem(error)
            await asyncio.sleep(RETRY_S)
            return False
        return True

    async def _read_epoch(self) -> bytes:
        """Return a value that changes when ids are used again: after a deletion or a restore. Both end a tenure."""
        db = self._queue.db
        if not self._epoch:
            new = b"%032x" % db.executor.rng.getrandbits(128)
            stored = await db.execute("SET", messages.parts_prefix(self._queue.key) + b"epoch", new, "NX", "GET")
            self._epoch = (stored or new) + (await cluster_id_of(db)).encode()
        return self._epoch


class JobTicket:
    """One run of a handler. Its job may have a ticket, or only get a receipt."""

    def __init__(self, gates: TicketGates, queue: StoredQueue, job: Any, ticket_id: str) -> None:
        self._gates = gates
        self._queue = queue
        self._job_id = job.id
        self._mark = marks.mark_key(messages.parts_prefix(queue.key), ticket_id)
        # Set while the job has an open ticket.
        self._gate: SourceGate | None = None
        # Whether the process has databases with tickets, but not that of this job.
        self.is_foreign = False
        self._is_excused: bool | None = None
        self.duty = duties.Duty(
            key=ticket_id,
            owner=JobOwner(queue.name, job.id),
            is_over=lambda: job.is_cancelled or not job.remaining or job.held.remaining <= 0,
            has_used_tx=lambda: job._tx is not None,
            is_first=job._is_first,
        )

    async def check(self, gate: SourceGate) -> bool:
        """Read the ticket and its receipt. Return False if the job has lost its cause, and is cancelled."""
        duty = self.duty
        db = self._queue.db
        ticket_state = None
        for _, state, result in await gate.look_up(duty.key):
            if state is None:
                duty.receipt_source = gate.source
                duty.result = bytes(result)
            else:
                ticket_state = state
        if ticket_state is None and duty.receipt_source is None:
            # The mark of a dead letter is released before its ticket is removed, and expires later.
            if await db.get(self._mark) in (None, marks.RELEASED):
                return True
            log.warning(
                "job %d in %r is cancelled: PostgreSQL no longer has its ticket", self._job_id, self._queue.name
            )
            async with db.transaction() as tx:
                tx.execute("QUORATE.QABORT", self._queue.key, "ID", self._job_id)
                tx.delete(self._mark)
                orphan = marks.orphan_key(messages.parts_prefix(self._queue.key), self._job_id)
                tx.put(orphan, b"1", ttl=marks.RELEASED_KEEP_S)
            return False
        if ticket_state in (TicketState.FAILED, TicketState.ENDED):  # a dead letter is retried
            await db.put(self._mark, marks.OFFERED)
            reopened = (TicketState.OFFERED.value, "", statements.GRACE_S)
            await gate.link.fetch(statements.CHANGE, *reopened, ticket_state, [duty.key])
        self._gate = gate
        duty.ticket_source = gate.source
        return True

    async def close(self, result: object) -> bool:
        """Give the ticket a receipt after its handler has returned. Return whether the job must `mark` it.

        Writes of `job.tx` must be neither skipped nor repeated. So such a job is left to the queue alone.
        """
        gate = self._gate
        if gate is None:
            return False
        if self.duty.receipt_source is gate.source:
            return True
        if self.duty.has_used_tx():
            return False
        data = self.duty.encoded(result)
        for _ in range(_CLOSE_ATTEMPT_COUNT):
            with contextlib.suppress(SourceError):
                if data:
                    await gate.link.fetch(statements.CLOSE_TICKET, data, self.duty.key)
                else:
                    await gate.close(self.duty.key)
                break
        # If that has failed, the job runs again, as it should if PostgreSQL has lost its rows too.
        self.duty.receipt_source = gate.source
        return True

    def mark(self, tx: Transaction) -> None:
        """Add the mark to the transaction with the acknowledgement."""
        tx.put(self._mark, marks.COMMITTED, ttl=self._queue.policy.keep_keys_ms / 1000 + _COMMITTED_KEEP_S)

    def check_soon(self) -> None:
        """After a failure: record a dead letter on its ticket, which may not be due for a long time."""
        if self._gate is not None:
            asyncio.get_running_loop().call_later(RETRY_S, self._gate.source.wake, [self.duty.key])

    @property
    def is_excused(self) -> bool:
        """After a failure: whether PostgreSQL was its cause, so that the job returns without using an attempt."""
        if self._is_excused is None:
            self._is_excused = self.duty.is_interrupted and self._gates.maybe_excuse(self.duty.key)
        return self._is_excused
