"""Writes tickets with the transactions of a connection of SQLAlchemy."""

import functools
import weakref
from collections.abc import Callable
from typing import Any, Final

from sqlalchemy import Connection, Engine, event

from quorate.kernel.errors import UsageError
from quorate.services import tickets

# In `Connection.info`.
_OUTBOX: Final = "quorate outbox"
AFTER_COMMIT: Final = "quorate after commit"
"""In the `info` of a connection whose commits take effect later: a list of the functions to call then."""


def in_style(dialect: Any, statement: str) -> str:
    """Return a statement with the placeholders of a driver."""
    if dialect.paramstyle in ("format", "pyformat"):
        return statement
    return statement % tuple(f"${number + 1}" for number in range(statement.count("%s")))


def run_on(connection: Connection, statement: str, *parameters: object) -> tickets.Rows:
    """Run a statement of ours."""
    result = connection.exec_driver_sql(in_style(connection.dialect, statement), [parameters])
    return result.all() if result.returns_rows else []


def is_autocommit(connection: Connection) -> bool:
    """Return whether each statement commits by itself."""
    return bool(getattr(connection.connection.dbapi_connection, "autocommit", False))


class EngineOutbox(tickets.Outbox):
    """The tickets of one transaction of a connection."""

    def __init__(self, source: tickets.TicketSource, connection: Connection) -> None:
        super().__init__(source)
        # The pool keeps this object, and must still get back a connection that the program has forgotten.
        self._transaction = weakref.ref(connection.get_transaction() or connection.begin())
        self._is_alone = is_autocommit(connection)
        self.after_rollback: list[Callable[[], None]] = []
        if self._is_alone and connection.dialect.is_async:
            raise UsageError("an asynchronous connection in AUTOCOMMIT cannot write tickets; use a transaction")

    def add(self, ticket: tickets.NewTicket) -> None:
        """Add a ticket to the transaction. In autocommit it is a transaction by itself."""
        transaction = self._transaction()
        if transaction is None or not transaction.is_active:
            raise UsageError("this transaction has ended; call connection_of() in each transaction")
        super().add(ticket)
        if self._is_alone:
            self.flush(transaction.connection)
            self.on_commit()

    def flush(self, connection: Connection) -> None:
        """Insert the tickets that wait."""
        self.insert(functools.partial(run_on, connection))


def outbox_on(source: tickets.TicketSource, connection: Connection) -> EngineOutbox:
    """Return the outbox of the transaction of a connection, and begin one if there is none."""
    outbox = _open_outbox(connection)
    if outbox is None:
        outbox = connection.info[_OUTBOX] = EngineOutbox(source, connection)
    return outbox


def _open_outbox(connection: Connection) -> EngineOutbox | None:
    if connection.invalidated or connection.get_transaction() is None:
        return None
    outbox: EngineOutbox | None = connection.info.get(_OUTBOX)
    if outbox is None or outbox._transaction() is not connection.get_transaction():
        return None
    return outbox


def has_waiting_tickets(info: dict[Any, Any]) -> bool:
    """Return whether a connection with this `info` has an open transaction with tickets that are not inserted."""
    outbox = info.get(_OUTBOX)
    return bool(outbox and outbox.waiting and (transaction := outbox._transaction()) and transaction.is_active)


def _flush(connection: Connection, *_event: object) -> None:
    if outbox := _open_outbox(connection):
        outbox.flush(connection)


def _prepare_commit(connection: Connection, *_event: object) -> None:
    if _open_outbox(connection) is None and not connection.invalidated:
        connection.info.pop(_OUTBOX, None)  # that of an earlier transaction, which has not committed
    try:
        _flush(connection)
    except BaseException:
        connection.invalidate()  # SQLAlchemy assumes that a commit that has failed needs no rollback
        raise


def _drop_waiting(connection: Connection, *_event: object) -> None:
    if outbox := _open_outbox(connection):
        outbox.drop_waiting()


def _tell_of_rollback(connection: Connection) -> None:
    if outbox := _open_outbox(connection):
        for function in outbox.after_rollback:
            function()


def _commit(dialect: Any, connection: Any) -> None:
    """Replace `Dialect.do_commit`, because SQLAlchemy has no event after the commit of a connection."""
    type(dialect).do_commit(dialect, connection)
    if outbox := connection.info.pop(_OUTBOX, None):
        if AFTER_COMMIT in connection.info:
            connection.info[AFTER_COMMIT].append(outbox.on_commit)
        else:
            outbox.on_commit()


def watch_transactions(engine: Engine) -> None:
    """Add the listeners for outboxes."""
    event.listen(engine, "before_cursor_execute", _flush)
    event.listen(engine, "rollback", _tell_of_rollback)
    event.listen(engine, "rollback_savepoint", _drop_waiting)
    for name in ("commit", "prepare_twophase", "commit_twophase"):
        event.listen(engine, name, _prepare_commit)
    vars(engine.dialect)["do_commit"] = functools.partial(_commit, engine.dialect)
