"""Takes some rows of tickets through their offers, in the order of their lines, and stores their next states."""

import asyncio
import contextlib
import time
from collections import defaultdict
from collections.abc import Collection
from typing import Final

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.client import Database
from quorate.kernel.errors import BadPayload, DefiniteError, QueueFull, UsageError
from quorate.services.running import OUTAGES
from quorate.services.tickets import destinations, statements
from quorate.services.tickets.calls import (
    UNROUTED,
    CommandCall,
    Destination,
    NewTicket,
    PutCall,
    decode_call,
    encode_call,
)
from quorate.services.tickets.duties import warn_once
from quorate.services.tickets.names import with_stored_names, without_project
from quorate.services.tickets.offers import OFFERED, NextStep, Offer, OpenTicket, TicketFate, Verdict
from quorate.services.tickets.schemas import SchemaLink
from quorate.services.tickets.sources import Rows, SourceError, SourceLink, TicketSource, log
from quorate.services.tickets.statements import GRACE_S, TicketState

_KEEP_S: Final = {TicketState.FAILED: 7 * 86_400, TicketState.ENDED: 3_600}
_REFUSED_WAIT_S_MAX: Final = 60
_CHECK_WAIT_S_MAX: Final = 3_600
# The tickets of a queue with a backlog are checked at about this rate, within the longest wait.
_CHECKS_PER_S: Final = 50
_BATCH_BYTES_MAX: Final = messages.BATCH_BYTES_MAX // 2


def _target_of(ticket: OpenTicket) -> str:
    """Return a name for tickets that go to one queue, stream or run, one after the other."""
    if isinstance(ticket.call, PutCall) and not ticket.line:
        return f"queue {ticket.call.queue}"
    if isinstance(ticket.call, PutCall) and ticket.claims_key:  # each key has a line
        return f"keys {ticket.call.queue}"
    return ticket.line


def _batches_of(tickets: list[OpenTicket]) -> list[list[OpenTicket]]:
    """Divide the tickets of one target into offers."""
    batches: list[list[OpenTicket]] = []
    size_bytes = 0
    for ticket in tickets:
        may_share = isinstance(ticket.call, PutCall | CommandCall) and size_bytes < _BATCH_BYTES_MAX
        if not (may_share and batches and type(batches[-1][0].call) is type(ticket.call)):
            batches.append([])
            size_bytes = 0
        batches[-1].append(ticket)
        size_bytes += len(ticket.payload or b"")
    return batches


def _wait_s(ticket: OpenTicket, state: TicketState) -> int:
    """Return when a ticket is due again. Waits grow with its age and with the backlog of its queue.

    A job that can run now is checked within the hour for which the mark of a finished job is kept. One that is delayed
    may wait until it is due.
    """
    if state == TicketState.NEW:
        return max(GRACE_S, min(int(ticket.age_s / 10), _REFUSED_WAIT_S_MAX))
    if state == TicketState.FAILED and not isinstance(ticket.call, PutCall):  # unlike a job, it has no dead letter
        return statements.UNDELIVERED_KEEP_S
    if state != TicketState.OFFERED:
        return _KEEP_S[state]
    due_count = delayed_count = 0
    if ticket.counts is not None:
        due_count = ticket.counts.ready + ticket.counts.blocked
        delayed_count = ticket.counts.delayed
    wait_s = min(max(ticket.age_s, due_count / _CHECKS_PER_S), _CHECK_WAIT_S_MAX)
    if isinstance(ticket.call, PutCall):
        delay_left_s = ticket.call.delay_ms / 1000 - ticket.age_s
        wait_s = max(wait_s, min(max(ticket.age_s, delayed_count / _CHECKS_PER_S), delay_left_s))
    # A power of two, so that many tickets share one statement.
    return max(GRACE_S, 1 << int(wait_s / 2).bit_length())


