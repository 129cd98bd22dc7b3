"""A database with tickets, as the adapters for Django and SQLAlchemy present it."""

import abc
import asyncio
import contextlib
import enum
import hashlib
import logging
import math
import secrets
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Protocol, TypeAlias

import msgspec

from quorate.base.common.urls import split_url
from quorate.client import Database, RemoteExecutor, Transaction, abandon, fork_count
from quorate.kernel.errors import QuorateError, UsageError
from quorate.kernel.processes import per_process
from quorate.services.scopes import project_of
from quorate.services.tickets import statements
from quorate.services.tickets.calls import Destination, NewTicket, encode_call

log = logging.getLogger("quorate.tickets")

Rows: TypeAlias = Sequence[Sequence[Any]]
RunStatement: TypeAlias = Callable[..., Rows]
"""Runs a statement with its parameters on a connection of the application, and returns its rows."""

_INSERT_BYTES_MAX: Final = 1 << 20


class SourceError(QuorateError):
    """The tickets of a database cannot be used now."""


class KeyClaim(enum.Enum):
    """What `TicketSource.claim_key` has found."""

    # The queue decides whether the job is a duplicate.
    UNCHANGED = enum.auto()
    # The transaction takes the key from a job that has failed.
    FREED = enum.auto()
    # The job must not be put.
    DUPLICATE = enum.auto()


class SourceLink(Protocol):
    """A connection of our own, in autocommit. It connects at its first use, and after an error or `close`."""

    async def fetch(self, statement: str, *parameters: object, schema: str = "") -> Rows:
        """Run a statement on the tables in a schema, and return its rows. Raise SourceError for any error."""

    async def close(self) -> None:
        """Disconnect."""


def known_cluster_id(db: Database) -> str:
    """Return the id of a cluster; empty if the client has not reached it. An embedded store has "0"."""
    if not isinstance(db.executor, RemoteExecutor):
        return "0"
    return db.executor._identity._id.decode()


