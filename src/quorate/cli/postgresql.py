"""`quorate postgresql`: the real PostgreSQL that a cluster runs."""

import contextlib
import os
import secrets
import shutil
from typing import Annotated

import typer

from quorate.base.env import parse_address
from quorate.cli import postgresql_move
from quorate.cli.access import Access, for_admin, for_new_database
from quorate.cli.output import echo
from quorate.cli.postgresql_access import (
    ask_info,
    authority_of,
    check_names,
    print_settings,
    superuser_session,
)
from quorate.cli.postgresql_collations import repair
from quorate.cli.postgresql_costs import history, statements, tables
from quorate.cli.postgresql_import import import_
from quorate.cli.postgresql_logs import logs
from quorate.cli.postgresql_pause import pause, resume
from quorate.cli.postgresql_reader import reader
from quorate.cli.postgresql_sessions import cancel, sessions
from quorate.cli.postgresql_settings import settings
from quorate.cli.postgresql_slots import slots
from quorate.cli.postgresql_status import status
from quorate.cli.postgresql_switchover import switchover
from quorate.cli.postgresql_upgrade import upgrade
from quorate.kernel.errors import Refused, Unreachable, UsageError
from quorate.postgresql.collations import icu_order
from quorate.postgresql.host_order import CONNECT_TIMEOUT_S
from quorate.postgresql.programs import installed_directories
from quorate.postgresql.scram import stored_password
from quorate.postgresql.session import OPERATOR_ROLE, SqlFailed, quoted_name, quoted_text

app = typer.Typer(help="Create, import, configure and upgrade the real PostgreSQL.", no_args_is_help=True)


app.command()(status)
app.command()(sessions)
app.command()(cancel)
app.command()(statements)
app.command()(tables)
app.command()(history)
app.command()(logs)
app.command()(slots)
app.command()(switchover)
app.command()(pause)
app.command()(resume)


@app.command()
@for_admin
def adopt(access: Access) -> None:
    """Serve the data that the nodes have from before the cluster lost its own state."""
    access.ask(b"POSTGRESQL", b"ADOPT")
    echo("The nodes now elect a primary from that data; see `quorate postgresql status`.")


@app.command(context_settings={"allow_extra_args": True, "ignore_unknown_options": True})
@for_admin
def shell(
    context: typer.Context,
    access: Access,
    node: Annotated[
        int | None, typer.Option(help="Connect to the server of this node, also if it is a standby or does not serve.")
    ] = None,
) -> None:
    """Run psql as a superuser. Further arguments go to psql, such as the database, or -c with a statement."""
    _status, info = ask_info(access)
    if node is not None and node not in info.servers:
        raise UsageError(f"--node must be one of {list(info.servers)}, got {node}")
    if node is None and not info.is_serving:
        raise Refused("PostgreSQL does not serve; `quorate postgresql status` says why, and --node reaches one server")
    folders = os.pathsep.join(map(str, installed_directories()))
    if not (psql := shutil.which("psql") or shutil.which("psql", path=folders)):
        raise UsageError("psql is not on the PATH; install the package postgresql-client")
    ports = [info.ports[other] for other in sorted(info.ports, key=lambda other: other != info.primary)]
    addresses = [parse_address(text, "node") for text in (ports if node is None else [info.servers[node]])]
    authority = authority_of(access, info)
    variables = {name: value for name, value in os.environ.items() if name not in ("PGSERVICE", "PGHOSTADDR")} | {
        "PGHOST": ",".join(address.host for address in addresses),
        "PGPORT": ",".join(str(address.port) for address in addresses),
        "PGUSER": OPERATOR_ROLE,
        "PGPASSWORD": access.ask(b"POSTGRESQL", b"LOGIN").decode(),
        "PGDATABASE": "postgres",
        "PGCONNECT_TIMEOUT": str(CONNECT_TIMEOUT_S),
        **({"PGSSLMODE": "verify-full", "PGSSLROOTCERT": authority} if authority else {"PGSSLMODE": "disable"}),
    }
    os.execve(psql, [psql, *context.args], variables)


@app.command()
@for_new_database
def create(
    name: Annotated[str, typer.Argument(help="The name of the database.")],
    access: Access,
    owner: Annotated[str, typer.Option(help="The role that owns it, new or existing. Default: the same name.")] = "",
    extension: Annotated[
        list[str] | None, typer.Option(help="An extension to create in it; may be repeated, or have commas.")
    ] = None,
    locale: Annotated[str, typer.Option(help="The ICU locale that sorts text, such as sv; C for code points.")] = "und",
) -> None:
    """Create a database with its owner and extensions, and print the settings for an application."""
    owner = owner or name
    extensions = [part.strip() for text in extension or () for part in text.split(",")]
    check_names(database=name, owner=owner)
    _status, info = ask_info(access)
    with superuser_session(access, info, "postgres") as session:
        available = {found for (found,) in session.rows("SELECT name FROM pg_available_extensions")}
        if missing := [wanted for wanted in extensions if wanted not in available]:
            raise UsageError(f"the extension {missing[0]!r} is not installed; install its package on all nodes")
        if session.rows(f"SELECT 1 FROM pg_database WHERE datname = {quoted_text(name)}"):
            raise Refused(f"the database {name} exists already; change it with `quorate postgresql shell {name}`")
        password = ""
        if not session.rows(f"SELECT 1 FROM pg_roles WHERE rolname = {quoted_text(owner)}"):
            password = secrets.token_hex(16)
            # Test runners need CREATEDB.
            session.rows(f"CREATE ROLE {quoted_name(owner)} LOGIN CREATEDB PASSWORD '{stored_password(password)}'")
        try:
            order = "" if locale == "C" else icu_order(locale)
            session.rows(f"CREATE DATABASE {quoted_name(name)} OWNER {quoted_name(owner)} {order}")
            session.rows(f"REVOKE ALL ON DATABASE {quoted_name(name)} FROM PUBLIC")
            with superuser_session(access, info, name) as inside:
                for wanted in extensions:
                    statement = f"CREATE EXTENSION IF NOT EXISTS {quoted_name(wanted)} CASCADE"
                    inside.rows(f"SET search_path = public; {statement}")
        except SqlFailed, Unreachable:
            with contextlib.suppress(SqlFailed):  # so that the command can be repeated
                session.rows(f"DROP DATABASE IF EXISTS {quoted_name(name)} WITH (FORCE)")
                if password:
                    session.rows(f"DROP ROLE {quoted_name(owner)}")
            raise
    print_settings(info, name, owner, password, authority_of(access, info))


app.command()(reader)
app.command("import")(import_)
app.add_typer(postgresql_move.app, name="move")
app.command("repair-collations")(repair)
app.command()(settings)
app.command()(upgrade)
