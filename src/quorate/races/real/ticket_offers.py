"""Gives the simulated node the tickets of a transaction within the step that commits it.

Tickets, receipts and workers are the real ones. Only the relay is replaced, because its sweeps follow the real clock of
PostgreSQL. It guarantees that a committed ticket is offered even if its producer dies, so no crash comes in between.
"""

import asyncio
import functools
import threading
from collections import defaultdict
from collections.abc import Callable
from typing import Any, Final

from quorate.client import Database
from quorate.kernel.processes import per_process
from quorate.races.deliveries import Delivery
from quorate.races.patching import intercept, when_imported
from quorate.races.points import without_points
from quorate.services import TicketVisit, tickets

diverted: Final[dict[str, Callable[..., None]]] = {}
"""The tickets of Celery's tasks by id, with what delivers each in place of an offer. That may be called repeatedly.

With `is_held`, the ticket waits for its commit hook, or else for a sweep long after the end of its producer.
With `is_withdrawn`, its hook has not published.
"""


class TicketOffers:
    """See the module. Creating it installs the hooks."""

    def __init__(self, deliveries: list[Delivery]) -> None:
        self._deliveries = deliveries
        # The ids that each thread has inserted. Some may be rolled back, or in a transaction that is still open.
        self._ids: defaultdict[threading.Thread, dict[tickets.TicketSource, list[str]]] = defaultdict(dict)
        self._held_ids: set[str] = set()
        # For each held ticket of a task of Django: what offers it, unless its hook runs.
        self._sweeps: dict[str, Delivery] = {}
        # The processes of a proof do not import the project again, so they share what it has declared.
        sources = [one for one in tickets.registry.sources if one.is_postgresql]
        per_process(type(tickets.registry), sources=lambda _: sources)
        intercept(tickets.TicketSource, "wake", lambda *_: None)
        intercept(tickets.TicketSource, "renew", lambda *_: None)
        intercept(tickets.Settlement, "on_done", self._on_settled)
        intercept(tickets.Outbox, "insert", self._insert)
        # Offers and workers prepare their own connections with this. What they do there is not the application's.
        intercept(tickets, "in_read_committed", lambda real, *args, **options: without_points(real(*args, **options)))
        when_imported("quorate.django.tickets.round_trips", _send_commits_alone)

    def _insert(self, real: Any, outbox: tickets.Outbox, *args: object) -> None:
        self._ids[threading.current_thread()].setdefault(outbox.source, []).extend(one.id for one in outbox.waiting)
        self._held_ids.update(ticket.id for ticket in outbox.waiting if ticket.is_held)
        real(outbox, *args)

    def _on_settled(self, _real: object, settlement: tickets.Settlement, source: Any, _rows: object) -> None:
        self._held_ids.discard(settlement.ticket_id)
        if settlement.ticket_id in diverted:
            diverted[settlement.ticket_id](is_withdrawn=settlement.successor is None)
            return
        if (sweep := self._sweeps.get(settlement.ticket_id)) in self._deliveries:
            self._deliveries.remove(sweep)
        _offer_now(source, [settlement.ticket_id])

    def offer(self) -> None:
        """Offer the tickets that this thread has committed."""
        for source, ticket_ids in self._ids[threading.current_thread()].items():
            if of_celery := [ticket_id for ticket_id in ticket_ids if ticket_id in diverted]:
                read = tickets.statements.qualify(tickets.statements.READ_CALLS, source.schema or "")
                committed = {row[0] for row in source.run_on_new_connection(read, of_celery)}
                for ticket_id in filter(committed.__contains__, of_celery):
                    diverted[ticket_id](is_held=ticket_id in self._held_ids)
            others = [ticket_id for ticket_id in ticket_ids if ticket_id not in diverted]
            for ticket_id in others:
                if ticket_id in self._held_ids and ticket_id not in self._sweeps:
                    sweep = functools.partial(_offer_now, source, [ticket_id])
                    self._sweeps[ticket_id] = Delivery("the sweep of tickets", sweep, is_patient=True)
                    self._deliveries.append(self._sweeps[ticket_id])
            if free := [ticket_id for ticket_id in others if ticket_id not in self._held_ids]:
                _offer_now(source, free)


def _send_commits_alone(round_trips: Any) -> None:
    """A COMMIT that travels with a ticket or a receipt would not be a point."""
    intercept(round_trips, "can_join_statements", lambda *_: False)


def _offer_now(source: tickets.TicketSource, ticket_ids: list[str]) -> None:
    db, loop = source.cluster()
    asyncio.run_coroutine_threadsafe(_offer(source, db, ticket_ids), loop).result()


async def _offer(source: tickets.TicketSource, db: Database, ticket_ids: list[str]) -> None:
    link = source.new_link()
    try:
        if binding := await tickets.bind(source, link, db, adopts=True):
            await TicketVisit(source, link, db, binding.source_id).run(tickets.statements.READ, ticket_ids)
    finally:
        await link.close()
