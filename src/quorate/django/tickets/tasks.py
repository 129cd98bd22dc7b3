"""The tickets of Django's tasks.

The id of such a ticket is the first part of the id of the result. It begins with a tag for the alias of its database,
so that `get_result` needs no other database. A task with a key has the same result for all its calls. Each of their
tickets has a random id, and they are found by their line.
"""

import contextlib
import functools
import hashlib
from collections.abc import Iterator, Sequence
from typing import Final

from django.db import DEFAULT_DB_ALIAS, Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.crypto import get_random_string

from quorate.django import internals
from quorate.django.locations import Location, _is_testing
from quorate.django.tickets import obstacles
from quorate.django.tickets.declarations import DECLARATION
from quorate.django.tickets.obstacles import Obstacle
from quorate.django.tickets.outbox import DjangoOutbox, is_busy, run_on
from quorate.django.tickets.source import DjangoSource, TableState
from quorate.django.tickets.watchers import existing_outbox, watcher_of
from quorate.kernel.errors import UsageError
from quorate.services import running_loop, tickets

ID_LENGTH: Final = 22
_TAG_LENGTH: Final = 4


def sources() -> list[DjangoSource]:
    """Return the databases of the project that are in PostgreSQL."""
    return [one for one in tickets.registry.sources if isinstance(one, DjangoSource) and one.is_postgresql]


@functools.lru_cache(1024)
def _tag_of(alias: str) -> str:
    return hashlib.blake2b(alias.encode()).hexdigest()[:_TAG_LENGTH]


def new_ticket_id(alias: str) -> str:
    """Return an id for a ticket in a database."""
    return _tag_of(alias) + get_random_string(ID_LENGTH - _TAG_LENGTH)


