"""Tickets that stand in for a commit hook, in case its process dies before the hook has run.

Such a ticket is inserted right before the commit, and is due only after `HOLD_S`. Its producer renews that time while
earlier hooks run. The hook then makes its real call, which takes the ticket over: one statement gives the row the
values of that call. So a crash at any moment leaves exactly one ticket. If the hook does not make its call, the ticket
is withdrawn. If the producer dies, the time runs out, and any sweep offers the ticket as it is.

If only code of the application can make the message, the ticket is *unrouted*: it has the call. A sweep in a process
with that code then replaces it, again in one statement.

A takeover or withdrawal that fails is repeated in the background, and its ticket stays held until then.
"""

import asyncio
import contextlib
import contextvars
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from quorate.services.tickets import statements
from quorate.services.tickets.calls import NewTicket
from quorate.services.tickets.sources import Rows, RunStatement, SourceError, SourceLink, TicketSource

_RENEW_S: Final = statements.HOLD_S / 4

collected_tickets: Final[contextvars.ContextVar[list[NewTicket] | None]] = contextvars.ContextVar("held", default=None)
"""While this is a list, Celery's transport appends the tickets of its tasks to it, and publishes nothing."""

_running_hold: Final[contextvars.ContextVar["TicketHold | None"]] = contextvars.ContextVar("hold", default=None)


@contextlib.contextmanager
def unless_killed(*withdrawals: Callable[[], None]) -> Iterator[None]:
    """Call functions after a block, also after its error. Gunicorn kills by `SystemExit`, which counts as a crash."""
    try:
        yield
    except Exception:
        for withdraw in withdrawals:
            withdraw()
        raise
    for withdraw in withdrawals:
        withdraw()


class Settlement(NamedTuple):
    """What becomes of a held ticket. Its statement may be repeated."""

    ticket_id: str
    # None if it is withdrawn.
    successor: NewTicket | None

    def statement(self, source: TicketSource) -> tuple[str, tuple[object, ...]]:
        """Return the statement and its parameters."""
        if self.successor is None:
            return statements.WITHDRAW, ([self.ticket_id],)
        call = source.stored_call(self.successor)
        return statements.TAKE_OVER, (self.successor.line, call, self.successor.payload, self.ticket_id)

    def on_done(self, source: TicketSource, rows: Rows) -> None:
        """Offer the successor. Without a row, a sweep has come first."""
        if self.successor is not None and rows:
            source.wake({self.ticket_id: self.successor.lane}, [self.successor])


class TicketHold:
    """The held tickets of one call. If the program drops this object, they are left to the sweep.

    Args:
        source: The database of the tickets.
        task_name: The task that the hook will publish.
        ticket_ids: One for each queue of that task.
        run: Runs a statement in the thread of the hook, outside of a transaction. It raises SourceError.
    """

    def __init__(self, source: TicketSource, task_name: str, ticket_ids: list[str], run: RunStatement) -> None:
        self.task_name = task_name
        self.ticket_ids = ticket_ids
        self._source = source
        self._run = run
        source.renew(self)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run the hook in a block. The tickets that it does not take over are withdrawn."""
        token = _running_hold.set(self)
        try:
            with unless_killed(self.withdraw):
                yield
        finally:
            _running_hold.reset(token)

    def take_over(self, ticket: NewTicket) -> None:
        """Replace the first held ticket by one with the same id."""
        assert ticket.id == self.ticket_ids[0], "so the cluster knows both as one job"
        self._settle(Settlement(ticket.id, ticket))

    def withdraw(self) -> None:
        """Delete the tickets that are still held."""
        while self.ticket_ids:
            self._settle(Settlement(self.ticket_ids[0], None))

    def _settle(self, settlement: Settlement) -> None:
        statement, parameters = settlement.statement(self._source)
        try:
            rows = self._run(statements.qualify(statement, self._source.schema or ""), *parameters)
        except SourceError:
            self._source.renew(settlement)
            rows = []
        self.ticket_ids = self.ticket_ids[1:]
        settlement.on_done(self._source, rows)


def hold_for(task_name: str) -> TicketHold | None:
    """Return the hold that a publication takes over; None unless the caller is the hook of that task."""
    hold = _running_hold.get()
    return hold if hold is not None and hold.task_name == task_name and hold.ticket_ids else None


class HoldRenewal:
    """The holds of one relay. They are renewed apart from its offers, which may wait for the cluster."""

    def __init__(self, source: TicketSource, link: SourceLink) -> None:
        self._source = source
        self._link = link
        self._lock = threading.Lock()
        self._holds: weakref.WeakSet[TicketHold] = weakref.WeakSet()
        # Those whose statement has failed, by the id of their ticket.
        self._owed: dict[str, Settlement] = {}
        self._is_running = False

    def add(self, held: TicketHold | Settlement) -> bool:
        """Renew a hold, or repeat a settlement, from any thread. Return whether the caller must start `run`."""
        with self._lock:
            if isinstance(held, Settlement):
                self._owed[held.ticket_id] = held
            else:
                self._holds.add(held)
            return not self._is_running

    async def run(self) -> None:
        """Work until no ticket is held. A second call in that time does nothing."""
        if self._is_running:
            return
        self._is_running = True
        try:
            await asyncio.sleep(_RENEW_S)
            while ticket_ids := self._held_ids():
                self._source.wake(())  # the relay closes the link, also after the last renewal
                with contextlib.suppress(SourceError):  # a sweep may then take this process for dead
                    await self._fetch(statements.RENEW, (ticket_ids,))
                    await self._repeat_owed()
                await asyncio.sleep(_RENEW_S)
        except BaseException:
            self._is_running = False
            raise

    async def _fetch(self, statement: str, parameters: tuple[object, ...]) -> Rows:
        return await self._link.fetch(statement, *parameters, schema=self._source.schema or "")

    async def _repeat_owed(self) -> None:
        with self._lock:
            owed = list(self._owed.values())
        for settlement in owed:
            settlement.on_done(self._source, await self._fetch(*settlement.statement(self._source)))
            with self._lock:
                del self._owed[settlement.ticket_id]

    def _held_ids(self) -> list[str]:
        with self._lock:
            ticket_ids = [ticket_id for hold in self._holds for ticket_id in hold.ticket_ids] + list(self._owed)
            self._is_running = bool(ticket_ids)
        return ticket_ids
