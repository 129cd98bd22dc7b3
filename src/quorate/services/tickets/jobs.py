"""What a worker does around the handler of a job, in a process that has a database with tickets."""

import contextlib
import enum
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.client import Transaction
from quorate.services.queues.lookup import StoredQueue
from quorate.services.running import OUTAGES
from quorate.services.tickets import duties, marks, statements
from quorate.services.tickets.binding import cluster_id_of
from quorate.services.tickets.calls import JobOwner
from quorate.services.tickets.gate import SourceGate
from quorate.services.tickets.gates import TicketGates, gates_of
from quorate.services.tickets.search import Finding, Presence
from quorate.services.tickets.sources import SourceError, log, registry
from quorate.services.tickets.statements import TicketState
from quorate.services.values import decode

FOREIGN_JOB: Final = (
    "the job has committed in a database that this worker does not have; give each deployment its own name in the URL "
    "of the cluster, or declare the queue with shared=True if another service should run its jobs"
)
# A mark outlasts the key of its job by this time, because only an offer that finds the mark removes the key.
_COMMITTED_KEEP_S: Final = 3_600
# The mark of a removed ticket is kept for this time, in case PostgreSQL loses the removal.
_REMOVED_KEEP_S: Final = 3_600
# The second attempt has a new connection.
_CLOSE_ATTEMPT_COUNT: Final = 2


class _Ending(enum.Enum):
    """What the acknowledgement of a job has to record."""

    NOTHING = enum.auto()
    # Its ticket has a receipt.
    RECEIPT = enum.auto()
    # The handler has succeeded, but the receipt of its ticket could not be written.
    OWED_RECEIPT = enum.auto()
    # It has no ticket, but a receipt whose loss should be noticed.
    WITNESS = enum.auto()


