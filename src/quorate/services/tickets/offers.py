"""Compares tickets with their marks, and gives the cluster those that it lacks.

A call and its mark are one transaction, which has read the mark. So any process may do this at any time, and may pause
anywhere. Marks last at least an hour, so an offer gives up if it has read its tickets long ago.
"""

import asyncio
import contextlib
import enum
import functools
import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.client import Database, Transaction
from quorate.kernel.errors import Conflict, Refused
from quorate.services.once import KeyReused
from quorate.services.queues.lookup import Counts
from quorate.services.queues.puts import put_command
from quorate.services.queues.queue import Queue
from quorate.services.tickets import evidence, marks, statements, witnesses
from quorate.services.tickets.calls import QUEUE_LINE_MARK, CommandCall, JobOwner, PutCall, RunCall, StoredCall
from quorate.services.tickets.jobs import ticket_of
from quorate.services.tickets.schemas import SchemaLink
from quorate.services.tickets.sources import KeyClaim, SourceError, TicketSource
from quorate.services.tickets.statements import TicketState
from quorate.services.values import PAYLOAD_BYTES_MAX
from quorate.services.workflows.history import Event
from quorate.services.workflows.records import Records, Start
from quorate.services.workflows.runs import INBOX_COUNT_MAX

_ATTEMPT_COUNT_MAX: Final = 3
_AGE_S_MAX: Final = 600


@dataclass(slots=True)
class OpenTicket:
    """A row of the table, as it was read."""

    number: int
    id: str
    state: str
    line: str
    call: StoredCall
    age_s: float
    # None if it has not been read.
    payload: bytes | None
    has_receipt: bool
    # Whether this process has just committed it. Without a line, its number is then only its place in the batch.
    is_own: bool = False
    # Those of its queue, if its offer has asked for them.
    counts: Counts | None = None

    @property
    def is_in_queue_line(self) -> bool:
        """See `queue_lines.py`."""
        return self.line.startswith(QUEUE_LINE_MARK)

    @property
    def claims_key(self) -> bool:
        """Whether it is a task of Django with a key."""
        return isinstance(self.call, PutCall) and bool(self.call.backend and self.line) and not self.is_in_queue_line


class _JobRecord(msgspec.Struct, array_like=True):
    """The first fields of a stored job, in all formats. No command returns the states of several jobs."""

    id: int
    given: msgspec.Raw
    due_ms: int
    state: str
    rank: int
    failure_count: int
    loss_count: int
    error: bytes


_decode_job: Final = msgspec.msgpack.Decoder(_JobRecord).decode


class TicketFate(NamedTuple):
    """The next state of a ticket."""

    state: TicketState
    error: str = ""


class NextStep(enum.Enum):
    """What follows for a ticket that gets no new state."""

    # It has a receipt, and its job has ended.
    REMOVE = enum.auto()
    # It needs an offer of its own. For example, only such an offer reads a large payload.
    OFFER_ALONE = enum.auto()


Verdict: TypeAlias = TicketFate | NextStep

OFFERED: Final = TicketFate(TicketState.OFFERED)
ENDED: Final = TicketFate(TicketState.ENDED)


def _release(tx: Transaction, key: bytes) -> None:
    tx.put(key, marks.RELEASED, ttl=marks.RELEASED_KEEP_S)


async def _read_together(tx: Transaction, keys: list[bytes]) -> list[bytes | None]:
    """Like `tx.get_many`, which makes a request for each key. The keys are parts of one queue or stream.

    The versions are read first. So if a value is newer than its version, the commit fails.
    """
    executor = tx.db.executor
    versions = await executor.read([b"QUORATE.VERSIONS", *keys], "linearizable")
    for key, version in zip(keys, versions, strict=True):
        tx._watches.setdefault(key, version)
    values: list[bytes | None] = await executor.read([b"MGET", *keys], "linearizable")
    return values