class TicketVisit:
    """The work on one page of tickets, by default in the schema of the source. The caller has checked the binding."""

    def __init__(
        self, source: TicketSource, link: SourceLink, db: Database, source_id: str, schema: str | None = None
    ) -> None:
        self._source = source
        self._link = SchemaLink(link, schema or source.schema or "")
        self._destination = source.destination(db)
        self._db = db
        self._source_id = source_id
        self._begun_at = asyncio.get_running_loop().time()
        # The error of the first refused ticket of each line.
        self._held_lines: dict[str, str] = {}
        self._done_ids: list[str] = []
        # The ids of tickets by their next state, error, wait and former state.
        self._changes: dict[tuple[str, str, float, str], list[str]] = defaultdict(list)
        # The tickets that this visit has changed or removed.
        self._written_ids: set[str] = set()
        # Set during `offer_line`.
        self._offered_ids: list[str] | None = None

    async def run(self, statement: str, parameter: object) -> None:
        """Visit the rows of a statement."""
        await self._visit_with_lines(await self._link.fetch(statement, parameter))

    async def settle_due(self, rows: Rows) -> int:
        """Visit due tickets, and leave none of them due. Return how many no other process has changed first."""
        ticket_ids = {row[1] for row in rows}
        try:
            await self._visit_with_lines(rows)
        except Exception:
            with contextlib.suppress(SourceError):  # or else these tickets would stay ahead of all others
                await self._postpone(ticket_ids)
            raise
        await self._postpone(ticket_ids)
        return len(ticket_ids & self._written_ids)

    async def _postpone(self, ticket_ids: set[str]) -> None:
        if left_ids := sorted(ticket_ids - self._written_ids):
            await self._write(statements.POSTPONE, left_ids)

    async def _write(self, statement: str, *parameters: object) -> None:
        self._written_ids.update(ticket_id for (ticket_id,) in await self._link.fetch(statement, *parameters))

    async def _visit_with_lines(self, rows: Rows) -> None:
        """Visit some rows, and the new tickets before them in their lines."""
        in_lines = {ticket_id: line for _, ticket_id, state, line, *_ in rows if line and state == TicketState.NEW}
        await self._visit([row for row in rows if row[1] not in in_lines])
        visited_ids: set[str] = set()
        while lines := sorted(set(in_lines.values()) - self._held_lines.keys()):
            last_number = max(number for number, ticket_id, *_ in rows if ticket_id in in_lines)
            page = await self._link.fetch(statements.READ_LINES, lines, last_number)
            await self._visit(page)
            visited_ids.update(row[1] for row in page)
            if len(page) < statements.PAGE_COUNT:
                break
        # Those behind a refused ticket wait as long as it does. Otherwise each sweep would rewrite the whole backlog.
        held_ids = {ticket_id for ticket_id, line in in_lines.items() if line in self._held_lines} - visited_ids
        await self._visit([row for row in rows if row[1] in held_ids])

    async def offer_own(self, tickets: list[NewTicket]) -> None:
        """Offer small jobs without a line that this process has just committed. That saves two round trips."""
        now = time.time()
        rows = [
            (number, one.id, TicketState.NEW.value, "", encode_call(one.call_at(now)), 0.0, one.payload, False)
            for number, one in enumerate(tickets)
        ]
        await self._visit(rows, own_ids={one.id for one in tickets})

    async def offer_line(self, rows: Rows, own_ids: Collection[str], offered_ids: list[str]) -> None:
        """Offer the first new tickets of a queue's line. Append the young ones that the cluster has to a list.

        Their rows are left as they are, for `LEAVE_LINE`.
        """
        self._offered_ids = offered_ids
        await self._visit(rows, own_ids=set(own_ids))

    def is_held(self, line: str) -> bool:
        """Return whether a ticket of a line was refused."""
        return line in self._held_lines

    async def _visit(self, rows: Rows, *, own_ids: Collection[str] = ()) -> None:
        by_target = defaultdict(list)
        for ticket in await self._decode(rows):
            ticket.is_own = ticket.id in own_ids and ticket.age_s < GRACE_S and ticket.payload is not None
            by_target[_target_of(ticket)].append(ticket)
        errors = await asyncio.gather(*map(self._offer_all, by_target.values()), return_exceptions=True)
        if self._done_ids:
            await self._write(statements.DELETE_DONE, self._done_ids)
            self._done_ids = []
        while self._changes:
            (state, text, wait_s, former_state), ticket_ids = self._changes.popitem()
            await self._write(statements.SETTLE, state, text, wait_s, former_state, ticket_ids, state, text)
        for error in filter(None, errors):
            raise error

    async def _decode(self, rows: Rows) -> list[OpenTicket]:
        tickets = []
        full_names: dict[tuple[str, str], str] = {}
        for number, ticket_id, state, line, data, age_s, payload, has_receipt in sorted(rows, key=lambda row: row[0]):
            if state in _KEEP_S:
                continue
            try:
                call = decode_call(bytes(data))
                if state != TicketState.OFFERED and not destinations.is_for(call.destination, self._destination):
                    self._refuse(ticket_id, state, age_s, call.destination)
                    continue
                if state == TicketState.REFUSED:  # a process with other settings has refused it
                    self._changes[TicketState.NEW.value, "", 0, state].append(ticket_id)
                    continue
                if isinstance(call, PutCall) and call.backend == UNROUTED:
                    await self._route(ticket_id, bytes(data))
                    continue
                if isinstance(call, PutCall) and call.backend:
                    short_name = (call.backend, call.queue)
                    if short_name not in full_names:
                        full_names[short_name] = await self._source.queue_name(*short_name)
                    call.queue = full_names[short_name]
                call = await with_stored_names(self._db, call)
            except (BadPayload, UsageError) as error:  # another process may be able to
                self._changes[state, str(error), GRACE_S, state].append(ticket_id)
                self._held_lines[line] = str(error)
                continue
            known = None if payload is None else bytes(payload)
            tickets.append(OpenTicket(number, ticket_id, state, line, call, max(0, age_s), known, bool(has_receipt)))
        return tickets

    async def _route(self, ticket_id: str, stored_call: bytes) -> None:
        """Replace an unrouted ticket. The next sweep offers its successors."""
        rows = await self._link.fetch(statements.READ_UNROUTED, ticket_id, stored_call)
        for (payload,) in rows:
            routed = await self._source.route(bytes(payload))
            calls = [self._source.stored_call(ticket) for ticket in routed]
            columns = [ticket.id for ticket in routed], calls, [ticket.payload for ticket in routed]
            await self._link.fetch(statements.ROUTE, ticket_id, stored_call, *columns)

    def _refuse(self, ticket_id: str, state: str, age_s: float, destination: Destination | None) -> None:
        """Set a ticket of another deployment aside. It holds no line, and is looked at ever more rarely."""
        assert destination is not None, "a ticket without one is accepted"
        cluster = f" in cluster {destination.cluster}" if destination.cluster else ""
        error = f"it was written for another deployment: the name {destination.name!r}{cluster}"
        warn_once(f"a ticket in {self._source.title} is not offered, because {error}")
        wait_s = min(1 << int(max(age_s, GRACE_S)).bit_length(), _CHECK_WAIT_S_MAX)
        self._changes[TicketState.REFUSED.value, error, wait_s, state].append(ticket_id)

    async def _offer_all(self, tickets: list[OpenTicket]) -> None:
        for batch in _batches_of(tickets):
            await self._offer(batch)

    async def _offer(self, batch: list[OpenTicket]) -> Exception | None:
        """Offer some tickets together, or else one by one. Return the refusal of a single ticket."""
        tickets = []
        for ticket in batch:
            if ticket.line and ticket.line in self._held_lines and ticket.state == TicketState.NEW:
                self._note(ticket, TicketFate(TicketState.NEW, self._held_lines[ticket.line]))
            else:
                tickets.append(ticket)
        if not tickets:
            return None
        try:
            db = without_project(self._db)
            fates = await Offer(db, self._source, self._link, self._source_id, tickets, self._begun_at).make()
        except OUTAGES:
            raise
        except (DefiniteError, UsageError, msgspec.DecodeError) as refusal:
            if len(tickets) == 1:
                log.warning("the ticket %s of %s waits: %s", tickets[0].id, self._source.title, refusal)
                self._hold(tickets[0], refusal)
                return refusal
            fates = {ticket.id: NextStep.OFFER_ALONE for ticket in tickets}
        last_refusal = None
        for ticket in tickets:
            if fates[ticket.id] != NextStep.OFFER_ALONE:
                self._note(ticket, fates[ticket.id])
            elif isinstance(last_refusal, QueueFull):
                self._hold(ticket, last_refusal)
            else:
                last_refusal = await self._offer([ticket])
        return None

    def _hold(self, ticket: OpenTicket, refusal: Exception) -> None:
        error = f"{type(refusal).__name__}: {refusal}"
        self._held_lines[ticket.line] = error
        self._note(ticket, TicketFate(TicketState(ticket.state), error))

    def _note(self, ticket: OpenTicket, fate: Verdict) -> None:
        if fate == NextStep.REMOVE:
            self._done_ids.append(ticket.id)
            return
        if fate == OFFERED and ticket.age_s < GRACE_S:
            if not ticket.line:
                return  # most jobs are done at their first sweep, which saves this write
            if self._offered_ids is not None:
                self._offered_ids.append(ticket.id)
                return
        assert isinstance(fate, TicketFate), "its offer has been made"
        if fate.state == TicketState.FAILED and not isinstance(ticket.call, PutCall):
            log.warning("the ticket %s of %s has failed: %s", ticket.id, self._source.title, fate.error)
        error = fate.error.replace("\0", "")
        self._changes[fate.state.value, error, _wait_s(ticket, fate.state), ticket.state].append(ticket.id)