def never_commits(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether a connection is in the transaction of a TestCase."""
    return internals.is_in_test_case(wrapper)


def outbox_for(location: Location, wrapper: BaseDatabaseWrapper, *, is_required: bool | None) -> DjangoOutbox | None:
    """Return where a task gets its ticket; None if it gets none.

    A transaction that could have written rows but cannot have the ticket gets a UsageError, or a warning if the user
    has declared that. `is_required` is None if the settings do not say. Without a transaction nothing can be lost,
    because the caller puts the task at once.
    """
    found: DjangoOutbox | Obstacle | None = None
    if wrapper.in_atomic_block:
        if not wrapper.needs_rollback:
            found = _find_outbox(location, wrapper, may_trust=is_required is not False)
    elif wrapper.vendor == "postgresql" and not hasattr(wrapper, "_join") and not _may_be_forbidden(wrapper):
        with contextlib.suppress(Error):  # a task without a transaction does not need PostgreSQL
            found = _find_outbox(location, wrapper, may_trust=False)
    if not isinstance(found, Obstacle):
        return found
    text = f"{found.describe(wrapper.alias)}; {found.remedy}"
    if is_required is None:
        is_required = not (found.is_tolerated or never_commits(wrapper))
    if is_required and (wrapper.in_atomic_block or (wrapper.connection and not wrapper.autocommit)):
        raise UsageError(f"{text}. {DECLARATION}")
    if not never_commits(wrapper):
        tickets.warn_once(text)
    return None


def _may_be_forbidden(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether Django or the driver may refuse a query here."""
    return running_loop() is not None or _is_testing() or is_busy(wrapper)


def may_query(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether the calling code can run a statement on a connection now. A test may be forbidden to connect."""
    if running_loop() is not None or is_busy(wrapper) or wrapper.needs_rollback:
        return False
    return wrapper.connection is not None or not _is_testing()


def _find_outbox(
    location: Location, wrapper: BaseDatabaseWrapper, *, may_trust: bool
) -> DjangoOutbox | Obstacle | None:
    """Return None for a transaction that is read-only, and so has no rows with which a task could commit.

    `may_trust` says that a missing grant fails the transaction in any case; see `session_trust.py`.
    """
    if obstacle := obstacles.obstacle_in_settings(wrapper) or obstacles.obstacle_in_location(location):
        return None if _is_read_only(wrapper) else obstacle
    source = tickets.source_named(wrapper.alias)
    assert isinstance(source, DjangoSource), "otherwise there is an obstacle"
    state = source.state_of(wrapper)
    if state == TableState.READ_ONLY:
        return None
    if state == TableState.MISSING:
        return obstacles.missing_tables(source)
    outbox = source.outbox_on(wrapper)
    duty = tickets.current_duty()
    if outbox.waiting:  # the session has not changed since the last ticket
        return outbox
    if duty is not None and duty.rows is not None and duty.rows.is_required:  # a ticket that fails is right there
        return outbox
    if may_trust and outbox.trust.holds_for(wrapper.connection):
        return outbox
    access, role = source.access_of(wrapper)
    outbox.trust.note_answer(wrapper.connection, may_write=access == tickets.Access.WRITES)
    if access == tickets.Access.MISSING:
        return obstacles.missing_tables(source)
    if access == tickets.Access.DENIED:
        return None if _is_read_only(wrapper) else obstacles.missing_grant(role, source.schema or "")
    return outbox if access == tickets.Access.WRITES else None


def _is_read_only(wrapper: BaseDatabaseWrapper) -> bool:
    if wrapper.vendor != "postgresql" or hasattr(wrapper, "_join") or not wrapper.in_atomic_block:
        return False
    return bool(run_on(wrapper, "SHOW transaction_read_only")[0][0] == "on")


def _open_outboxes() -> Iterator[DjangoOutbox]:
    for wrapper in connections.all(initialized_only=True):
        if (outbox := existing_outbox(wrapper)) is not None and not never_commits(wrapper):
            yield outbox


def is_uncommitted(result_id: str) -> bool:
    """Return whether an open transaction of this thread has added the only ticket that a task can have."""
    return any(outbox.has_added(result_id[:ID_LENGTH]) for outbox in _open_outboxes())


def withdraw_uncommitted(result_id: str) -> bool:
    """Take a task out of the open transactions of this thread. Return whether one of them had it."""
    has_found = False
    for outbox in _open_outboxes():
        for ticket_id in outbox.task_tickets.pop(result_id, ()):
            outbox.withdraw(ticket_id)
            has_found = True
    return has_found


def find_open_tickets(result_ids: Sequence[str]) -> dict[str, tuple[DjangoSource, str, bytes]]:
    """Return the database, id and payload of the open tickets of some tasks, also in a transaction of this thread.

    An id without a known tag may be in any database. For those, only `default` has to answer.
    """
    found: dict[str, tuple[DjangoSource, str, bytes]] = {}
    tags = {_tag_of(source.alias) for source in sources()}
    untagged = [result_id for result_id in result_ids if result_id[:_TAG_LENGTH] not in tags]
    for source in sources():
        tagged = [result_id for result_id in result_ids if result_id.startswith(_tag_of(source.alias))]
        wanted = [
            result_id for result_id in (tagged if source.is_mirror else tagged + untagged) if result_id not in found
        ]
        try:
            rows = _read_open_tickets(source, wanted) if wanted else {}
        except Error:
            if tagged or source.alias == DEFAULT_DB_ALIAS or connections[source.alias].in_atomic_block:
                raise
            continue
        found |= {result_id: (source, *row) for result_id, row in rows.items()}
    return found


def _read_open_tickets(source: DjangoSource, result_ids: list[str]) -> dict[str, tuple[str, bytes]]:
    wrapper = connections[source.alias]
    if running_loop() is not None or (_is_testing() and not wrapper.in_atomic_block) or wrapper.needs_rollback:
        return {}
    if is_busy(wrapper):
        return {}
    watcher_of(wrapper).catch_up()
    outbox = existing_outbox(wrapper)
    if outbox is not None:
        outbox.flush()
    if source.state_of(wrapper) != TableState.READY:
        return {}
    if source.access_of(wrapper)[0] not in (tickets.Access.WRITES, tickets.Access.READS):
        return {}
    by_id = {result_id[:ID_LENGTH]: result_id for result_id in result_ids}
    by_line = {tickets.line_of(result_id): result_id for result_id in result_ids}
    statement = tickets.statements.qualify(tickets.statements.READ_OPEN, source.schema or "")
    return {
        by_id.get(ticket_id) or by_line[line]: (ticket_id, bytes(payload))
        for ticket_id, line, payload in run_on(wrapper, statement, list(by_id), list(by_line))
        if outbox is None or not outbox.is_withdrawn(ticket_id)
    }
