"""Jobs and workflows that commit with the sessions of SQLAlchemy, in PostgreSQL or in the embedded tables."""

from quorate.sqlalchemy.handlers import exactly_once, on_commit
from quorate.sqlalchemy.host_order import follow_primary
from quorate.sqlalchemy.sessions import connection_of
from quorate.sqlalchemy.ticket_source import ticket_tables, use_tickets

__all__ = ["connection_of", "exactly_once", "follow_primary", "on_commit", "ticket_tables", "use_tickets"]
