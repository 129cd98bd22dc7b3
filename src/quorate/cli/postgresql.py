"""`quorate postgresql`: the real PostgreSQL that a cluster runs."""

import contextlib
import json
import os
import re
import secrets
import shutil
import ssl
from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import quote, urlencode

import msgspec
import typer
from rich.table import Table

from quorate.base.common.backend import PostgresqlInfo
from quorate.base.env import parse_address
from quorate.cli.access import KNOCK_TIMEOUT_S, Access, for_admin, for_clients
from quorate.cli.console import Console
from quorate.cli.output import echo
from quorate.kernel.errors import IndefiniteError, Refused, Unreachable, UsageError
from quorate.postgresql.programs import installed_directories
from quorate.postgresql.scram import stored_password
from quorate.postgresql.session import OPERATOR_ROLE, OWN_ROLE, Login, Session, SqlFailed, quoted_name, quoted_text

_NAME: Final = re.compile(r"[a-z_][a-z0-9_]{0,62}")
# A port holds a new connection during a failover, and the next host is tried after this time.
_CONNECT_TIMEOUT_S: Final = 5
_STATEMENT_TIMEOUT_S: Final = 120

app = typer.Typer(help="Create databases in the real PostgreSQL, and switch its primary.", no_args_is_help=True)


def _parsed(found: dict[str, Any]) -> PostgresqlInfo:
    return msgspec.convert(found, PostgresqlInfo, str_keys=True)


def _newest(infos: list[PostgresqlInfo]) -> PostgresqlInfo:
    return max(infos, key=lambda info: (info.epoch, info.is_serving, info.activity == "primary"))


def summary_of(found: list[dict[str, Any]]) -> str:
    """Return one line, given what some nodes report."""
    info = _newest([_parsed(fields) for fields in found])
    if not info.is_serving:
        return "PostgreSQL does not serve"
    standbys = " ".join(str(node) for node in info.members if node != info.primary)
    copies = f"the standbys are on nodes {standbys}" if standbys else "there is no standby, and so no failover"
    return f"PostgreSQL {info.version}: the primary is on node {info.primary}; {copies}"


def _ask_info(access: Access) -> tuple[dict[str, Any], PostgresqlInfo]:
    status = json.loads(access.ask(b"STATUS", timeout=KNOCK_TIMEOUT_S))
    if not status.get("postgresql"):
        raise Refused("this cluster runs no PostgreSQL; add --run-postgresql to `quorate up` or `quorate init`")
    return status, _parsed(status["postgresql"])


@app.command()
@for_clients
def status(access: Access) -> None:
    """Show the primary, the standbys and their problems (exit status 1: PostgreSQL does not serve)."""
    first, first_info = _ask_info(access)
    found = {first["node"]: first["postgresql"]}
    for peer in first["peers"]:
        if peer["node"] in first_info.ports and peer["address"]:
            with contextlib.suppress(Unreachable, IndefiniteError, Refused):
                found[peer["node"]] = _ask_info(access._replace(at=peer["address"]))[0]["postgresql"]
    infos = {node: _parsed(fields) for node, fields in found.items()}
    newest = _newest(list(infos.values()))
    table = Table("node", "state", "member", "lag", "sessions", "port", box=None, pad_edge=False)
    for node, port in newest.ports.items():
        info, lag_bytes = infos.get(node), newest.lag_bytes.get(node)
        table.add_row(
            str(node),
            "no answer" if info is None else info.activity or "not running",
            "yes" if node in newest.members else "no",
            "" if lag_bytes is None else f"{lag_bytes:,} bytes",
            "" if info is None else str(info.session_count),
            port,
        )
    echo(summary_of(list(found.values())))
    Console().print(table)
    lines = [problem.text for problem in newest.problems if problem.is_of_cluster]
    for node, info in sorted(infos.items()):
        lines += [f"node {node}: {problem.text}" for problem in info.problems if not problem.is_of_cluster]
    for line in lines:
        echo(line.replace("PostgreSQL: ", "", 1))
    raise typer.Exit(0 if newest.is_serving else 1)


@app.command()
@for_admin
def switchover(
    access: Access,
    node: Annotated[int | None, typer.Argument(help="Id of the new primary. Default: any standby.", min=1)] = None,
) -> None:
    """Make a standby the primary. No commit is lost, but open sessions end."""
    primary = access.ask(b"POSTGRESQL", b"SWITCHOVER", b"%d" % (node or 0))
    if node not in (None, primary):
        raise Refused(f"node {node} has failed during the switchover; node {primary} is now the primary")
    echo(f"node {primary} is now the primary")


@app.command()
@for_admin
def adopt(access: Access) -> None:
    """Serve the data that the nodes have from before the cluster lost its own state."""
    access.ask(b"POSTGRESQL", b"ADOPT")
    echo("The nodes now elect a primary from that data; see `quorate postgresql status`.")


