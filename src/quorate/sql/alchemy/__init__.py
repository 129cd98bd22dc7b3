"""SQLAlchemy on a database: `create_engine("quorate://host:port/app")`, and `create_async_engine` likewise."""

from quorate.sql.alchemy.dialect import AsyncDialect, Dialect
from quorate.sql.alchemy.handlers import exactly_once, on_commit
from quorate.sql.alchemy.old_tables import upgrade_tables
from quorate.sql.alchemy.sessions import connection_of
from quorate.sql.alchemy.ticket_source import ticket_tables, use_tickets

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
