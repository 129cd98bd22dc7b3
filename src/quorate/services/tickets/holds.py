"""Tickets that commit with their transaction, but wait for their place among its commit hooks.

Such a ticket is inserted right before the commit, and is due only after `HOLD_S`. Its producer renews that time while
earlier hooks run, and offers the ticket when they have ended. If the producer dies, the time runs out, and any sweep
offers the ticket, also one of release 0.5.0.
"""

import asyncio
import contextlib
import contextvars
import threading
import weakref
from typing import Final

from quorate.services.tickets import statements
from quorate.services.tickets.calls import NewTicket
from quorate.services.tickets.sources import SourceError, SourceLink, TicketSource

_RENEW_S: Final = statements.HOLD_S / 4

collected_tickets: Final[contextvars.ContextVar[list[NewTicket] | None]] = contextvars.ContextVar("held", default=None)
"""While this is a list, Celery's transport appends the tickets of its tasks to it, and publishes nothing."""


class TicketHold:
    """Some held tickets. If the program drops this object, they are left to the sweep."""

    def __init__(self, source: TicketSource, tickets: list[NewTicket]) -> None:
        self.tickets = tickets
        self._source = source
        source.renew(self)

    def release(self) -> None:
        """Offer the tickets, after their commit. Only the first call has an effect."""
        tickets = self.tickets
        self.tickets = []
        if tickets:
            self._source.wake({ticket.id: ticket.lane for ticket in tickets}, tickets)


class HoldRenewal:
    """The holds of one relay. They are renewed apart from its offers, which may wait for the cluster."""

    def __init__(self, source: TicketSource, link: SourceLink) -> None:
        self._source = source
        self._link = link
        self._lock = threading.Lock()
        self._holds: weakref.WeakSet[TicketHold] = weakref.WeakSet()
        self._is_running = False

    def add(self, hold: TicketHold) -> bool:
        """Renew a hold from now on. Any thread may call this. Return whether the caller must start `run`."""
        with self._lock:
            self._holds.add(hold)
            return not self._is_running

    async def run(self) -> None:
        """Renew the holds until none is left. A second call in that time does nothing."""
        if self._is_running:
            return
        self._is_running = True
        try:
            await asyncio.sleep(_RENEW_S)
            while ticket_ids := self._held_ids():
                self._source.wake(())  # the relay closes the link, also after the last renewal
                with contextlib.suppress(SourceError):  # the tasks may then run before their hooks
                    await self._link.fetch(statements.RENEW, ticket_ids, schema=self._source.schema or "")
                await asyncio.sleep(_RENEW_S)
        except BaseException:
            self._is_running = False
            raise

    def _held_ids(self) -> list[str]:
        with self._lock:
            ticket_ids = [ticket.id for hold in self._holds for ticket in hold.tickets]
            self._is_running = bool(ticket_ids)
        return ticket_ids
