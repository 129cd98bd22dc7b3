"""A database with tickets, as the adapters for Django and SQLAlchemy present it."""

import abc
import asyncio
import logging
import secrets
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Protocol, TypeAlias

from quorate.client import Database, Transaction, abandon, fork_count
from quorate.kernel.errors import QuorateError, UsageError
from quorate.kernel.processes import per_process
from quorate.services.tickets import statements
from quorate.services.tickets.calls import NewTicket, encode_call

log = logging.getLogger("quorate.tickets")

Rows: TypeAlias = Sequence[Sequence[Any]]
RunStatement: TypeAlias = Callable[..., Rows]
"""Runs a statement with its parameters on a connection of the application, and returns its rows."""

_INSERT_BYTES_MAX: Final = 1 << 20


class SourceError(QuorateError):
    """The tickets of a database cannot be used now."""


class SourceLink(Protocol):
    """A connection of our own, in autocommit. It connects at its first use, and after an error or `close`."""

    async def fetch(self, statement: str, *parameters: object) -> Rows:
        """Run a statement and return its rows. Raise SourceError for any error."""

    async def close(self) -> None:
        """Disconnect."""


class TicketSource(abc.ABC):
    """One database of the application."""

    # What its adapter finds it by.
    alias: Any
    # `TicketRelay`. The adapter names it, because it imports all services, and they import this file.
    relay_class: type[Any]
    # For messages.
    title: str
    adopt_command: str
    # False for tables that have moved into Quorate, where only the remaining tickets are finished.
    is_postgresql = True

    def __init__(self) -> None:
        # By the number of forks: another thread may have held the lock of the parent.
        self._locks: dict[int, threading.Lock] = {}
        self._relay: Any = None

    @abc.abstractmethod
    def cluster(self) -> tuple[Database, asyncio.AbstractEventLoop]:
        """Return the client for its tickets, and the loop of that client. This does not wait for the cluster."""

    @abc.abstractmethod
    def new_link(self) -> SourceLink:
        """Return another connection, for one event loop."""

    @property
    def name(self) -> str:
        """The name of the project in the cluster; empty if it has none."""
        return ""

    def outbox_of(self, connection: object) -> "Outbox | None":
        """Return the outbox of one of its own connections."""
        del connection
        return None

    def watch_blocks(self, blocks: Iterable[Any]) -> None:
        """Prepare the objects of a handler's decorators `atomic`."""
        del blocks

    def may_adopt(self, former_name: str) -> bool:
        """Return whether the database may change its cluster or name without a command."""
        del former_name
        return False

    @property
    def is_off_limits(self) -> bool:
        """Whether its tickets must be left alone, as those of a real database during tests."""
        return False

    async def queue_name(self, backend: str, name: str) -> str:
        """Return the full name of a queue of Django's tasks."""
        raise UsageError(f"only Django can offer a task of the queue {name!r} of TASKS[{backend!r}]")

    def wake(self, ticket_ids: Sequence[str], committed: Sequence[NewTicket] = ()) -> None:
        """Offer or check some tickets in the background, and sweep for a while. Any thread may call this.

        `committed` are those among them that need not be read, because no savepoint can have undone them.
        """
        try:
            db, loop = self.cluster()
            with self._locks.setdefault(fork_count(), threading.Lock()):
                relay = self._relay
                if relay is not None and relay.fork_count != fork_count():
                    abandon(relay)
                    relay = None
                if relay is None or relay.db is not db:
                    relay = self._relay = self.relay_class(self, db, loop)
            relay.wake(ticket_ids, committed)
        except Exception as error:  # noqa: BLE001  (the caller has committed, and must not think otherwise)
            log.warning("the tickets of %s are left to the sweep of a worker: %s", self.title, error)


class Outbox:
    """The tickets of the open transaction of one connection.

    The adapter calls `insert` before any other statement and before the commit. So tickets in a row need one statement,
    and PostgreSQL decides which of them a savepoint undoes.
    """

    def __init__(self, source: TicketSource) -> None:
        self.source = source
        self.waiting: list[NewTicket] = []
        # The tickets of the last statement. Another one could be a rollback to a savepoint.
        self._latest: list[NewTicket] = []
        self._ids: dict[str, None] = {}

    def add(self, ticket: NewTicket) -> None:
        """Add a ticket to the transaction."""
        if not ticket.id:
            ticket = ticket._replace(id=secrets.token_urlsafe(16))
        self.waiting.append(ticket)
        self._ids[ticket.id] = None

    def has_added(self, ticket_id: str) -> bool:
        """Return whether the transaction has added a ticket. A savepoint may have undone that."""
        return ticket_id in self._ids

    def drop_waiting(self) -> None:
        """Handle a rollback to a savepoint. All tickets before that savepoint have been inserted."""
        self.waiting = []

    def insert(self, run: RunStatement) -> None:
        """Write the tickets that wait."""
        tickets = self.waiting
        self.waiting = []
        statement = statements.INSERT
        row_text = statements.INSERTED_ROW
        if any(ticket.line for ticket in tickets):
            statement = statements.INSERT_IN_LINE
            row_text = statements.ROW_IN_LINE
        rows: list[tuple[object, ...]] = []
        size_bytes = 0
        for count, ticket in enumerate(tickets, 1):
            rows.append((len(rows) + 1, ticket.id, ticket.line, encode_call(ticket.call), ticket.payload))
            size_bytes += len(ticket.payload)
            if count == len(tickets) or len(rows) == statements.PAGE_COUNT or size_bytes >= _INSERT_BYTES_MAX:
                values = ", ".join([row_text] * len(rows))
                run(statement + values, *(value for row in rows for value in row))
                rows = []
                size_bytes = 0
        self._latest = tickets

    def on_commit(self) -> None:
        """Offer the tickets in the background."""
        if self._ids:
            self.source.wake(list(self._ids), self._latest)
        self.forget()

    def forget(self) -> None:
        """Handle the end of the transaction."""
        self.waiting = []
        self._latest = []
        self._ids = {}


class _Registry:
    def __init__(self) -> None:
        self.sources: list[TicketSource] = []


registry: Final = _Registry()
"""The databases with tickets that this process has declared."""
per_process(_Registry, sources=lambda _: [])


async def wait_for_own_offers() -> None:
    """Wait until the cluster has what this process has committed, so that a caller finds its own jobs and runs."""
    for source in registry.sources:
        if source._relay is not None and source._relay.fork_count == fork_count():
            await source._relay.wait_for_offers()


def source_named(alias: object) -> TicketSource | None:
    """Return the source for an alias of Django, or for the dialect of an engine."""
    return next((source for source in registry.sources if source.alias == alias), None)


def outbox_of(tx: object) -> Outbox | None:
    """Return the outbox for the first argument of `put_in`; None if it commits in the cluster."""
    if isinstance(tx, Transaction) or hasattr(tx, "_join"):
        return None
    if isinstance(tx, Outbox):
        return tx
    for source in registry.sources:
        if outbox := source.outbox_of(tx):
            return outbox
    if hasattr(tx, "settings_dict"):
        raise UsageError(
            'this database of Django cannot commit with the cluster; use PostgreSQL, add "quorate.django" to '
            "INSTALLED_APPS, give TASKS a LOCATION, and run migrate"
        )
    return None
