"""`quorate postgresql reader`: a read-only login for the read port.

The predefined role `pg_read_all_data` would be simpler. But it also reads the password hashes of all roles, and each
database that it may connect to. So the login gets grants and default privileges in one database.
"""

import secrets
from typing import Annotated, Final

import typer

from quorate.cli.access import Access, by_name, for_new_database
from quorate.cli.output import echo
from quorate.cli.postgresql_access import (
    ask_all,
    authority_of,
    check_name,
    parsed_info,
    print_reader_settings,
    superuser_session,
)
from quorate.client.standby_check import newest_info
from quorate.kernel.errors import Refused
from quorate.postgresql.record import listed
from quorate.postgresql.scram import stored_password
from quorate.postgresql.session import OWN_ROLE, Session, SqlFailed, quoted_name, quoted_text

_SUFFIX: Final = "_reader"
_NAME_LENGTH_MAX: Final = 63
_COMMENT: Final = "A read-only login, made by `quorate postgresql reader`."
_COMMENT_OF_ROLE: Final = "SELECT shobj_description(oid, 'pg_authid') FROM pg_roles WHERE rolname = {}"
_SCHEMAS: Final = "SELECT oid, nspname FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)'"
# The roles that have made something here, or could. A default privilege covers only what its own role creates. It
# also keeps that role from being dropped, as those of an import or a move are in the end.
_CREATORS: Final = f"""WITH schemas AS ({_SCHEMAS})
SELECT rolname FROM pg_roles AS role
WHERE rolname !~ '^(pg|quorate_(import|move|back))_' AND rolname NOT IN ('{OWN_ROLE}', {{reader}}) AND (
  has_database_privilege(role.oid, current_database(), 'CREATE')
  OR role.oid IN (SELECT relowner FROM pg_class WHERE relnamespace IN (SELECT oid FROM schemas))
  OR EXISTS (SELECT FROM schemas WHERE has_schema_privilege(role.oid, schemas.oid, 'CREATE'))
    AND (NOT rolcanlogin OR has_database_privilege(role.oid, current_database(), 'CONNECT'))
) ORDER BY 1"""
# The names of what the login cannot read yet, for one short transaction.
_CLOSED_SCHEMAS: Final = f"""SELECT quote_ident(nspname) FROM ({_SCHEMAS}) AS schemas
WHERE NOT has_schema_privilege({{reader}}, oid, 'USAGE') ORDER BY oid LIMIT 200"""
_CLOSED_TABLES: Final = f"""SELECT format('%I.%I', nspname, relname)
FROM pg_class AS class JOIN ({_SCHEMAS}) AS schemas ON schemas.oid = relnamespace
WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND NOT has_table_privilege({{reader}}, class.oid, 'SELECT')
ORDER BY class.oid LIMIT 200"""
_DEFINER_FUNCTIONS: Final = """SELECT oid::regprocedure::text FROM pg_proc
WHERE prosecdef AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype)
AND has_function_privilege({reader}, oid, 'EXECUTE') ORDER BY 1"""
# A grant that waits for one migration makes others wait, for the tables that it has changed already.
_LOCK_TIMEOUT: Final = "1s"
_ATTEMPT_COUNT_MAX: Final = 30
# The row in the catalog was changed or locked meanwhile, or the table or the schema was dropped.
_CONFLICTS: Final = ("XX000", "55P03", "40P01", "42P01", "3F000")


