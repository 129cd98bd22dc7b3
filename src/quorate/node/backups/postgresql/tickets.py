"""Binds the tickets in a recovered PostgreSQL to another cluster, as `--adopt` would for each database and schema."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final, NamedTuple

from quorate.node.backups.postgresql.owners import login_of_owner
from quorate.postgresql.session import Login, Session, SqlFailed, quoted_name
from quorate.services import Rebinding, tickets

NO_WAIT: Final = "SET lock_timeout = '1s'"
"""A recovered server has no other client. Only a prepared transaction can hold a lock there, and it never ends."""
_PRIVATE_COPY: Final = "private-copy"
_DATABASES: Final = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY datname"
_ALLOW: Final = """UPDATE pg_database SET datallowconn = true WHERE NOT datallowconn AND datname <> 'template0'
RETURNING oid"""
_SCHEMAS: Final = """SELECT nspname, pg_get_userbyid(min(relowner))
FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
WHERE relname IN ('quorate_tickets', 'quorate_receipts', 'quorate_binding') AND relkind = 'r'
GROUP BY nspname HAVING count(*) = 3 ORDER BY nspname"""


class _Tables(NamedTuple):
    database: str
    schema: str
    owner: str

    def __str__(self) -> str:
        return f"the tickets of the database {self.database} (schema {self.schema})"


def allow_connections(login: Login) -> list[str]:
    """Open the databases that accept no connection, which would be left out in silence. Return their oids."""
    with Session(login, None) as session:
        return [oid for (oid,) in session.rows(_ALLOW)]


def forbid_connections(login: Login, oids: Sequence[str]) -> None:
    """Undo `allow_connections`."""
    with Session(login, None) as session:
        session.rows(f"UPDATE pg_database SET datallowconn = false WHERE oid = ANY ('{{{','.join(oids)}}}')")


def open_databases(login: Login, report: Callable[[str], None]) -> list[str]:
    """Return those that a session can enter, and report the others. One of those must not stop the whole restore."""
    with Session(login, None) as session:
        names = [name for (name,) in session.rows(_DATABASES)]
    found = []
    for name in names:
        try:
            with Session(replace(login, database=name), None) as session:
                session.rows("SELECT")
        except SqlFailed as cause:
            if cause.is_passing:
                raise
            report(f"warning: the database {name} is restored, but its tickets and sequences are not changed: {cause}")
        else:
            found.append(name)
    return found


def _find_tables(login: Login, databases: Sequence[str]) -> list[_Tables]:
    found = []
    for database in databases:
        with Session(replace(login, database=database), None) as session:
            found += [_Tables(database, *row) for row in session.rows(_SCHEMAS)]
    return found


@contextmanager
def _as_owner(login: Login, tables: _Tables) -> Iterator[Callable[[str], list[list[str]]]]:
    """Yield a function that runs a statement on some tables. Their triggers must not get the rights of a superuser."""
    with Session(login, None) as superuser, login_of_owner(superuser, tables.owner, tables.database) as own:
        # The fence of a move may be shut.
        superuser.rows(f"ALTER ROLE {own.user} SET session_replication_role = replica")
        with Session(own, None) as session:
            session.rows(NO_WAIT)
            yield lambda statement: session.rows(tickets.statements.qualify(statement, tables.schema))


def unbind_tickets(login: Login, databases: Sequence[str]) -> None:
    """Make every worker refuse the tickets of a private copy. Raise SqlFailed."""
    for tables in _find_tables(login, databases):
        with Session(login, None) as superuser:  # a limit of 0 would keep the owner's login out
            superuser.rows(f"ALTER DATABASE {quoted_name(tables.database)} CONNECTION LIMIT -1")
        with _as_owner(login, tables) as run:
            run(f"UPDATE quorate_binding SET cluster = '{_PRIVATE_COPY}'")


def rebind_tickets(login: Login, databases: Sequence[str], rebinding: Rebinding) -> list[str]:
    """Change the databases, and return a report."""
    lines = []
    for tables in _find_tables(login, databases):
        try:
            with _as_owner(login, tables) as run:
                if rebinding.apply(run):
                    lines.append(f"{tables} now belong to the new cluster")
        except SqlFailed as cause:
            lines.append(f"warning: {tables} wait until you adopt them with --adopt: {cause}")
    return lines