def _authority(access: Access, info: PostgresqlInfo) -> str:
    """Return the file with which the certificate of the ports is checked; empty without TLS."""
    if not info.has_tls:
        return ""
    if not access.login["authority"]:
        raise UsageError("this PostgreSQL uses TLS; give the file of its authority with --authority")
    return str(Path(access.login["authority"]).absolute())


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
    _status, info = _ask_info(access)
    if node is not None and node not in info.servers:
        raise UsageError(f"--node must be one of {list(info.servers)}, got {node}")
    if node is None and not info.is_serving:
        raise Refused("PostgreSQL does not serve; `quorate postgresql status` says why, and --node reaches one server")
    folders = os.pathsep.join(map(str, installed_directories()))
    if not (psql := shutil.which("psql") or shutil.which("psql", path=folders)):
        raise UsageError("psql is not on the PATH; install the package postgresql-client")
    addresses = [
        parse_address(text, "node") for text in (info.ports.values() if node is None else [info.servers[node]])
    ]
    authority = _authority(access, info)
    variables = {name: value for name, value in os.environ.items() if name not in ("PGSERVICE", "PGHOSTADDR")} | {
        "PGHOST": ",".join(address.host for address in addresses),
        "PGPORT": ",".join(str(address.port) for address in addresses),
        "PGUSER": OPERATOR_ROLE,
        "PGPASSWORD": access.ask(b"POSTGRESQL", b"LOGIN").decode(),
        "PGDATABASE": "postgres",
        "PGCONNECT_TIMEOUT": str(_CONNECT_TIMEOUT_S),
        **({"PGSSLMODE": "verify-full", "PGSSLROOTCERT": authority} if authority else {"PGSSLMODE": "disable"}),
    }
    os.execve(psql, [psql, *context.args], variables)


def _superuser_session(access: Access, info: PostgresqlInfo, database: str) -> Session:
    """Return a session through the first port that leads to the primary."""
    password, authority = access.ask(b"POSTGRESQL", b"LOGIN").decode(), _authority(access, info)
    tls = None
    if authority:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(authority)
    errors = []
    for node in sorted(info.ports, key=lambda node: node != info.primary):
        login = Login(parse_address(info.ports[node], "node"), OPERATOR_ROLE, password, database, tls)
        session = Session(login, _STATEMENT_TIMEOUT_S)
        try:
            session.rows("SELECT 1")
        except SqlFailed as cause:
            errors.append(str(cause))
        else:
            return session
    raise Unreachable(f"no port leads to the primary ({'; '.join(errors)}); see `quorate postgresql status`")


@app.command()
@for_admin
def create(
    name: Annotated[str, typer.Argument(help="The name of the database.")],
    access: Access,
    owner: Annotated[str, typer.Option(help="The role that owns it, new or existing. Default: the same name.")] = "",
    extension: Annotated[
        list[str] | None, typer.Option(help="An extension to create in it; may be repeated, or have commas.")
    ] = None,
) -> None:
    """Create a database with its owner and extensions, and print the settings for an application."""
    owner = owner or name
    extensions = [part.strip() for text in extension or () for part in text.split(",")]
    for what, text in (("the name", name), ("--owner", owner)):
        if not _NAME.fullmatch(text):
            raise UsageError(f"{what} must have up to 63 lower-case letters, digits and _, got {text!r}")
    if owner in (OPERATOR_ROLE, OWN_ROLE):
        raise UsageError(f"the role {owner} is a superuser, which applications do not get; give another --owner")
    _status, info = _ask_info(access)
    with _superuser_session(access, info, "postgres") as session:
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
            session.rows(f"CREATE DATABASE {quoted_name(name)} OWNER {quoted_name(owner)}")
            session.rows(f"REVOKE ALL ON DATABASE {quoted_name(name)} FROM PUBLIC")
            with _superuser_session(access, info, name) as inside:
                for wanted in extensions:
                    statement = f"CREATE EXTENSION IF NOT EXISTS {quoted_name(wanted)} CASCADE"
                    inside.rows(f"SET search_path = public; {statement}")
        except (SqlFailed, Unreachable):
            with contextlib.suppress(SqlFailed):  # so that the command can be repeated
                session.rows(f"DROP DATABASE IF EXISTS {quoted_name(name)} WITH (FORCE)")
                if password:
                    session.rows(f"DROP ROLE {quoted_name(owner)}")
            raise
    if not password:
        echo(f"The role {owner} exists already, so replace PASSWORD by its password.", err=True)
    _print_settings(info, name, owner, password or "PASSWORD", _authority(access, info))


def _print_settings(info: PostgresqlInfo, name: str, owner: str, password: str, authority: str) -> None:
    addresses = [parse_address(text, "node") for text in info.ports.values()]
    tls = {"sslmode": "verify-full", "sslrootcert": authority} if authority else {}
    options = {"connect_timeout": _CONNECT_TIMEOUT_S, **tls}
    django = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": name,
        "USER": owner,
        "PASSWORD": password,
        "HOST": ",".join(address.host for address in addresses),
        "PORT": ",".join(str(address.port) for address in addresses),
        "OPTIONS": options,
        "CONN_MAX_AGE": 60,
        "CONN_HEALTH_CHECKS": True,
    }
    url = f"postgresql://{owner}:{password}@{','.join(info.ports.values())}/{name}"
    query = urlencode([*(("host", port) for port in info.ports.values()), *options.items()], safe=":/", quote_via=quote)
    echo(f"{url}?{urlencode(tls, safe='/', quote_via=quote)}".removesuffix("?"))
    echo('\n# Django\nDATABASES = {\n    "default": {')
    for key, value in django.items():
        echo(f'        "{key}": {value if isinstance(value, bool) else json.dumps(value)},')
    echo("    }\n}\n\n# SQLAlchemy")
    echo(f'engine = create_engine("postgresql+psycopg://{owner}:{password}@/{name}?{query}", pool_pre_ping=True)')
