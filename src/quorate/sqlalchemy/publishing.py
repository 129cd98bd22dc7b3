"""The transactions of SQLAlchemy, as the transport for Celery uses them; see `Framework` in `celery/broker.py`.

SQLAlchemy has no current transaction, so this notes the sessions and connections that the calling context uses.

A task does not follow each transaction that is open. In `session.commit(); task.delay(order.id)`, reading the id begins
another one, which nothing ever commits. So a transaction counts only if the program has begun it, or if it has changes.
"""

import asyncio
import contextlib
import contextvars
import functools
import weakref
from collections.abc import Callable, Sequence
from typing import Any, Final

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session, SessionTransactionOrigin, scoped_session, sessionmaker

from quorate.api import SyncDatabase
from quorate.client import Database
from quorate.kernel.errors import UsageError
from quorate.services import tickets
from quorate.sqlalchemy import internals
from quorate.sqlalchemy.handlers import note_engine
from quorate.sqlalchemy.ticket_handlers import interruption_of, running_rows
from quorate.sqlalchemy.ticket_outbox import is_autocommit, outbox_on, run_on
from quorate.sqlalchemy.ticket_shares import SharedConnection
from quorate.sqlalchemy.ticket_source import EngineSource

_HAS_WRITTEN: Final = "SELECT txid_current_if_assigned() IS NOT NULL"
_BUSY: Final = (
    "a task is published at once, because its connection is in the middle of a COPY, and cannot tell whether its "
    "transaction has changes; to commit the task with them, begin that transaction with begin()"
)

# The one that was used last comes last.
_users: Final[contextvars.ContextVar[tuple[weakref.ref[Any], ...]]] = contextvars.ContextVar("sessions", default=())


def _note_use(user: Session | Connection, *_event: object) -> None:
    references = _users.get()
    if not references or references[-1]() is not user:
        others = [weakref.ref(other) for other in _open_users() if other is not user]
        _users.set((*others, weakref.ref(user)))


def _open_users() -> list[Any]:
    return [user for reference in _users.get() if (user := reference()) is not None and user.in_transaction()]


@functools.cache
def _watch_sessions() -> None:
    for name in ("after_transaction_create", "after_attach"):
        event.listen(Session, name, _note_use)


class _OpenTransaction:
    def __init__(self, source: tickets.TicketSource, connection: Connection) -> None:
        self._connection = connection
        self._outbox = outbox_on(source, connection)

    def add(
        self, ticket: tickets.NewTicket, send: Callable[[], None], *, is_required: bool | None
    ) -> Callable[[], bool]:
        del send, is_required  # a ticket that cannot be written always fails the transaction
        self._outbox.add(ticket)
        if (rows := running_rows(self._connection.dialect)) is not None:
            return lambda: running_rows() is rows
        reference = weakref.ref(self._connection.get_transaction())
        return lambda: (transaction := reference()) is not None and transaction.is_active


class _HandlerTransaction:
    """That of a task with `exactly_once`, while none of its sessions has changes."""

    def __init__(self, source: tickets.TicketSource, engine: Engine) -> None:
        self._source = source
        self._engine = engine

    def add(
        self, ticket: tickets.NewTicket, send: Callable[[], None], *, is_required: bool | None
    ) -> Callable[[], bool]:
        with self._engine.begin() as connection:
            return _OpenTransaction(self._source, connection).add(ticket, send, is_required=is_required)


