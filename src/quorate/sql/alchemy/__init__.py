"""SQLAlchemy on a database: `create_engine("postgresql+quorate://host:port/app")`, or `create_async_engine`."""

from quorate.sql.alchemy.old_tables import upgrade_tables
from quorate.sql.alchemy.older.dialect import AsyncDialect, Dialect
from quorate.sqlalchemy import connection_of, exactly_once, on_commit, ticket_tables, use_tickets

__all__ = [
    "AsyncDialect",
    "Dialect",
    "connection_of",
    "exactly_once",
    "on_commit",
    "ticket_tables",
    "upgrade_tables",
    "use_tickets",
]
