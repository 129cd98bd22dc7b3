"""`exactly_once` on a real PostgreSQL.

From its first call until the handler returns, all sessions of the engine share one connection and one transaction. The
commit of a session only moves a savepoint, and its rollback returns to that savepoint. So only one session at a time
may have changes that it has not committed.
"""

import asyncio
import functools
import re
from collections.abc import Callable
from typing import Any, Final

from sqlalchemy import Connection, Engine, NullPool, event
from sqlalchemy.orm import Session
from sqlalchemy.util import greenlet_spawn

from quorate.kernel.errors import UsageError
from quorate.services import attempts, running_loop, tickets
from quorate.sql.alchemy.ticket_outbox import AFTER_COMMIT, has_waiting_tickets, is_autocommit, run_on

_PLAIN_QUERY: Final = re.compile(r"[\s(]*(select|show)\b", re.IGNORECASE)


class EngineRows:
    """See `HandlerRows`."""

    is_required = True

    def __init__(self, source: tickets.TicketSource, engine: Engine, attempt: attempts.WorkAttempt) -> None:
        self.source = source
        self.sessions: set[Session] = set()
        # The functions of `on_commit`.
        self.hooks: list[Callable[[], object]] = []
        self._attempt = attempt
        self._connection = engine.connect()
        self._offers: list[Callable[[], None]] = []
        self._infos: list[dict[Any, Any]] = []
        # The shares that have run a statement since their last commit or rollback, and the one that has written.
        self._active: list[_Share] = []
        self._writer: _Share | None = None
        self._has_savepoint = False

    def run(self, statement: str, *parameters: object) -> tickets.Rows:
        """Run a statement."""
        return run_on(self._connection, statement, *parameters)

    def begin(self) -> None:
        """Check that the next statement opens a transaction."""
        if is_autocommit(self._connection):
            raise UsageError("exactly_once needs an engine with transactions, but this one has AUTOCOMMIT")

    def prepare(self) -> None:
        """Refuse changes that no session has committed."""
        has_written = self._writer is not None or any(map(has_waiting_tickets, self._infos))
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

    def rollback(self) -> None:
        """Undo the transaction."""
        self._close_sessions()
        if self._connection.invalidated:
            raise tickets.SourceError("the connection was lost")
        self._connection.rollback()

    def close(self) -> None:
        """Give the connection back to the pool."""
        self._active.clear()
        self._connection.close()

    async def call(self, function: Callable[[], Any]) -> Any:
        """Call a function that uses the connection."""
        if self._connection.dialect.is_async:
            return await greenlet_spawn(function)
        return await asyncio.to_thread(function)

    def _close_sessions(self) -> None:
        while self.sessions:
            if (session := self.sessions.pop()).in_transaction():  # a scoped one would keep its share
                session.close()

    def share(self) -> Any:
        """Return what the pool would: a connection for one session."""
        share: Any = _Share(self, self._connection.connection.dbapi_connection)
        connection = NullPool(lambda: share, dialect=self._connection.dialect).connect()
        connection.info[AFTER_COMMIT] = self._offers
        self._infos.append(connection.info)
        return connection

    def note_use(self, share: "_Share") -> None:
        """Prepare a statement of a share."""
        if self._connection.closed:
            raise UsageError("this session or connection belongs to a handler that has returned; open another one")
        if share not in self._active:
            self._active.append(share)
        if not self._has_savepoint:
            self._has_savepoint = True
            self.run("SAVEPOINT quorate")

    def note_write(self, share: "_Share") -> None:
        """Raise UsageError if a rollback could not tell the changes of two shares apart."""
        if self._writer not in (None, share):
            raise UsageError("another session of this handler has changes; commit or roll back those first")
        self._writer = share

    def end(self, share: "_Share", *, keeps: bool) -> None:
        """Commit or undo what a share has done."""
        if share not in self._active:
            return
        self._active.remove(share)
        if self._writer is not share and self._writer is not None:
            return
        may_undo = self._writer is share or not self._active
        self._writer = None
        if keeps:
            self._has_savepoint = False
        elif may_undo and self._has_savepoint and not self._connection.invalidated:
            self.run("ROLLBACK TO SAVEPOINT quorate")


class _Share:
    """The driver's connection, as one session sees it. Attributes that are set do not reach the driver."""

    def __init__(self, rows: EngineRows, inner: Any) -> None:
        self.rows = rows
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def cursor(self, *args: object, **options: object) -> Any:
        self.rows.note_use(self)
        return self._inner.cursor(*args, **options)

    def commit(self) -> None:
        self.rows.end(self, keeps=True)

    def rollback(self) -> None:
        self.rows.end(self, keeps=False)

    def close(self) -> None:
        """Handle a share that SQLAlchemy gives up in a transaction, after a cancellation or the loss of the server."""
        if self in self.rows._active:
            self.rows._connection.invalidate()

    terminate = close

    def set_isolation_level(self, _level: object) -> None:
        """Do nothing: `_check_options` has found that it is the level of the transaction."""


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
        duty.is_interrupted = True
        raise
    if running_rows():
        rows.close()
        raise UsageError("two calls with exactly_once have begun at the same time; put it around both")
    duty.begin(rows)


def watch_handlers(engine: Engine) -> None:
    """Add the listeners for handlers."""
    event.listen(engine, "before_cursor_execute", _note_statement)
    event.listen(engine, "commit", _require_share)
    event.listen(engine, "set_connection_execution_options", _check_options)


def _connect(pool: Any) -> Any:
    """Replace `Pool.connect`."""
    rows = running_rows(pool._dialect)
    return type(pool).connect(pool) if rows is None else rows.share()


def _share_of(connection: Connection) -> _Share | None:
    inner: object = connection.connection.dbapi_connection
    return inner if isinstance(inner, _Share) else None


def _note_statement(
    connection: Connection, _cursor: object, text: str, _values: object, context: Any, _many: object
) -> None:
    share = _share_of(connection)
    if share is None or context is None:
        return
    is_query = context.compiled is not None and context.compiled.statement.is_select
    if not (is_query or _PLAIN_QUERY.match(text)):
        share.rows.note_write(share)


def _require_share(connection: Connection) -> None:
    rows = running_rows(connection.dialect)
    if rows is not None and connection is not rows._connection and _share_of(connection) is None:
        connection.connection.rollback()
        raise UsageError(
            "this session or connection was already in use before the function began, so it cannot commit exactly "
            "once; close it after each use"
        )


def _check_options(connection: Connection, options: dict[str, Any]) -> None:
    if "isolation_level" in options and (share := _share_of(connection)):
        level = share.rows._connection.get_isolation_level()
        if options["isolation_level"].upper().replace("_", " ") != level:
            raise UsageError(f"the transaction of this handler is {level}; give exactly_once an engine with your level")


@event.listens_for(Session, "after_begin")
def _note_session(session: Session, _transaction: object, connection: Connection) -> None:
    if share := _share_of(connection):
        share.rows.sessions.add(session)
