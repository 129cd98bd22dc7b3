"""Writes the held tickets of a commit hook, for Celery's tasks and for Django's own; see `hooks.py`."""

import contextlib
import functools
from collections.abc import Callable

from django.db import DEFAULT_DB_ALIAS, Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django.locations import Location
from quorate.django.tickets.blocks import is_in_transaction
from quorate.django.tickets.outbox import is_busy, run_on
from quorate.django.tickets.tasks import outbox_for
from quorate.django.tickets.transactions import choose_transaction
from quorate.services import tickets


def hold_tickets(
    location: Location, task_name: str, make: Callable[[], list[tickets.NewTicket]], *, is_required: bool | None
) -> tickets.TicketHold | None:
    """Add the tickets that `make` returns to the transaction that is about to commit; None if it cannot have them."""
    wrapper = connections[DEFAULT_DB_ALIAS]
    choice = choose_transaction(location, None)
    if choice.others or choice.can_put:
        return None  # the hook may run inside the transaction of another database, and its task follows that one
    outbox = outbox_for(location, wrapper, is_required=is_required)
    if outbox is None or not (held := make()):
        return None
    for ticket in held:
        is_in_queue_line = ticket.line.startswith(tickets.calls.QUEUE_LINE_MARK)  # where a later one would offer it
        outbox.add(ticket._replace(is_held=True, line="" if is_in_queue_line else ticket.line))
    ticket_ids = [ticket.id for ticket in held]
    return tickets.TicketHold(
        outbox.source, task_name, ticket_ids, functools.partial(_run_alone, outbox.source, wrapper)
    )


def _run_alone(
    source: tickets.TicketSource, wrapper: BaseDatabaseWrapper, statement: str, *parameters: object
) -> tickets.Rows:
    """An earlier hook may still use the connection, or have lost it. A script would end before a later repetition."""
    if not (is_in_transaction(wrapper) or is_busy(wrapper)):
        with contextlib.suppress(Error):
            return run_on(wrapper, statement, *parameters)
    try:
        return source.run_on_new_connection(statement, *parameters)
    except Error as error:
        raise tickets.SourceError(str(error)) from error
