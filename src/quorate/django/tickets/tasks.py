"""The tickets of Django's tasks. The id of such a ticket is the random part of the id of the result."""

import contextlib

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals
from quorate.django.locations import Location, _is_testing, locate_project
from quorate.django.tickets.outbox import DjangoOutbox, run_on
from quorate.django.tickets.source import DjangoSource
from quorate.services import running_loop, tickets


def sources() -> list[DjangoSource]:
    """Return the databases of the project that are in PostgreSQL."""
    return [one for one in tickets.registry.sources if isinstance(one, DjangoSource) and one.is_postgresql]


def never_commits(blocks: list[BaseDatabaseWrapper]) -> bool:
    """Return whether the first of some connections is in the transaction of a TestCase."""
    return bool(blocks) and internals.is_in_test_case(blocks[0])


def outbox_for(location: Location, blocks: list[BaseDatabaseWrapper]) -> DjangoOutbox | None:
    """Return where a task gets its ticket, given the connections that are in `atomic`; None if it gets none."""
    wrapper = blocks[0] if blocks else connections[DEFAULT_DB_ALIAS]
    if hasattr(wrapper, "_join"):  # its database is in a cluster
        return None
    source = tickets.source_named(wrapper.alias)
    if source is None and wrapper.vendor == "postgresql" and not apps.is_installed("quorate.django"):
        tickets.warn_once('a crash can lose a task; add "quorate.django" to INSTALLED_APPS, and run migrate')
    if not isinstance(source, DjangoSource) or not source.is_postgresql:
        return None
    if location.cluster != locate_project().cluster:
        tickets.warn_once(f"a crash can lose the tasks for {location.name!r}: tickets go only to the first of TASKS")
        return None
    if blocks:
        return None if wrapper.needs_rollback else _usable_outbox(source, wrapper)
    if running_loop() is not None or _is_testing():  # there, the database may be forbidden
        return None
    with contextlib.suppress(Error):  # a task without a transaction does not need PostgreSQL
        wrapper.ensure_connection()
        return _usable_outbox(source, wrapper)
    return None


def _usable_outbox(source: DjangoSource, wrapper: BaseDatabaseWrapper) -> DjangoOutbox | None:
    """Return None if the ticket would fail its transaction. With `exactly_once`, that failure is the right outcome."""
    outbox = source.outbox_of(wrapper)
    if outbox is None or outbox.waiting:  # the session has not changed since the last ticket
        return outbox
    duty = tickets.current_duty()
    if duty is not None and duty.rows is not None and duty.rows.is_required:
        return outbox
    return outbox if source.is_reached_by(wrapper, for_writing=True) else None


def read_open_ticket(ticket_id: str) -> bytes | None:
    """Return the payload of an open ticket, also of one in a transaction of this thread."""
    for source in sources():
        wrapper = connections[source.alias]
        outbox = vars(wrapper).get("_ticket_outbox")
        if running_loop() is not None or (_is_testing() and not wrapper.in_atomic_block) or wrapper.needs_rollback:
            continue
        if outbox is not None:
            outbox.flush()
        if source.is_enabled(wrapper) and source.is_reached_by(wrapper):
            for payload, state in run_on(wrapper, tickets.statements.READ_PAYLOAD, ticket_id):
                if state in ("new", "offered"):
                    return bytes(payload)
    return None


def is_uncommitted(ticket_id: str) -> bool:
    """Return whether an open transaction of this thread has added a ticket."""
    outboxes = (
        vars(one).get("_ticket_outbox") for one in connections.all(initialized_only=True) if not never_commits([one])
    )
    return any(outbox is not None and outbox.has_added(ticket_id) for outbox in outboxes)
