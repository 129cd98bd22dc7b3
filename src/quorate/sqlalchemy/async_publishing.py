"""Lets Celery's `delay` join a transaction of an asynchronous engine. It is not awaited, so it can run no statement.

A ticket needs none: it waits in the outbox of its connection. If its session has no connection yet, the ticket waits
for that, and the commit opens one. Whether a transaction has changes is told by the text of its statements.
"""

import functools
import re
import weakref
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import Session, SessionTransaction

_READ: Final = re.compile(r"[\s(]*(SELECT|WITH|VALUES|TABLE|SHOW|SET)\b", re.IGNORECASE)
# Within a query, a change is a part of WITH or follows it. A lock on rows counts, as for other engines.
_WRITE: Final = re.compile(
    r"[();]\s*(INSERT\s+INTO|DELETE\s+FROM|MERGE\s+INTO|UPDATE\s[^();]*\bSET)\b|\bFOR\s+(NO\s+KEY\s+)?UPDATE\b",
    re.IGNORECASE,
)
_QUOTED_OR_COMMENT: Final = re.compile(r"""'[^']*'|"[^"]*"|--[^\n]*|/\*.*?(?:\*/|\Z)""", re.DOTALL)
# In `Connection.info`: a reference to the latest transaction with a statement that may write.
_WRITER: Final = "quorate writer"


class _Joiner(NamedTuple):
    bind: Engine | Connection
    join: Callable[[Connection], None]
    on_drop: Callable[[], None] | None


_joiners: Final[weakref.WeakKeyDictionary[SessionTransaction, list[_Joiner]]] = weakref.WeakKeyDictionary()


def innermost_transaction(session: Session) -> SessionTransaction:
    """Return the savepoint or else the transaction of a session. Beginning one runs no statement."""
    return session.get_nested_transaction() or session.get_transaction() or session.begin()


def when_connected(
    session: Session,
    bind: Engine | Connection,
    join: Callable[[Connection], None],
    on_drop: Callable[[], None] | None = None,
) -> None:
    """Call `join` when the innermost transaction of a session gets its connection, or `on_drop` if it never does."""
    _joiners.setdefault(innermost_transaction(session), []).append(_Joiner(bind, join, on_drop))


def has_written(connection: Connection) -> bool:
    """Return whether the open transaction has run a statement that is more than a query."""
    writer = connection.info.get(_WRITER)
    return writer is not None and writer() is connection.get_transaction()


def watch_engine(engine: Engine) -> None:
    """Add the listeners."""
    _watch_sessions()
    if not event.contains(engine, "before_cursor_execute", _note_statement):
        event.listen(engine, "before_cursor_execute", _note_statement)


@functools.cache
def _watch_sessions() -> None:
    event.listen(Session, "after_begin", _join)
    event.listen(Session, "before_commit", _connect)
    event.listen(Session, "after_transaction_end", _drop)


def _note_statement(connection: Connection, _cursor: object, statement: str, *_event: Any) -> None:
    transaction = connection.get_transaction()
    if transaction is None or has_written(connection):
        return
    words = _QUOTED_OR_COMMENT.sub(" ", statement)
    if not _READ.match(words) or _WRITE.search(words):
        connection.info[_WRITER] = weakref.ref(transaction)


def _join(_session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    if joiners := _joiners.get(transaction):
        _joiners[transaction] = [joiner for joiner in joiners if joiner.bind.dialect is not connection.dialect]
        for joiner in joiners:
            if joiner.bind.dialect is connection.dialect:
                joiner.join(connection)


def _drop(_session: Session, transaction: SessionTransaction) -> None:
    for joiner in _joiners.pop(transaction, ()):
        if joiner.on_drop is not None:
            joiner.on_drop()


def _connect(session: Session) -> None:
    transaction = session.get_nested_transaction() or session.get_transaction()
    while transaction is not None:
        for joiner in _joiners.get(transaction, ()):
            session.connection(bind_arguments={"bind": joiner.bind})
        transaction = transaction.parent