class JobAttempt(NamedTuple):
    """What a worker tells about one delivery of a job; see `Duty`."""

    is_first: bool
    is_over: Callable[[], bool]
    has_used_tx: Callable[[], bool]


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
        if gates := gates_of(queue.db):
            gates.audit(messages.parts_prefix(queue.key))

    def ticket_for(self, delivery: messages.Delivery, attempt: JobAttempt) -> "JobTicket | None":
        """Return what `admit` checks; None if the job can have neither a ticket nor a receipt in this process."""
        gates = gates_of(self._queue.db)
        ticket_id = marks.read_label(delivery.traceparent).ticket_id
        if gates is None or not (ticket_id or gates.has_postgresql):
            return None
        return JobTicket(gates, self._queue, delivery.id, ticket_id, attempt)

    async def admit(self, ticket: "JobTicket", delivery: messages.Delivery) -> bool:
        """Return whether to run the handler. If not, the worker gives the job back after the `wait_s` of its ticket."""
        gates = ticket.gates
        label = marks.read_label(delivery.traceparent)
        duty = ticket.duty
        duties.latest.set(duty)
        if self._queue.keep_results_ms:
            duty.encode = self._encode_result
            duty.decode = lambda data: decode(data, self._result_type, "the result", find_subclasses=True)
        try:
            if not label.ticket_id:
                # With the payload, because `again=True` replaces that of a job that waits.
                duty.key = duties.receipt_key(f"job {delivery.id}", await self._read_epoch() + delivery.payload)
            await gates.require_recovered(ticket.name)
            await gates.fences.require_open()
            return not label.ticket_id or await ticket.check(label.source_id)
        except (SourceError, *OUTAGES) as error:
            ticket.wait_s = gates.note_problem(error)
            return False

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

    def __init__(
        self, gates: TicketGates, queue: StoredQueue, job_id: int, ticket_id: str, attempt: JobAttempt
    ) -> None:
        self.gates = gates
        self._queue = queue
        self._job_id = job_id
        self._prefix = messages.parts_prefix(queue.key)
        self._mark = marks.mark_key(self._prefix, ticket_id)
        # Set while the job has an open ticket.
        self._gate: SourceGate | None = None
        self._ending = _Ending.NOTHING
        self._is_judged = False
        # Whether no sweep may look at its ticket for a long time.
        self._is_put_off = False
        # The same for all deliveries of the job.
        self.name = f"job {job_id} in {queue.name!r}"
        # Whether the process has databases with tickets, but not that of this job.
        self.is_foreign = False
        # How many databases the process had declared when it looked for the ticket.
        self.source_count = len(registry.sources)
        # Set by a service for work without a ticket: what a report of its lost commit calls it.
        self.witness_title = ""
        # Whether PostgreSQL has caused the failure of this attempt, so that the job returns without using one.
        self.is_excused = False
        # How long a job that is given back should wait.
        self.wait_s = 0.0
        self.duty = duties.Duty(
            key=ticket_id,
            owner=JobOwner(messages.name_of(queue.key), job_id),
            is_over=attempt.is_over,
            has_used_tx=attempt.has_used_tx,
            is_first=attempt.is_first,
        )

    @property
    def has_no_receipt(self) -> bool:
        """Whether its rows have certainly not committed. A lost connection may hide a commit."""
        return not (self.duty.is_done or self.is_foreign) and self.duty.interruption is None

    async def check(self, source_id: str) -> bool:
        """Read the ticket and its receipt. Return False if the job has lost its cause, and is cancelled."""
        finding = await self.gates.search.find(source_id, self.duty.key)
        if finding.presence == Presence.FOUND:
            await self._accept(finding)
            return True
        if finding.presence == Presence.FOREIGN:
            self.is_foreign = any(self.gates.gate_of(source).known is not None for source in registry.sources)
            duties.warn_once(f"jobs in {self._queue.name!r} have tickets in a database that this worker does not have")
            return True
        if finding.presence == Presence.UNUSABLE:
            raise SourceError(finding.reason)
        # The mark of a dead letter is released before its ticket is removed, and expires later.
        if await self._queue.db.get(self._mark) in (None, marks.RELEASED):
            return True
        finding.require_certain()
        await self._cancel()
        return False

    async def _accept(self, finding: Finding) -> None:
        duty = self.duty
        gate = finding.gate
        assert gate is not None, "it has the rows"
        for _, state, is_put_off in finding.rows:
            self._is_put_off |= is_put_off and state == TicketState.OFFERED
            if state is None:
                await self._confirm_receipt(gate)
            elif state in (TicketState.FAILED, TicketState.ENDED):  # a dead letter is retried
                await self._queue.db.put(self._mark, marks.OFFERED)
                reopened = (TicketState.OFFERED.value, "", statements.GRACE_S)
                await gate.fetch(statements.CHANGE, *reopened, state, [duty.key])
        self._gate = gate
        duty.ticket_source = gate.source
        duty.ticket_schema = gate.schema

    async def _confirm_receipt(self, gate: SourceGate) -> None:
        statement = statements.CONFIRM_RECEIPT if gate.source.is_postgresql else statements.READ_RECEIPT
        rows = await gate.fetch(statement, self.duty.key)
        if not rows:
            raise SourceError(f"{gate.source.title} has just lost a receipt")
        self.duty.receipt_source = gate.source
        self.duty.result = bytes(rows[0][0])

    async def _cancel(self) -> None:
        """Remove the job and its mark. So if the ticket ever appears again, a sweep offers it again."""
        log.warning("%s is cancelled: PostgreSQL no longer has its ticket", self.name)
        async with self._queue.db.transaction() as tx:
            tx.execute("QUORATE.QABORT", self._queue.key, "ID", self._job_id)
            tx.delete(self._mark)
            tx.put(marks.orphan_key(self._prefix, self._job_id), b"1", ttl=marks.RELEASED_KEEP_S)

    async def waits_for(self, aliases: tuple[object, ...], *, advice: str = "") -> bool:
        """Return whether one of some databases is down. Then set `wait_s`, and log the advice once in the outage."""
        try:
            for source in registry.sources:
                if source.is_postgresql and source.alias in aliases and source is not self.duty.ticket_source:
                    await self.gates.gate_of(source).require_up()
        except (SourceError, *OUTAGES) as error:
            self.wait_s = self.gates.note_problem(error)
            if advice and isinstance(error, SourceError):
                self.gates.warn_once(advice)
            return True
        return False

    async def close(self, result: object, *, may_linger: bool = False) -> bool:
        """Give the ticket a receipt after its handler has returned. Return whether the job must call `mark`.

        With `may_linger`, it waits briefly for other receipts. That is for a job that has already freed its place.
        """
        if self._ending == _Ending.NOTHING:
            self._ending = await self._find_ending(result, may_linger=may_linger)
        return self._ending != _Ending.NOTHING

    async def _find_ending(self, result: object, *, may_linger: bool) -> _Ending:
        gate = self._gate
        duty = self.duty
        if gate is None:
            return _Ending.WITNESS if self.witness_title and duty.is_done else _Ending.NOTHING
        if duty.receipt_source is gate.source:
            return _Ending.RECEIPT
        if duty.has_used_tx():  # these writes must be neither skipped nor repeated, so the queue alone decides
            return _Ending.NOTHING
        data = duty.encoded(result)
        for _ in range(_CLOSE_ATTEMPT_COUNT):
            with contextlib.suppress(SourceError):
                if data and gate.source.is_postgresql:
                    await gate.fetch(statements.CLOSE_TICKET, data, duty.key)
                elif may_linger:
                    await gate.close_soon(duty.key)
                else:
                    await gate.close(duty.key)
                return _Ending.RECEIPT
        duties.warn_once(f"a worker cannot write receipts in {gate.source.title}, and leaves them to the sweeps")
        return _Ending.OWED_RECEIPT

    async def mark(self, tx: Transaction) -> None:
        """Record the ending in the transaction with the acknowledgement."""
        if self._ending == _Ending.RECEIPT:
            tx.put(self._mark, marks.COMMITTED, ttl=self._queue.policy.keep_keys_ms / 1000 + _COMMITTED_KEEP_S)
            if self._is_put_off:
                self.check_soon()
        elif self._ending == _Ending.OWED_RECEIPT:
            tx.put(self._mark, marks.SUCCEEDED)
        elif self._ending == _Ending.WITNESS:
            await self.gates.witness(tx, self._prefix, self.duty, self.witness_title)

    def release(self, tx: Transaction) -> None:
        """For a job that runs at most once, in place of `close` and `mark`: never offer the ticket again.

        Such a job needs no receipt, because it must not run again even if PostgreSQL loses one. After this
        transaction, the worker calls `remove` and `shorten_mark`. If it dies before, a sweep closes the ticket.
        """
        tx.put(self._mark, marks.RELEASED, ttl=marks.RELEASED_KEEP_S)

    async def remove(self) -> bool:
        """Delete a released ticket, together with others. Return False if it is left to a sweep."""
        if self._gate is None:
            return False
        try:
            await self._gate.remove_soon(self.duty.key)
        except SourceError:
            return False
        return True

    def shorten_mark(self, tx: Transaction) -> None:
        """Keep the mark of a removed ticket only as long as a failover could bring the ticket back."""
        tx.execute("EXPIRE", self._mark, _REMOVED_KEEP_S)

    def check_soon(self) -> None:
        """Record a dead letter on its ticket, or remove a finished one. The ticket may not be due for a long time."""
        if self._gate is not None:
            self._gate.check_soon(self.duty.key)

    async def judge(self, error: BaseException) -> None:
        """After a failure: set `is_excused` and `wait_s`."""
        if not self._is_judged:
            self._is_judged = True
            wait_s = await self.gates.excuse(self._prefix, self.name, self.duty, error)
            self.is_excused = wait_s is not None
            self.wait_s = wait_s or self.wait_s