@for_new_database
def reader(
    database: Annotated[str, typer.Argument(help="The database that it may read.")],
    access: Access,
    name: Annotated[str, typer.Option(help="The name of the login. Default: DATABASE_reader.")] = "",
) -> None:
    """Create a read-only login for reports on standbys, and print its settings. It also covers later tables."""
    name = name or database[: _NAME_LENGTH_MAX - len(_SUFFIX)] + _SUFFIX
    check_name("--name", name)
    infos = {node: parsed_info(status["postgresql"]) for node, status in ask_all(access).items()}
    info = newest_info(infos.values())
    ports = {node: infos[node].read_port for node in info.ports if node in infos and infos[node].read_port}
    if not ports:
        raise Refused(
            "no node has a read port. For a local cluster, run `quorate down`, and add --postgresql-read-port 5442 to "
            "`quorate up`. Otherwise run `quorate init DIRECTORY --postgresql-read-port 5433`, and deploy it again"
        )
    with superuser_session(access, info, "postgres") as session:
        if not session.rows(f"SELECT 1 FROM pg_database WHERE datname = {quoted_text(database)} AND datallowconn"):
            raise Refused(f"there is no database {database}; create it with `quorate postgresql create {database}`")
        is_new = not _is_reader(session, name)
    password = ""
    with superuser_session(access, info, database) as session:
        if is_new:  # it can log in only once it is complete, and its password is printed
            role = quoted_name(name)
            session.rows(f"CREATE ROLE {role}; COMMENT ON ROLE {role} IS {quoted_text(_COMMENT)}")
        _grant_all(session, database, name)
        _warn_of_functions(session, name)
        if not session.rows(f"SELECT 1 FROM pg_authid WHERE rolname = {quoted_text(name)} AND rolpassword IS NOT NULL"):
            password = secrets.token_hex(16)
            session.rows(f"ALTER ROLE {quoted_name(name)} LOGIN PASSWORD '{stored_password(password)}'")
    if missing := [node for node in info.ports if node not in ports]:
        echo(f"The settings lack the nodes {missing}, which have no read port or do not answer.", err=True)
    addresses = by_name(list(ports.values()), "" if missing else info.dns_name)
    print_reader_settings(addresses, database, name, password, authority_of(access, info))


def _is_reader(session: Session, name: str) -> bool:
    """Return whether the login exists. Raise Refused if another kind of role has its name."""
    found = session.rows(_COMMENT_OF_ROLE.format(quoted_text(name)))
    if found and found != [[_COMMENT]]:
        raise Refused(f"the role {name} exists already, and was not made by this command; give another --name")
    return bool(found)


def _warn_of_functions(session: Session, name: str) -> None:
    """A revocation from PUBLIC would also hit the roles of the application, so that is left to the user."""
    if functions := [found for (found,) in session.rows(_DEFINER_FUNCTIONS.format(reader=quoted_text(name)))]:
        echo(
            f"warning: {name} may call {listed(functions)} with the rights of the owner, and so may be able to write. "
            "To prevent that, revoke EXECUTE from PUBLIC, and grant it to the roles that need it",
            err=True,
        )


def _grant_all(session: Session, database: str, name: str) -> None:
    """The defaults come first, so that they cover a table that is created meanwhile."""
    role = quoted_name(name)
    session.rows(f"ALTER ROLE {role} SET default_transaction_read_only = on")
    session.rows(f"GRANT CONNECT ON DATABASE {quoted_name(database)} TO {role}")
    for (creator,) in session.rows(_CREATORS.format(reader=quoted_text(name))):
        for right in ("USAGE ON SCHEMAS", "SELECT ON TABLES", "SELECT ON SEQUENCES"):
            session.rows(f"ALTER DEFAULT PRIVILEGES FOR ROLE {quoted_name(creator)} GRANT {right} TO {role}")
    _grant_in_batches(session, _CLOSED_SCHEMAS, "USAGE ON SCHEMA", name)
    _grant_in_batches(session, _CLOSED_TABLES, "SELECT ON TABLE", name)


def _grant_in_batches(session: Session, query: str, right: str, name: str) -> None:
    failure_count = 0
    while rows := session.rows(query.format(reader=quoted_text(name))):
        grant = f"GRANT {right} {', '.join(found for (found,) in rows)} TO {quoted_name(name)}"
        try:
            session.rows(f"SET LOCAL lock_timeout = '{_LOCK_TIMEOUT}'; {grant}")
        except SqlFailed as cause:
            if cause.state not in _CONFLICTS:
                raise
            if (failure_count := failure_count + 1) == _ATTEMPT_COUNT_MAX:
                raise Refused(
                    f"the login {name} is not complete, because another session keeps changing the tables ({cause}); "
                    "run the command again after that migration"
                ) from cause
        else:
            failure_count = 0
