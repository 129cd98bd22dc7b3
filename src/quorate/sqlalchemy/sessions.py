"""Gives jobs and workflows access to the transaction of a session."""

from collections.abc import Awaitable
from typing import Any, overload

from sqlalchemy import Connection
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, scoped_session

from quorate.kernel.errors import UsageError
from quorate.services import tickets
from quorate.sqlalchemy.embedded import EmbeddedDialect
from quorate.sqlalchemy.ticket_outbox import outbox_on


@overload
def connection_of(session: Session | scoped_session[Any] | Connection) -> Any: ...
@overload
def connection_of(session: AsyncSession | async_scoped_session[Any] | AsyncConnection) -> Awaitable[Any]: ...
def connection_of(session: Any) -> Any:
    """Return the database connection of a session or connection: `mail.put_in(connection_of(session), order.id)`.

    What is put there commits and rolls back with the session. Await the result for an asynchronous one. It is valid
    until the transaction ends, because the connection then returns to the pool.
    """
    if isinstance(session, async_scoped_session | scoped_session):
        session = session()
    if isinstance(session, AsyncSession | AsyncConnection):
        return session.run_sync(connection_of)
    connection = session.connection() if isinstance(session, Session) else session
    source = tickets.source_named(connection.dialect) if isinstance(connection, Connection) else None
    if source is not None and source.is_postgresql:
        return outbox_on(source, connection)
    if not isinstance(connection, Connection) or not isinstance(connection.dialect, EmbeddedDialect):
        raise UsageError(
            f"expected a session or connection of an engine for postgresql+quorate://, got {session!r}; "
            "an engine for PostgreSQL needs use_tickets()"
        )
    if not connection.in_transaction():  # without one, `commit` of SQLAlchemy would do nothing
        connection.begin()
    return connection.connection.driver_connection
