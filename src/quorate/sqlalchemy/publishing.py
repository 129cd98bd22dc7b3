"""The transactions of SQLAlchemy, as the transport for Celery uses them; see `Framework` in `celery/broker.py`.

`users.py` finds the sessions and connections of the caller.

A task does not follow each transaction that is open. In `session.commit(); task.delay(order.id)`, reading the id begins
another one, which nothing ever commits. So a transaction counts only if the program has begun it, or if it has changes.
"""

import asyncio
import contextlib
import functools
import itertools
import weakref
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeAlias

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, SessionTransactionOrigin, scoped_session, sessionmaker

from quorate.api import SyncDatabase
from quorate.client import Database
from quorate.kernel.errors import UsageError
from quorate.services import tickets
from quorate.sqlalchemy import async_publishing, internals, users
from quorate.sqlalchemy.handlers import note_engine
from quorate.sqlalchemy.ticket_handlers import interruption_of, running_rows
from quorate.sqlalchemy.ticket_outbox import is_autocommit, outbox_on, run_on
from quorate.sqlalchemy.ticket_shares import SharedConnection
from quorate.sqlalchemy.ticket_source import EngineSource

_HAS_WRITTEN: Final = "SELECT txid_current_if_assigned() IS NOT NULL"
# Each task compares the objects again, so a loop that touches one for each task would take quadratic time.
_COMPARED_COUNT_MAX: Final = 20
_BUSY: Final = (
    "a task is published at once, because its connection is in the middle of a COPY, and cannot tell whether its "
    "transaction has changes; to commit the task with them, begin that transaction with begin()"
)


def _is_active(transaction: "weakref.ref[Any]") -> bool:
    return bool(getattr(transaction(), "is_active", False))


def _is_begun(user: users.User) -> bool:
    """Return whether the program has begun the open transaction itself."""
    if isinstance(user, Connection):
        return internals.is_in_block(user)
    return getattr(user.get_transaction(), "origin", None) != SessionTransactionOrigin.AUTOBEGIN


def _has_changes(session: Session) -> bool:
    """`dirty` also has each object that was given the value that it had."""
    if session.new or session.deleted:
        return True
    touched = session.dirty
    return len(touched) > _COMPARED_COUNT_MAX or any(map(session.is_modified, touched))


class _OpenTransaction:
    def __init__(self, source: tickets.TicketSource, connection: Connection, *, is_implicit: bool = False) -> None:
        self.is_implicit = is_implicit
        self._connection = connection
        self._outbox = outbox_on(source, connection)

    def add(
        self, ticket: tickets.NewTicket, send: Callable[[], None], *, is_required: bool | None
    ) -> Callable[[], bool]:
        del send, is_required  # a ticket that cannot be written always fails the transaction
        self._outbox.add(ticket)
        if (rows := running_rows(self._connection.dialect)) is not None:
            return lambda: running_rows() is rows
        return functools.partial(_is_active, weakref.ref(self._connection.get_transaction()))

    def on_rollback(self, function: Callable[[], None]) -> None:
        savepoint = self._connection.get_nested_transaction()

        def after_savepoint(connection: Connection, *_event: object) -> None:
            if connection.get_nested_transaction() is savepoint:
                function()

        self._outbox.after_rollback.append(function)
        if savepoint is not None:
            event.listen(self._connection, "rollback_savepoint", after_savepoint)


class _UnconnectedTransaction:
    """That of an asynchronous session, or its savepoint, before its first statement."""

    def __init__(self, source: tickets.TicketSource, session: Session, bind: Engine | Connection) -> None:
        self.is_implicit = not _is_begun(session)
        self._source = source
        self._session = session
        self._bind = bind

    def add(
        self, ticket: tickets.NewTicket, send: Callable[[], None], *, is_required: bool | None
    ) -> Callable[[], bool]:
        del is_required
        source = self._source

        def join(connection: Connection) -> None:
            if is_autocommit(connection):
                send()
            else:
                outbox_on(source, connection).add(ticket)

        async_publishing.when_connected(self._session, self._bind, join)
        return functools.partial(_is_active, weakref.ref(self._session.get_transaction()))

    def on_rollback(self, function: Callable[[], None]) -> None:
        source = self._source

        def join(connection: Connection) -> None:
            if not is_autocommit(connection):
                _OpenTransaction(source, connection).on_rollback(function)

        async_publishing.when_connected(self._session, self._bind, join, function)


