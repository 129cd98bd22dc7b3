"""Whether the role of a session may use the tables, and the statement that allows it."""

import enum
from typing import NamedTuple

from quorate.services.tickets import statements
from quorate.services.tickets.sources import RunStatement


class Access(enum.Enum):
    """What a session can do with a table of tickets now."""

    WRITES = enum.auto()
    # Its transaction is read-only.
    READS = enum.auto()
    DENIED = enum.auto()
    # The table was dropped or moved.
    MISSING = enum.auto()


class SessionAccess(NamedTuple):
    """The access of a session, and its current role."""

    access: Access
    role: str


def probe_session(run: RunStatement, schema: str, table: str) -> SessionAccess:
    """Ask a session for its access to a table. Unlike a refused statement, this leaves its transaction usable."""
    name = f"{statements.quote(schema)}.{table}"
    [[has_rights, is_read_only, role]] = run(statements.PROBE_SESSION, statements.quote(schema), name, name)
    if has_rights is None:
        return SessionAccess(Access.MISSING, role)
    if not has_rights:
        return SessionAccess(Access.DENIED, role)
    return SessionAccess(Access.READS if is_read_only else Access.WRITES, role)


def grant_for(role: str, schema: str) -> str:
    """Return the SQL that gives a role all that tickets need."""
    place = statements.quote(schema)
    tables = ", ".join(f"{place}.quorate_{name}" for name in ("tickets", "receipts", "binding"))
    grantee = statements.quote(role)
    return f"GRANT USAGE ON SCHEMA {place} TO {grantee}; GRANT SELECT, INSERT, UPDATE, DELETE ON {tables} TO {grantee}"
