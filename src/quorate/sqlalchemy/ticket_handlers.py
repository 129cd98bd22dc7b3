"""`exactly_once` on a real PostgreSQL.

From its first call until the handler returns, all sessions of the engine share one connection and one transaction.
"""

import asyncio
import functools
from collections.abc import Callable
from typing import Any

from sqlalchemy import Connection, Engine, NullPool, event
from sqlalchemy.exc import DBAPIError, OperationalError
from sqlalchemy.orm import Session
from sqlalchemy.util import greenlet_spawn

from quorate.kernel.errors import UsageError
from quorate.services import attempts, handler_calls, running_loop, tickets
from quorate.sqlalchemy import internals
from quorate.sqlalchemy.ticket_outbox import AFTER_COMMIT, has_waiting_tickets, is_autocommit, run_on
from quorate.sqlalchemy.ticket_shares import SharedConnection, SharedTransaction


class EngineRows:
    """See `HandlerRows`."""

    is_required = True

    def __init__(self, source: tickets.TicketSource, engine: Engine, attempt: attempts.WorkAttempt) -> None:
        self.source = source
        self.sessions: set[Session] = set()
        # The functions of `on_commit`.
        self.hooks: list[Callable[[], object]] = []
        self._attempt = attempt
        self._engine = engine
        self._connection = engine.connect()
        self._offers: list[Callable[[], None]] = []
        self._infos: list[dict[Any, Any]] = []
        self._shared = SharedTransaction(self._connection)

    def run(self, statement: str, *parameters: object) -> tickets.Rows:
        """Run a statement."""
        return run_on(self._connection, statement, *parameters)

    def commit_alone(self, statement: str, *parameters: object) -> tickets.Rows:
        """Run a statement in a transaction of its own."""
        self._connection.rollback()
        rows = self.run(statement, *parameters)
        self._connection.commit()
        return rows

    def reconnect(self) -> None:
        """Get another connection. The pool has dropped all that were as old as the lost one."""
        self._connection.close()
        self._connection = Connection(self._engine, type(self._engine.pool).connect(self._engine.pool))  # no share
        self._shared = SharedTransaction(self._connection)

    def begin(self, statement: str) -> None:
        """Open the transaction with a statement."""
        if is_autocommit(self._connection):
            raise UsageError("exactly_once needs an engine with transactions, but this one has AUTOCOMMIT")
        self.run(statement)

    def prepare(self) -> None:
        """Refuse changes that no session has committed."""
        has_written = self._shared.has_open_changes() or any(map(has_waiting_tickets, self._infos))
        if has_written or any(one.new or one.dirty or one.deleted for one in self.sessions):
            raise UsageError(
                "the function has left a transaction open; commit or roll back its changes before it returns"
            )
        self._close_sessions()

    def commit(self) -> None:
        """Commit, and pass on what has waited for that."""
        self._connection.commit()
        for offer in self._offers:
            offer()
        if self.hooks:
            self._attempt.tx._after_commit += tuple(self.hooks)

    def commit_with(self, statement: str, *parameters: object) -> bool | None:
        """Decline, because the engine's listeners must be able to refuse a commit before it happens."""
        del statement, parameters
        return None

    def rollback(self) -> None:
        """Undo the transaction."""
        self._close_sessions()
        if self._connection.invalidated:
            raise tickets.SourceError("the connection was lost")
        self._connection.rollback()

    def interruption_elsewhere(self, error: BaseException) -> tickets.Interruption | None:
        """Recognize the failure of another engine."""
        return interruption_of(error)

    def close(self) -> None:
        """Give the connection back to the pool."""
        self._connection.close()

    async def call(self, function: Callable[[], Any]) -> Any:
        """Call a function that uses the connection."""
        if self._connection.dialect.is_async:
            return await greenlet_spawn(function)
        return await asyncio.to_thread(function)

    def _close_sessions(self) -> None:
        self._shared.end()
        while self.sessions:
            if (session := self.sessions.pop()).in_transaction():  # a scoped one would keep its share
                session.close()

    def share(self) -> Any:
        """Return what the pool would: a connection for one session."""
        share: Any = SharedConnection(self._shared)
        connection = NullPool(lambda: share, dialect=self._connection.dialect).connect()
        connection.info[AFTER_COMMIT] = self._offers
        self._infos.append(connection.info)
        return connection