class _HandlerTransaction:
    """That of a task with `exactly_once`, while none of its sessions has changes."""

    is_implicit = False

    def __init__(self, source: tickets.TicketSource, engine: Engine) -> None:
        self._source = source
        self._engine = engine

    def add(
        self, ticket: tickets.NewTicket, send: Callable[[], None], *, is_required: bool | None
    ) -> Callable[[], bool]:
        with self._engine.begin() as connection:
            return _OpenTransaction(self._source, connection).add(ticket, send, is_required=is_required)

    def on_rollback(self, function: Callable[[], None]) -> None:
        """Do nothing: the user has declared that an exception undoes all of such a task."""
        del function


_Transaction: TypeAlias = _OpenTransaction | _UnconnectedTransaction | _HandlerTransaction


class EngineTransactions:
    """The transactions on one engine."""

    def __init__(self, engine: Engine, source: tickets.TicketSource) -> None:
        self._engine = engine
        self._source = source
        users.watch_engine(engine)
        if engine.dialect.is_async:
            async_publishing.watch_engine(engine)

    def leave_parent(self, **_signal: object) -> None:
        """Forget the pooled connections after a fork. On a shared one, a sibling could end a task's transaction."""
        self._engine.dispose(close=False)

    def open_transactions(self) -> list[object]:
        """See `Framework`."""
        return [user.get_transaction() for user in users.users_of_context()]

    def find_transactions(self, choice: object, ignored: Sequence[object]) -> list[_Transaction]:
        """See `Framework`. The transactions of the caller's own context hide those of its dependencies."""
        if choice is not None:
            return self._transactions_among([user] if (user := self._user_of(choice)) else [])
        is_in_handler = running_rows(self._engine.dialect) is not None
        for candidates in (users.users_of_context(), users.users_of_awaited_calls()):
            counted = (user for user in reversed(candidates) if self._is_counted(user, ignored))
            # The sessions of a handler share one transaction.
            if found := self._transactions_among(itertools.islice(counted, 1 if is_in_handler else None)):
                return found
        if is_in_handler and self._engine.dialect.is_async:
            raise UsageError("this handler has no session with changes; publish in `with commit_with(session)`")
        return [_HandlerTransaction(self._source, self._engine)] if is_in_handler else []

    def can_follow(self, choice: object) -> bool:
        """See `Framework`."""
        return self._user_of(choice) is not None

    def _user_of(self, choice: Any) -> users.User | None:
        """Return the argument of `commit_with` without its wrappers, if it uses this engine."""
        if isinstance(choice, scoped_session | async_scoped_session):
            choice = choice()
        user = getattr(choice, "sync_session", None) or getattr(choice, "sync_connection", choice)
        return user if isinstance(user, Session | Connection) and self._bind_of(user) is not None else None

    def _bind_of(self, user: users.User) -> Engine | Connection | None:
        binds: list[Engine | Connection] = [user] if isinstance(user, Connection) else []
        if isinstance(user, Session):
            with contextlib.suppress(UnboundExecutionError):
                binds.append(user.get_bind())
            binds += getattr(user, "binds", {}).values()
        return next((bind for bind in binds if bind.dialect is self._engine.dialect), None)

    def _transactions_among(self, counted: Iterable[users.User]) -> list[_Transaction]:
        """A session and its connection have one transaction."""
        found: dict[object, _Transaction] = {}
        counted = list(counted)
        is_implicit = not any(map(_is_begun, counted))
        for user in counted:
            bind = self._bind_of(user)
            assert bind is not None, "it uses this engine"
            if isinstance(user, Session) and not self._can_connect(user, bind):
                key = internals.connection_in(user.get_transaction(), bind) or user
                found[key] = _UnconnectedTransaction(self._source, user, bind)
                continue
            connection = user.connection(bind_arguments={"bind": bind}) if isinstance(user, Session) else user
            if connection not in found and not is_autocommit(connection):
                found[connection] = _OpenTransaction(self._source, connection, is_implicit=is_implicit)
        return list(found.values())

    def _can_connect(self, session: Session, bind: Engine | Connection) -> bool:
        if not self._engine.dialect.is_async or internals.can_await():
            return True
        return internals.connection_in(async_publishing.innermost_transaction(session), bind) is not None

    def _is_counted(self, user: users.User, ignored: Sequence[object]) -> bool:
        transaction = user.get_transaction()
        if transaction is None or transaction in ignored or not transaction.is_active:  # as during `after_commit`
            return False
        if (bind := self._bind_of(user)) is None:
            return False
        if isinstance(user, Connection):
            return self._has_counted_transaction(user)
        if _is_begun(user) or user.in_nested_transaction() or _has_changes(user):
            return True
        connection = internals.connection_in(transaction, bind)  # which shows flushed changes
        is_noted = connection in users.users_of_context()
        return connection is not None and not is_noted and self._has_counted_transaction(connection)

    def _has_counted_transaction(self, connection: Connection) -> bool:
        if connection.invalidated or is_autocommit(connection):
            return False
        rows = running_rows(connection.dialect)
        share: object = connection.connection.dbapi_connection
        if rows is not None and not isinstance(share, SharedConnection):
            return False
        if internals.is_in_block(connection) or connection.in_nested_transaction():
            return True
        if rows is not None and isinstance(share, SharedConnection) and not connection.dialect.is_async:
            return bool(rows._shared.is_open_for(share) and rows._shared.has_open_changes())
        if outbox_on(self._source, connection).waiting:
            return True
        if connection.dialect.is_async:
            return async_publishing.has_written(connection)
        if tickets.is_busy(connection.connection.driver_connection):
            tickets.warn_once(_BUSY)
            return False
        return bool(run_on(connection, _HAS_WRITTEN)[0][0])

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
    if isinstance(source, scoped_session | async_scoped_session):
        source = source.session_factory
    if not isinstance(source, sessionmaker | async_sessionmaker):
        return [source]
    binds = [bind for bind in (source.kw.get("bind"), *(source.kw.get("binds") or {}).values()) if bind is not None]
    if binds or isinstance(source, async_sessionmaker):
        return list(dict.fromkeys(binds)) or [source]
    with source() as session:  # that of Flask-SQLAlchemy finds its engine in the context of the app
        bind = session.get_bind()
    note_engine(source, bind.engine)
    return [bind]


def transactions_of(source: object, find_client: Callable[[], SyncDatabase]) -> list[EngineTransactions]:
    """See `quorate.celery.use_sqlalchemy`."""
    found = []
    for given in _engines_of(source):
        engine = getattr(given, "sync_engine", given)
        if not isinstance(engine, Engine) or engine.driver not in ("psycopg", "psycopg2", "asyncpg"):
            raise UsageError(
                "use_sqlalchemy needs an engine for PostgreSQL with psycopg, psycopg2 or asyncpg, or a scoped "
                f"session or sessionmaker that is bound to one, got {engine!r}"
            )
        root = internals.root_of(engine)
        ticket_source = tickets.source_named(engine.dialect)
        if ticket_source is None:
            ticket_source = _BrokerSource(root, find_client)
            tickets.registry.sources.append(ticket_source)
        found.append(EngineTransactions(root, ticket_source))
    return found
