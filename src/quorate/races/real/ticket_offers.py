"""Gives the simulated node the tickets of a transaction within the step that commits it.

Tickets, receipts and workers are the real ones. Only the relay is replaced, because its sweeps follow the real clock of
PostgreSQL. It guarantees that a committed ticket is offered even if its producer dies, so no crash comes in between.
"""

import asyncio
import threading
from collections import defaultdict
from collections.abc import Callable
from typing import Any, Final

from quorate.client import Database
from quorate.kernel.processes import per_process
from quorate.races.patching import intercept, when_imported
from quorate.races.points import without_points
from quorate.services import TicketVisit, tickets

diverted: Final[dict[str, Callable[..., None]]] = {}
"""The tickets of Celery's tasks by id, with what delivers each in place of an offer. That may be called repeatedly.

With `is_held`, the ticket waits for its commit hook, or else for a sweep long after the end of its producer.
"""


class TicketOffers:
    """See the module. Creating it installs the hooks."""

    def __init__(self) -> None:
        # The ids that each thread has inserted. Some may be rolled back, or in a transaction that is still open.
        self._ids: defaultdict[threading.Thread, dict[tickets.TicketSource, list[str]]] = defaultdict(dict)
        self._held_ids: set[str] = set()
        # The processes of a proof do not import the project again, so they share what it has declared.
        sources = [one for one in tickets.registry.sources if one.is_postgresql]
        per_process(type(tickets.registry), sources=lambda _: sources)
        intercept(tickets.TicketSource, "wake", lambda *_: None)
        intercept(tickets.TicketSource, "renew", lambda *_: None)
        intercept(tickets.TicketHold, "release", self._release)
        intercept(tickets.Outbox, "insert", self._insert)
        # Offers and workers prepare their own connections with this. What they do there is not the application's.
        intercept(tickets, "in_read_committed", lambda real, *args, **options: without_points(real(*args, **options)))
        when_imported("quorate.django.tickets.round_trips", _send_commits_alone)

    def _insert(self, real: Any, outbox: tickets.Outbox, *args: object) -> None:
        self._ids[threading.current_thread()].setdefault(outbox.source, []).extend(one.id for one in outbox.waiting)
        self._held_ids.update(ticket.id for ticket in outbox.waiting if ticket.is_held)
        real(outbox, *args)

    def _release(self, real: Any, hold: tickets.TicketHold) -> None:
        for ticket in hold.tickets:
            self._held_ids.discard(ticket.id)
            diverted[ticket.id](is_held=False)
        real(hold)

    def offer(self) -> None:
        """Offer the tickets that this thread has committed."""
        for source, ticket_ids in self._ids[threading.current_thread()].items():
            if of_celery := [ticket_id for ticket_id in ticket_ids if ticket_id in diverted]:
                read = tickets.statements.qualify(tickets.statements.READ_CALLS, source.schema or "")
                committed = {row[0] for row in source.run_on_new_connection(read, of_celery)}
                for ticket_id in filter(committed.__contains__, of_celery):
                    diverted[ticket_id](is_held=ticket_id in self._held_ids)
            if others := [ticket_id for ticket_id in ticket_ids if ticket_id not in diverted]:
                db, loop = source.cluster()
                asyncio.run_coroutine_threadsafe(_offer(source, db, others), loop).result()


def _send_commits_alone(round_trips: Any) -> None:
    """A COMMIT that travels with a ticket or a receipt would not be a point."""
    intercept(round_trips, "can_join_statements", lambda *_: False)


async def _offer(source: tickets.TicketSource, db: Database, ticket_ids: list[str]) -> None:
    link = source.new_link()
    try:
        if binding := await tickets.bind(source, link, db, adopts=True):
            await TicketVisit(source, link, db, binding.source_id).run(tickets.statements.READ, ticket_ids)
    finally:
        await link.close()