class TicketSource(abc.ABC):
    """One database of the application.

    Several of its schemas may have the tables, such as those of tenants. A process uses one of them for all that it
    writes: the one that a new connection finds. So neither the tenant of a request nor that of a worker's thread
    decides where a ticket or receipt is, and a sweep need not visit every tenant.
    """

    # What its adapter finds it by.
    alias: Any
    # `TicketRelay`. The adapter names it, because it imports all services, and they import this file.
    relay_class: type[Any]
    # For messages.
    title: str
    adopt_command: str
    tables_remedy: str
    # False for tables that have moved into Quorate, where only the remaining tickets are finished.
    is_postgresql = True
    # Whether the settings say that another database has all its rows. Then nothing waits for it while it is down.
    is_mirror = False
    # How long a new connection may wait for a lost machine before its driver tries the next host.
    detour_s = 0.0
    # Of its server, by `originals.address_in`.
    address = ""
    # Whether it has the fence of a move. Each look at its tables notices one, and `fences.py` notices its end.
    is_in_move = False

    def __init__(self) -> None:
        # By the number of forks: another thread may have held the lock of the parent.
        self._locks: dict[int, threading.Lock] = {}
        self._relay: Any = None
        # The schema of its tables; None until they are found.
        self.schema: str | None = None
        # When a connection of our own has last found the server gone, by `time.monotonic`.
        self.failed_at = -math.inf
        # The system identifier that the cluster has last confirmed as the original; see `originals.py`.
        self.original_system = ""

    @abc.abstractmethod
    def cluster(self) -> tuple[Database, asyncio.AbstractEventLoop]:
        """Return the client for its tickets, and the loop of that client. This does not wait for the cluster."""

    @abc.abstractmethod
    def new_link(self) -> SourceLink:
        """Return another connection, for one event loop."""

    @abc.abstractmethod
    def run_on_new_connection(self, statement: str, *parameters: object) -> Rows:
        """Run a statement on a connection that the application has not changed. This blocks."""

    def find_schema(self, run: RunStatement) -> str | None:
        """Return the schema of the tables, given a connection of the application; None if there are no tables.

        Another connection is opened only if that session leaves a doubt. Behind a pooler it could have to wait for
        the transaction of the caller.
        """
        if self.schema is None:
            [[schema, schema_count, is_unchanged]] = run(statements.LOCATE)
            is_certain = schema_count == 0 or (schema is not None and (schema_count == 1 or is_unchanged))
            if not is_certain:
                [[schema, _, _]] = self.run_on_new_connection(statements.LOCATE)
            self.schema = schema
        return self.schema

    def require_schema(self, run: RunStatement) -> str:
        """Like `find_schema`, but raise UsageError if there are no tables."""
        schema = self.find_schema(run)
        if schema is None:
            raise UsageError(f"{self.title} has no tables for tickets; {self.tables_remedy}")
        return schema

    def destination(self, db: Database) -> Destination:
        """Return what this process writes into its tickets, given its client. This does not wait for the cluster."""
        addresses = split_url(project_of(db).cluster, has_name=False).addresses
        digest = hashlib.blake2b(addresses.encode(), digest_size=6).hexdigest() if addresses else ""
        return Destination(self.name, known_cluster_id(db), digest)

    def stored_call(self, ticket: NewTicket) -> bytes:
        """Return the column `call` of a ticket that is written now."""
        destination = self.destination(self.cluster()[0])
        return encode_call(msgspec.structs.replace(ticket.call_at(time.time()), destination=destination))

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

    async def route(self, payload: bytes) -> list[NewTicket]:
        """Return the successors of an unrouted ticket. Raise UsageError if this process cannot make them."""
        del payload
        raise UsageError("only Django can route the task of a commit hook")

    async def claim_key(
        self, backend: str, tx: Transaction, queue: Any, payload: bytes, lacks_receipt: Callable[[int], Awaitable[bool]]
    ) -> KeyClaim:
        """Prepare the put of a task of Django that has a key; see `django/tasks/keys.py`."""
        del tx, queue, payload, lacks_receipt
        raise UsageError(f"only Django can offer a task of TASKS[{backend!r}]")

    def wake(self, ticket_ids: Collection[str], committed: Sequence[NewTicket] = ()) -> None:
        """Offer or check some tickets in the background, and sweep for a while. Any thread may call this.

        If the ids are a mapping, its values are their lanes. `committed` are those among them that need not be read,
        because no savepoint can have undone them.
        """
        lanes = ticket_ids if isinstance(ticket_ids, Mapping) else dict.fromkeys(ticket_ids, "")
        with self._left_to_sweeps():
            self._current_relay().wake(lanes, committed)

    def renew(self, hold: object) -> None:
        """Keep the tickets of a `TicketHold` from the sweeps while it has any, or repeat a `Settlement`."""
        with self._left_to_sweeps():
            self._current_relay().renew(hold)

    @contextlib.contextmanager
    def _left_to_sweeps(self) -> Iterator[None]:
        """Log a closed client or a lack of threads. The caller has committed, and must not think otherwise.

        Any other exception is the caller's own. A handler of a signal has raised it, as for a soft time limit.
        """
        try:
            yield
        except (QuorateError, RuntimeError) as error:
            log.warning("the tickets of %s are left to the sweep of a worker: %s", self.title, error)

    def shared_link(self) -> SourceLink:
        """Return the connection of the relay. After using it, call `wake`, so that it is closed when it is idle."""
        link: SourceLink = self._current_relay().link
        return link

    def sweep(self) -> None:
        """Sweep for a while, also the other schemas that processes of this deployment use. Workers call this."""
        try:
            self.wake(())
        except Exception as error:  # noqa: BLE001  (of the settings; the other databases still need their sweeps)
            log.warning("the tickets of %s are not swept: %s", self.title, error)
        if self._relay is not None:
            self._relay.sweeps_other_schemas = True

    def _current_relay(self) -> Any:
        db, loop = self.cluster()
        with self._locks.setdefault(fork_count(), threading.Lock()):
            relay = self._relay
            if relay is not None and relay.fork_count != fork_count():
                abandon(relay)
                relay = None
            if relay is None or relay.db is not db:
                relay = self._relay = self.relay_class(self, db, loop)
        return relay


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
        # The lane of each ticket; None for one that is held.
        self._ids: dict[str, str | None] = {}
        self._withdrawn_ids: dict[str, None] = {}

    def add(self, ticket: NewTicket) -> None:
        """Add a ticket to the transaction."""
        if not ticket.id:
            ticket = ticket._replace(id=secrets.token_urlsafe(16))
        self.waiting.append(ticket)
        self._ids[ticket.id] = None if ticket.is_held else ticket.lane

    def has_added(self, ticket_id: str) -> bool:
        """Return whether the transaction has added a ticket. A savepoint may have undone that."""
        return ticket_id in self._ids

    def withdraw(self, ticket_id: str) -> None:
        """Keep a ticket from committing, if the open transaction has added it.

        An inserted ticket is deleted only right before the commit, because a rollback to a savepoint would undo an
        earlier deletion.
        """
        if any(ticket.id == ticket_id for ticket in self.waiting):
            self.waiting = [ticket for ticket in self.waiting if ticket.id != ticket_id]
            del self._ids[ticket_id]
        elif ticket_id in self._ids:
            self._withdrawn_ids[ticket_id] = None

    def is_withdrawn(self, ticket_id: str) -> bool:
        """Return whether a ticket is in the table, but will not commit."""
        return ticket_id in self._withdrawn_ids

    def delete_withdrawn(self, run: RunStatement) -> None:
        """Remove the withdrawn tickets. An adapter that calls `withdraw` calls this right before the commit."""
        if self._withdrawn_ids:
            run(statements.qualify(statements.WITHDRAW, self.source.require_schema(run)), list(self._withdrawn_ids))

    def drop_waiting(self) -> None:
        """Handle a rollback to a savepoint. All tickets before that savepoint have been inserted."""
        self.waiting = []

    @property
    def is_settled(self) -> bool:
        """Whether the commit needs no further statement of this outbox."""
        return not (self.waiting or self._withdrawn_ids)

    def insert(self, run: RunStatement, ending: str = "") -> None:
        """Write the tickets that wait. `ending` is added to the text of the last statement."""
        tickets = self.waiting
        self.waiting = []
        self._latest = []
        if not tickets:
            return
        schema = self.source.require_schema(run)
        destination = self.source.destination(self.source.cluster()[0])
        statement = statements.INSERT
        row_text = statements.INSERTED_ROW
        if any(ticket.line for ticket in tickets):
            statement = statements.INSERT_IN_LINE
            row_text = statements.ROW_IN_LINE
        rows: list[tuple[object, ...]] = []
        size_bytes = 0
        for count, ticket in enumerate(tickets, 1):
            call = encode_call(msgspec.structs.replace(ticket.call_at(time.time()), destination=destination))
            wait_s = statements.HOLD_S if ticket.is_held else statements.GRACE_S
            rows.append((len(rows) + 1, ticket.id, ticket.line, call, ticket.payload, wait_s))
            size_bytes += len(ticket.payload)
            if count == len(tickets) or len(rows) == statements.PAGE_COUNT or size_bytes >= _INSERT_BYTES_MAX:
                values = ", ".join([row_text] * len(rows))
                text = statements.qualify(statement, schema) + values + statements.INSERT_END
                if count == len(tickets):
                    text += ending
                run(text, *(value for row in rows for value in row))
                rows = []
                size_bytes = 0
        self._latest = tickets

    def on_commit(self) -> None:
        """Offer the tickets in the background."""
        lanes = {key: lane for key, lane in self._ids.items() if lane is not None and key not in self._withdrawn_ids}
        committed = [ticket for ticket in self._latest if ticket.id in lanes]
        self.forget()
        if lanes:
            self.source.wake(lanes, committed)

    def forget(self) -> None:
        """Handle the end of the transaction."""
        self.waiting = []
        self._latest = []
        self._ids = {}
        self._withdrawn_ids = {}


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
            "INSTALLED_APPS, give TASKS a LOCATION, and run migrate; `manage.py check` names other causes"
        )
    return None