class EngineTransactions:
    """The transactions on one engine."""

    def __init__(self, engine: Engine, source: tickets.TicketSource) -> None:
        self._engine = engine
        self._source = source
        _watch_sessions()
        for name in ("begin", "before_cursor_execute"):
            if not event.contains(engine, name, _note_use):
                event.listen(engine, name, _note_use)

    def leave_parent(self, **_signal: object) -> None:
        """Forget the pooled connections after a fork. On a shared one, a sibling could end a task's transaction."""
        self._engine.dispose(close=False)

    def open_transactions(self) -> list[object]:
        """See `Framework`."""
        return [user.get_transaction() for user in _open_users()]

    def find_transaction(
        self, alias: str | None, ignored: Sequence[object]
    ) -> _OpenTransaction | _HandlerTransaction | None:
        """See `Framework`. An alias names a database of Django."""
        if alias is not None:
            return None
        for user in reversed(_open_users()):
            transaction = user.get_transaction()
            if transaction in ignored or not transaction.is_active:  # as in a listener of `after_commit`
                continue
            connection = self._connection_of(user) if isinstance(user, Session) else self._if_counted(user)
            if connection is not None and not is_autocommit(connection):
                return _OpenTransaction(self._source, connection)
        if running_rows(self._engine.dialect) is not None:
            return _HandlerTransaction(self._source, self._engine)
        return None

    def _connection_of(self, session: Session) -> Connection | None:
        """Return the connection of a session whose transaction counts. The connection itself shows flushed changes."""
        transaction = session.get_transaction()
        is_begun = transaction is not None and transaction.origin != SessionTransactionOrigin.AUTOBEGIN
        if not (is_begun or session.in_nested_transaction() or session.new or session.dirty or session.deleted):
            return None
        binds = list(getattr(session, "binds", {}).values())
        with contextlib.suppress(UnboundExecutionError):
            binds.insert(0, session.get_bind())
        bind = next((bind for bind in binds if bind.dialect is self._engine.dialect), None)
        return None if bind is None else session.connection(bind_arguments={"bind": bind})

    def _if_counted(self, connection: Connection) -> Connection | None:
        if connection.dialect is not self._engine.dialect or connection.invalidated:
            return None
        rows = running_rows(connection.dialect)
        share: object = connection.connection.dbapi_connection
        if rows is not None and not isinstance(share, SharedConnection):
            return None
        if internals.is_in_block(connection) or connection.in_nested_transaction():
            return connection
        if rows is not None and isinstance(share, SharedConnection):
            has_written = rows._shared.is_open_for(share) and rows._shared.has_open_changes()
        elif outbox_on(self._source, connection).waiting:
            has_written = True
        elif tickets.is_busy(connection.connection.driver_connection):
            tickets.warn_once(_BUSY)
            has_written = False
        else:
            has_written = bool(run_on(connection, _HAS_WRITTEN)[0][0])
        return connection if has_written else None

    def report_if_in_hook(self, task_name: str) -> None:
        """See `Framework`. An event `after_commit` has no place in the program."""
        del task_name

    def source_for(self, alias: str | None) -> tickets.TicketSource | None:
        """See `Framework`."""
        return self._source if alias is None else None

    def commit_alone(self, ticket: tickets.NewTicket, alias: str | None) -> bool:
        """See `Framework`. An idle connection is back in its pool."""
        del ticket, alias
        return False

    def interruption_of(self, error: BaseException) -> tickets.Interruption | None:
        """See `Framework`."""
        return interruption_of(error)


class _BrokerSource(EngineSource):
    """Its client is made at the first use, so that an import starts no thread."""

    def __init__(self, engine: Engine, find_client: Callable[[], SyncDatabase]) -> None:
        super().__init__(engine)
        self._find_client = find_client

    def cluster(self) -> tuple[Database, asyncio.AbstractEventLoop]:
        db = self._find_client()
        return db._inner, db._loop.event_loop


def _engines_of(source: object) -> list[Any]:
    if isinstance(source, scoped_session):
        source = source.session_factory
    if not isinstance(source, sessionmaker):
        return [source]
    binds = [bind for bind in (source.kw.get("bind"), *(source.kw.get("binds") or {}).values()) if bind is not None]
    if binds:
        return list(dict.fromkeys(binds))
    with source() as session:  # that of Flask-SQLAlchemy finds its engine in the context of the app
        bind = session.get_bind()
    note_engine(source, bind.engine)
    return [bind]


def transactions_of(source: object, find_client: Callable[[], SyncDatabase]) -> list[EngineTransactions]:
    """See `quorate.celery.use_sqlalchemy`."""
    found = []
    for engine in _engines_of(source):
        if not isinstance(engine, Engine) or engine.dialect.is_async or engine.driver not in ("psycopg", "psycopg2"):
            raise UsageError(
                "use_sqlalchemy needs a synchronous engine for PostgreSQL with psycopg or psycopg2, or a scoped "
                f"session or sessionmaker that is bound to one, got {engine!r}"
            )
        root = internals.root_of(engine)
        ticket_source = tickets.source_named(engine.dialect)
        if ticket_source is None:
            ticket_source = _BrokerSource(root, find_client)
            tickets.registry.sources.append(ticket_source)
        found.append(EngineTransactions(root, ticket_source))
    return found