def interruption_of(error: BaseException) -> tickets.Interruption | None:
    """Return how a connection has failed. An error of the driver without a statement comes from connecting."""
    if not isinstance(error, DBAPIError) or tickets.is_own_timeout(error):
        return None
    if error.connection_invalidated:
        return tickets.Interruption.DISCONNECTED
    if isinstance(error, OperationalError) and error.statement is None and tickets.sqlstate_of(error) is None:
        return tickets.Interruption.UNREACHABLE
    return None


def running_rows(dialect: object = None) -> EngineRows | None:
    """Return the transaction of the running handler, if it has one; with a dialect, only on that engine."""
    duty = tickets.current_duty()
    if duty is None or not isinstance(duty.rows, EngineRows) or dialect not in (None, duty.rows.source.alias):
        return None
    return duty.rows


def join_engine(source: tickets.TicketSource, engine: Engine) -> None:
    """Open the transaction of the running handler, unless it is open or no worker runs the caller."""
    attempt = attempts.uncommitted()
    duty = tickets.current_duty()
    if attempt is None:
        handler_calls.refuse_if_undeclared()
    if attempt is None or running_rows(engine.dialect):
        return
    if duty is None:
        raise UsageError("this handler cannot commit exactly once; call use_tickets() before its worker starts")
    if duty.rows is not None:
        raise UsageError(
            f"exactly_once cannot commit {source.title}: the handler commits with {duty.rows.source.title}"
        )
    if engine.dialect.is_async and running_loop() is not attempt.loop:
        raise UsageError("exactly_once on an asynchronous engine needs a handler that is an `async def`")
    vars(engine.pool).setdefault("connect", functools.partial(_connect, engine.pool))
    try:
        rows = EngineRows(source, engine, attempt)
    except Exception:
        duty.interrupt(tickets.Interruption.UNREACHABLE, source)
        raise
    if running_rows():
        rows.close()
        raise UsageError("two calls with exactly_once have begun at the same time; put it around both")
    duty.begin(rows)


def watch_handlers(engine: Engine) -> None:
    """Add the listeners for handlers."""
    event.listen(engine, "commit", _require_share)
    event.listen(engine, "set_connection_execution_options", _check_options)


def _connect(pool: Any) -> Any:
    """Replace `Pool.connect`."""
    rows = running_rows(internals.dialect_of(pool))
    return type(pool).connect(pool) if rows is None else rows.share()


def _is_shared(connection: Connection) -> bool:
    inner: object = connection.connection.dbapi_connection
    return isinstance(inner, SharedConnection)


def _require_share(connection: Connection) -> None:
    rows = running_rows(connection.dialect)
    if rows is not None and connection is not rows._connection and not _is_shared(connection):
        connection.connection.rollback()
        raise UsageError(
            "this session or connection was already in use before the function began, so it cannot commit exactly "
            "once; close it after each use"
        )


def _check_options(connection: Connection, options: dict[str, Any]) -> None:
    if "isolation_level" in options and (rows := running_rows()) and _is_shared(connection):
        level = rows._connection.get_isolation_level()
        if options["isolation_level"].upper().replace("_", " ") != level:
            raise UsageError(f"the transaction of this handler is {level}; give exactly_once an engine with your level")


@event.listens_for(Session, "after_begin")
def _note_session(session: Session, _transaction: object, connection: Connection) -> None:
    if (rows := running_rows()) and _is_shared(connection):
        rows.sessions.add(session)