def _key_of(ticket: OpenTicket) -> bytes:
    """Return the key of a ticket's job. Each has one, so that a sweep can find it."""
    assert isinstance(ticket.call, PutCall), "only jobs have keys"
    return ticket.call.key or ticket.id.encode()


class Offer:
    """One transaction for some tickets of one queue or stream, or for one ticket of a run."""

    def __init__(
        self,
        db: Database,
        source: TicketSource,
        link: SchemaLink,
        source_id: str,
        tickets: Sequence[OpenTicket],
        read_at: float,
    ) -> None:
        self._read_at = read_at
        self._db = db
        self._source = source
        self._link = link
        self._source_id = source_id
        self._tickets = tickets
        self._expects_no_marks = all(one.is_own for one in tickets)

    async def make(self) -> dict[str, Verdict]:
        """Return a verdict for each id. Raise the error with which the cluster refuses any of the tickets."""
        for _ in range(_ATTEMPT_COUNT_MAX):
            tx = self._db.transaction()
            with contextlib.suppress(Conflict):
                fates = await self._fill(tx)
                if tx._commands:  # most checks only read
                    await tx.commit()
                return fates
        if len(self._tickets) > 1:  # their jobs keep finishing meanwhile
            return {one.id: NextStep.OFFER_ALONE for one in self._tickets}
        return await self._db.run(self._fill)  # which takes turns with the other writers

    async def _fill(self, tx: Transaction) -> dict[str, Verdict]:
        fates = await self._fill_by_kind(tx)
        if asyncio.get_running_loop().time() - self._read_at > _AGE_S_MAX:
            raise SourceError("this process was paused during an offer, and reads the tickets again")
        return fates

    async def _fill_by_kind(self, tx: Transaction) -> dict[str, Verdict]:
        first = self._tickets[0]
        if isinstance(first.call, PutCall):
            return await self._fill_with_jobs(tx, Queue(self._db, first.call.queue))
        if isinstance(first.call, CommandCall):
            return await self._fill_with_commands(tx, first.call.prefix)
        return {first.id: await self._fill_with_run(tx, first, first.call)}

    def _may_offer(self, tickets: Sequence[OpenTicket]) -> bool:
        return len(self._tickets) == 1 or all(one.payload is not None for one in tickets)

    async def _payload_of(self, ticket: OpenTicket) -> bytes:
        if ticket.payload is not None:
            return ticket.payload
        rows = await self._link.fetch(statements.READ_PAYLOAD, ticket.id)
        if not rows:
            raise SourceError(f"the ticket {ticket.id} was removed during its offer")
        return bytes(rows[0][0])

    async def _fill_with_commands(self, tx: Transaction, prefix: bytes) -> dict[str, Verdict]:
        if not self._may_offer(self._tickets):
            return {one.id: NextStep.OFFER_ALONE for one in self._tickets}
        keys = [marks.mark_key(prefix, one.id) for one in self._tickets]
        for ticket, key, mark in zip(self._tickets, keys, await _read_together(tx, keys), strict=True):
            assert isinstance(ticket.call, CommandCall), "the tickets are of one kind"
            if mark is None:
                tx.execute(*ticket.call.args, await self._payload_of(ticket))
                _release(tx, key)
        last = self._tickets[-1]
        if tx._commands and isinstance(last.call, CommandCall) and last.call.is_event:
            witnesses.add_witness(
                self._db,
                tx,
                witnesses.witness_key(prefix),
                witnesses.witness_field(self._source_id, last.id),
                title=f"the transaction that appended an event with the ticket {last.id} to {prefix.decode()!r}",
                keep_s=witnesses.TICKET_KEEP_S,
            )
        return {one.id: ENDED for one in self._tickets}

    async def _fill_with_run(self, tx: Transaction, ticket: OpenTicket, call: RunCall) -> TicketFate:
        records = Records(self._db, call.workflow)
        key = marks.mark_key(messages.parts_prefix(records.queue.key), ticket.id)
        progress = records.key(call.run_id, "progress")
        field = evidence.field_of(self._source_id, ticket.id)
        if ticket.state == TicketState.OFFERED or await tx.get(key) is not None:
            return OFFERED if await records.read(b"HEXISTS", progress, field) else ENDED
        info = await records.info(call.run_id, tx)
        title = f"run {call.run_id!r} of {call.workflow!r}"
        _release(tx, key)
        if call.is_start:
            try:
                await records.start(tx, msgspec.json.decode(await self._payload_of(ticket), type=Start))
            except KeyReused as error:
                return TicketFate(TicketState.FAILED, str(error))
            if info is not None:
                return ENDED
        elif call.is_cancel and info is not None and info.status in {"cancelled", "failed"}:
            return ENDED
        elif info is None or info.has_ended:
            what = "the cancellation" if call.is_cancel else "the signal"
            return TicketFate(TicketState.FAILED, f"{title} has ended or does not exist, so it has not got {what}")
        elif not call.is_cancel and await records.read(b"LLEN", records.key(call.run_id, "inbox")) >= INBOX_COUNT_MAX:
            raise Refused(f"{INBOX_COUNT_MAX:,} signals wait for {title}; start a worker or resume the run")
        else:
            records.post(tx, info, msgspec.json.decode(await self._payload_of(ticket), type=Event))
        tx.execute("HSET", progress, field, "its start" if call.is_start else evidence.SIGNAL_TITLE)
        return OFFERED

    async def _fill_with_jobs(self, tx: Transaction, queue: Queue) -> dict[str, Verdict]:
        prefix = messages.parts_prefix(queue.key)
        keys = [marks.mark_key(prefix, one.id) for one in self._tickets]
        if self._expects_no_marks:
            self._expects_no_marks = False  # after a conflict
            for key in keys:
                tx.expect(key, 0)
            return await self._put_jobs(tx, queue, list(self._tickets))
        found = await _read_together(tx, keys)
        fates: dict[str, Verdict] = {}
        offered: list[OpenTicket] = []
        committed: list[OpenTicket] = []
        succeeded: list[OpenTicket] = []
        missing: list[OpenTicket] = []
        for ticket, mark in zip(self._tickets, found, strict=True):
            if mark is not None and ticket.is_in_queue_line and ticket.age_s < statements.GRACE_S:
                fates[ticket.id] = OFFERED  # by another producer. The end of its job must not fail this offer
                tx._watches.pop(marks.mark_key(prefix, ticket.id), None)
            elif mark == marks.OFFERED:
                offered.append(ticket)
            elif mark is not None and mark.startswith(marks.JOINED):
                is_orphan = await tx.get(marks.orphan_key(prefix, int(mark.removeprefix(marks.JOINED))))
                (missing if is_orphan else offered).append(ticket)
            elif mark == marks.RELEASED and not ticket.has_receipt:
                fates[ticket.id] = ENDED
            elif mark == marks.SUCCEEDED:
                succeeded.append(ticket)
            elif ticket.has_receipt:
                fates[ticket.id] = NextStep.REMOVE
            elif mark == marks.COMMITTED:
                committed.append(ticket)
            else:
                missing.append(ticket)
        if offered or any(ticket.age_s >= statements.GRACE_S for ticket in missing):
            counts = await queue.counts()
            for ticket in self._tickets:
                ticket.counts = counts
            fates |= await self._check_jobs(tx, queue, offered, has_dead_letters=counts.failed > 0)
        fates |= await self._write_owed_receipts(tx, prefix, succeeded)
        fates |= {one.id: NextStep.REMOVE for one in committed}
        lost = await self._without_receipts(committed)
        needed = sorted(missing + lost, key=lambda one: one.number)
        if not self._may_offer(needed):
            return fates | {one.id: NextStep.OFFER_ALONE for one in needed}
        await self._forget_jobs(tx, queue, lost)
        return fates | await self._put_jobs(tx, queue, needed)

    async def _write_owed_receipts(
        self, tx: Transaction, prefix: bytes, tickets: list[OpenTicket]
    ) -> dict[str, Verdict]:
        """Finish the bookkeeping of jobs that have succeeded. If that fails again, their marks stay as they are."""
        if not tickets:
            return {}
        try:
            await self._link.fetch(statements.CLOSE_TICKETS, b"", [ticket.id for ticket in tickets])
        except SourceError as error:
            waiting = TicketFate(TicketState.OFFERED, f"its job has succeeded, but its receipt is not written: {error}")
            return {ticket.id: waiting for ticket in tickets}
        for ticket in tickets:
            tx.put(marks.mark_key(prefix, ticket.id), marks.COMMITTED, ttl=marks.RELEASED_KEEP_S)
        return {ticket.id: NextStep.REMOVE for ticket in tickets}

    async def _without_receipts(self, tickets: list[OpenTicket]) -> list[OpenTicket]:
        """Return those of some acknowledged tickets whose receipts PostgreSQL has lost.

        The rows were read before the marks. Usually a job has finished between the two reads, and then its row looked
        as if its receipt was missing. So only a read after that of the mark proves a loss.
        """
        if not tickets:
            return []
        rows = await self._link.fetch(statements.READ, [one.id for one in tickets])
        lost_ids = {ticket_id for _, ticket_id, *_, has_receipt in rows if not has_receipt}
        return [one for one in tickets if one.id in lost_ids]

    async def _jobs_of(self, tx: Transaction, queue: Queue, tickets: list[OpenTicket]) -> dict[str, int]:
        """Return the ids of the unfinished jobs and dead letters that have the keys of some tickets."""
        if not tickets:
            return {}
        prefix = messages.parts_prefix(queue.key)
        found = await _read_together(tx, [prefix + b"key:" + _key_of(one) for one in tickets])
        job_ids = [int.from_bytes(one or b"") for one in found]
        keys = [messages.job_key(queue.key, one) for one in job_ids]
        versions = await self._db.executor.read([b"QUORATE.VERSIONS", *keys], "linearizable")
        return {one.id: job_id for one, job_id, version in zip(tickets, job_ids, versions, strict=True) if version > 0}

    async def _errors_of(self, queue: Queue, job_ids: list[int]) -> dict[int, bytes]:
        """Return the errors of those among some jobs that are dead letters. A job with a key is never in a bundle."""
        keys = [messages.job_key(queue.key, job_id) for job_id in job_ids]
        records = map(_decode_job, filter(None, await self._db.executor.read([b"MGET", *keys], "linearizable")))
        return {record.id: record.error for record in records if record.state == "failed"}

    async def _check_jobs(
        self, tx: Transaction, queue: Queue, tickets: list[OpenTicket], *, has_dead_letters: bool
    ) -> dict[str, Verdict]:
        """Release the tickets whose jobs have failed or are gone."""
        job_ids = await self._jobs_of(tx, queue, tickets)
        errors = await self._errors_of(queue, list(job_ids.values())) if job_ids and has_dead_letters else {}
        fates: dict[str, Verdict] = {}
        for ticket in tickets:
            fate = OFFERED
            if ticket.id not in job_ids:
                fate = ENDED
            elif job_ids[ticket.id] in errors:
                fate = TicketFate(TicketState.FAILED, errors[job_ids[ticket.id]].decode(errors="replace"))
            if fate != OFFERED:
                _release(tx, marks.mark_key(messages.parts_prefix(queue.key), ticket.id))
            fates[ticket.id] = fate
        if dead_ids := {ticket_id: job_id for ticket_id, job_id in job_ids.items() if job_id in errors}:
            await self._keep_receipts(queue, dead_ids)
        return fates

    async def _keep_receipts(self, queue: Queue, job_ids: dict[str, int]) -> None:
        """Tie the receipts of some tickets to their dead letters, which can be retried when the tickets are gone."""
        ticket_ids = list(job_ids)
        for key, state, _ in await self._link.fetch(statements.LOOK_UP, ticket_ids, ticket_ids):
            if state is None:  # the job has failed after its commit
                owner = msgspec.json.encode(JobOwner(messages.name_of(queue.key), job_ids[key])).decode()
                await self._link.fetch(statements.SET_RECEIPT_OWNER, owner, key)

    async def _forget_jobs(self, tx: Transaction, queue: Queue, tickets: list[OpenTicket]) -> None:
        """Remove what would keep finished jobs from running again."""
        prefix = messages.parts_prefix(queue.key)
        later_jobs = await self._jobs_of(tx, queue, tickets)
        for ticket in tickets:
            assert isinstance(ticket.call, PutCall), "the tickets are of one kind"
            if ticket.id not in later_jobs:
                tx.delete(prefix + b"key:" + _key_of(ticket))
            if ticket.call.outcome_part:
                tx.delete(prefix + ticket.call.outcome_part)

    async def _lacks_receipt(self, queue: Queue, job_id: int) -> bool:
        """Return whether these tables have the ticket of a job, but no receipt for it."""
        rows = await self._link.fetch(statements.READ, [await ticket_of(queue, job_id)])
        return any(not has_receipt for *_, has_receipt in rows)

    async def _claim_keys(self, tx: Transaction, queue: Queue, tickets: list[OpenTicket]) -> dict[str, KeyClaim]:
        """Return the claims of those that are tasks of Django with a key, by their lines. A line has one key."""

        async def claim(ticket: OpenTicket) -> KeyClaim:
            assert isinstance(ticket.call, PutCall), "the tickets are of one kind"
            payload = await self._payload_of(ticket)
            return await self._source.claim_key(ticket.call.backend, tx, queue, payload, lacks_receipt)

        lacks_receipt = functools.partial(self._lacks_receipt, queue)
        firsts = {ticket.line: ticket for ticket in reversed(tickets) if ticket.claims_key}
        return dict(zip(firsts, await asyncio.gather(*map(claim, firsts.values())), strict=True))

    async def _put_jobs(self, tx: Transaction, queue: Queue, tickets: list[OpenTicket]) -> dict[str, Verdict]:
        fates: dict[str, Verdict] = {}
        jobs = []
        new_marks: list[bytes] = []
        claims = await self._claim_keys(tx, queue, tickets)
        in_lines = [one for one in tickets if one.line and not one.is_in_queue_line]
        with_keys = [one for one in in_lines if claims.get(one.line) != KeyClaim.FREED]
        earlier_jobs = await self._jobs_of(tx, queue, with_keys)
        for ticket in tickets:
            call = ticket.call
            assert isinstance(call, PutCall), "the tickets are of one kind"
            key = marks.mark_key(messages.parts_prefix(queue.key), ticket.id)
            if claims.get(ticket.line) == KeyClaim.DUPLICATE:
                _release(tx, key)
                fates[ticket.id] = ENDED
                continue
            payload = await self._payload_of(ticket)
            if len(payload) > PAYLOAD_BYTES_MAX:
                payload = queue.payloads.store(tx, payload)
            if call.is_again:  # its job stands for several calls, so it must not depend on one ticket
                label = call.traceparent
                _release(tx, key)
                fates[ticket.id] = ENDED
            else:
                label = marks.TicketLabel(self._source_id, ticket.id, call.traceparent.decode()).encode()
                mark = marks.OFFERED
                if ticket.id in earlier_jobs:
                    mark = b"%b%d" % (marks.JOINED, earlier_jobs[ticket.id])
                new_marks += [key, mark]
                fates[ticket.id] = OFFERED
            delay_ms = max(0, call.delay_ms - int(ticket.age_s * 1000))
            job = messages.NewJob(payload, delay_ms, _key_of(ticket), call.turn, call.priority, label)
            jobs.append(((call.capacity, call.group, call.is_again), job))
        for (capacity, group, is_again), alike in itertools.groupby(jobs, key=lambda pair: pair[0]):
            put = messages.Put(capacity, [job for _, job in alike])
            tx.execute(*put_command(queue.key, put, group, is_again=is_again))
        if new_marks:
            tx.execute("MSET", *new_marks)
        return fates
