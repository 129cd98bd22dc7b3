"""How the commands of `quorate postgresql` reach the nodes and the primary, and what they tell an application."""

import contextlib
import json
import re
import ssl
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import quote

import msgspec

from quorate.base.common.backend import PostgresqlInfo
from quorate.base.common.backup_spans import FIRST_BACKUP_AWAITED, GAP_FOUND
from quorate.base.env import parse_address
from quorate.cli.access import KNOCK_TIMEOUT_S, Access, by_name
from quorate.cli.output import echo
from quorate.client.standby_check import StandbyCheck, newest_info, successor_with_slots
from quorate.kernel.errors import IndefiniteError, QuorateError, Refused, Unreachable, UsageError
from quorate.postgresql import urls
from quorate.postgresql.host_order import SILENCE_OPTIONS
from quorate.postgresql.session import OPERATOR_ROLE, OWN_ROLE, Login, Session, SqlFailed

T = TypeVar("T")

_STATEMENT_TIMEOUT_S: Final = 120
# For 500 GB, a base backup takes an hour, and its test four.
_WORK_S_MAX: Final = 86_400
_POLL_S: Final = 0.5
_QUIET_S: Final = 5.0
_NAME: Final = re.compile(r"[a-z_][a-z0-9_]{0,62}")


def parsed_info(found: dict[str, Any]) -> PostgresqlInfo:
    """Return the part `postgresql` of a node's status."""
    return msgspec.convert(found, PostgresqlInfo, str_keys=True)


def ask_info(access: Access) -> tuple[dict[str, Any], PostgresqlInfo]:
    """Return the status of one node, and its part on PostgreSQL. Raise Refused if there is none."""
    status = json.loads(access.ask(b"STATUS", timeout=KNOCK_TIMEOUT_S))
    if not status.get("postgresql"):
        raise Refused("this cluster runs no PostgreSQL; add --run-postgresql to `quorate up` or `quorate init`")
    status["postgresql"]["dns_name"] = status.get("dns_name", "")
    return status, parsed_info(status["postgresql"])


def ask_all(access: Access) -> dict[int, dict[str, Any]]:
    """Return the status of each node that has a port and answers, and of the node that was asked first."""
    first, first_info = ask_info(access)
    found = {first["node"]: first}
    for peer in first["peers"]:
        if peer["node"] in first_info.ports and peer["address"]:
            with contextlib.suppress(Unreachable, IndefiniteError, Refused):
                found[peer["node"]] = ask_info(access._replace(at=peer["address"]))[0]
    return found


def current_info(access: Access) -> PostgresqlInfo:
    """Return the newest answer of all nodes."""
    return newest_info(parsed_info(status["postgresql"]) for status in ask_all(access).values())


def node_accesses(access: Access) -> dict[int, Access]:
    """Return the access to each node of `ask_all`."""
    statuses = ask_all(access)
    members = access.ask(b"MEMBERS", timeout=KNOCK_TIMEOUT_S)
    addresses = {member[b"node"]: member[b"redis"].decode() for member in members}
    return {node: access._replace(at=address) for node, address in addresses.items() if node in statuses}


class _Unfinished(Refused):
    """Nothing has failed, and the nodes do work that grows with the data."""


def wait_for(attempt: Callable[[], T], timeout_s: float, *, is_patient: bool = False) -> T:
    """Repeat an attempt while it raises a QuorateError. Print the errors if it takes long, and raise the last one.

    With `is_patient`, a backup or its test may take longer than the timeout, as long as nothing fails.
    """
    began_s, printed = time.monotonic(), ""
    deadline_s = began_s + timeout_s
    while True:
        try:
            return attempt()
        except QuorateError as cause:
            if is_patient and isinstance(cause, _Unfinished) and time.monotonic() - began_s < _WORK_S_MAX:
                deadline_s = time.monotonic() + timeout_s
            elif time.monotonic() > deadline_s:
                raise
            if time.monotonic() - began_s > _QUIET_S and str(cause) != printed:
                echo(f"waiting: {(printed := str(cause))}")
        time.sleep(_POLL_S)


def wait_for_standbys(
    access: Access, timeout_s: float, *, ignored_node: int = 0, meanwhile: Callable[[], object] = lambda: None
) -> PostgresqlInfo:
    """Return when `StandbyCheck` passes. `meanwhile` is called before each look."""
    standbys = StandbyCheck(ignored_node)

    def check() -> PostgresqlInfo:
        meanwhile()
        if obstacle := standbys.obstacle(info := current_info(access)):
            raise Refused(f"{obstacle}; see `quorate postgresql status`")
        return info

    return wait_for(check, timeout_s)


def require_sound_backups(problems: list[str]) -> None:
    """Raise Refused if the backups have problems."""
    if problems:
        is_first = all(text.endswith(FIRST_BACKUP_AWAITED) for text in problems)
        raise (_Unfinished if is_first else Refused)(f"backups: {'; '.join(problems)}")


def wait_for_tested_backup(
    access: Access, timeout_s: float, *, accepts_gaps: bool = False, is_patient: bool = True
) -> str:
    """Return the state of the backups once they have the present PostgreSQL, and a test has passed or cannot run.

    With `accepts_gaps`, an earlier gap is only a warning, because no waiting would close it.
    """

    def check() -> str:
        status = json.loads(access.ask(b"STATUS", timeout=KNOCK_TIMEOUT_S))
        problems = status["backup_problems"]
        if not status.get("is_restore_untestable"):
            require_sound_backups([text for text in problems if not (accepts_gaps and text.startswith(GAP_FOUND))])
            if not status.get("is_restore_tested"):
                raise _Unfinished("the first backup has not been taken and tested yet")
        return "\nwarning: ".join([status["backups"], *problems])

    return wait_for(check, timeout_s, is_patient=is_patient)


def check_name(what: str, text: str) -> None:
    """Raise UsageError unless a new database or role may have a name."""
    if not _NAME.fullmatch(text):
        raise UsageError(f"{what} must have up to 63 lower-case letters, digits and _, got {text!r}")


def check_names(*, database: str, owner: str) -> None:
    """Raise UsageError unless a new database and its owner may have these names."""
    check_name("the name", database)
    check_name("--owner", owner)
    if owner in (OPERATOR_ROLE, OWN_ROLE):
        raise UsageError(f"the role {owner} is a superuser, which applications do not get; give another --owner")


def authority_of(access: Access, info: PostgresqlInfo) -> str:
    """Return the file with which the certificate of the ports is checked; empty without TLS."""
    if not info.has_tls:
        return ""
    if not access.login["authority"]:
        raise UsageError("this PostgreSQL uses TLS; give the file of its authority with --authority")
    return str(Path(access.login["authority"]).absolute())


def superuser_session(access: Access, info: PostgresqlInfo, database: str) -> Session:
    """Return a session through the first port that leads to the primary."""
    password, authority = access.ask(b"POSTGRESQL", b"LOGIN").decode(), authority_of(access, info)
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


def print_settings(info: PostgresqlInfo, name: str, owner: str, password: str, authority: str) -> None:
    """Print the URLs of a database, and the settings for Django and SQLAlchemy. The password may be unknown.

    Scripts take the first line as a URL, and the rest as Python. The line with DATABASE_URL suits a shell too.
    """
    ports, password = by_name(list(info.ports.values()), info.dns_name), _password_to_print(owner, password)
    place, options = (f"{owner}:{password}", ports, name), _options(authority)
    _print_urls("DATABASE_URL", *place, authority)
    echo('\n# Django\nDATABASES = {\n    "default": {')
    _print_entries(_django_entry("django.db.backends.postgresql", ports, name, owner, password, options), indent=8)
    echo("    }\n}\n\n# SQLAlchemy")
    echo(f'engine = create_engine("{urls.sqlalchemy_url(*place, options)}", pool_pre_ping=True)')
    echo("# Then call quorate.sqlalchemy.follow_primary(engine). With +asyncpg, this URL needs that call.")


def print_reader_settings(ports: Sequence[str], database: str, user: str, password: str, authority: str) -> None:
    """Do the same for a login at the read ports."""
    password = _password_to_print(user, password)
    place, options = (f"{user}:{password}", ports, quote(database, safe="")), _options(authority)
    _print_urls("REPORTS_URL", *place, authority)
    echo('\n# Django: Order.objects.using("reports")\nDATABASES["reports"] = {')
    entry = _django_entry("quorate.django.reports", ports, database, user, password, options)
    _print_entries(entry | {"TEST": {"MIRROR": "default"}}, indent=4)
    echo("}\n\n# SQLAlchemy")
    echo(f'reports = create_engine("{urls.sqlalchemy_url(*place, options)}", pool_pre_ping=True)')


def _password_to_print(user: str, password: str) -> str:
    if not password:
        echo(f"The role {user} exists already, so replace PASSWORD by its password.", err=True)
    return password or "PASSWORD"


def _tls_options(authority: str) -> dict[str, str]:
    return {"sslmode": "verify-full", "sslrootcert": authority} if authority else {}


def _options(authority: str) -> dict[str, object]:
    return {**SILENCE_OPTIONS, **_tls_options(authority)}


def _print_urls(variable: str, login: str, ports: Sequence[str], database: str, authority: str) -> None:
    echo(url := urls.libpq_url(login, ports, database, _options(authority)))
    echo(f'\n# psql, psycopg and dj-database-url\n{variable}="{url}"')
    echo("\n# Only for asyncpg, which refuses the timeouts that pass a machine that is off")
    echo(f'ASYNCPG_{variable}="{urls.plain_url(login, ports, database, _tls_options(authority))}"')


def _django_entry(
    engine: str, ports: Sequence[str], database: str, user: str, password: str, options: Mapping[str, object]
) -> dict[str, object]:
    addresses = [parse_address(text, "node") for text in ports]
    return {
        "ENGINE": engine,
        "NAME": database,
        "USER": user,
        "PASSWORD": password,
        "HOST": ",".join(address.host for address in addresses),
        "PORT": ",".join(str(address.port) for address in addresses),
        "OPTIONS": options,
        "CONN_MAX_AGE": 60,
        "CONN_HEALTH_CHECKS": True,
    }


def _print_entries(entries: Mapping[str, object], *, indent: int) -> None:
    for key, value in entries.items():
        echo(f'{" " * indent}"{key}": {value if isinstance(value, bool) else json.dumps(value)},')


def require_slots_without(access: Access, nodes: Collection[int]) -> None:
    """Raise Refused if the primary is among some nodes, and the election after their stop could lose a slot."""
    try:
        info = current_info(access)
    except QuorateError:  # there is no PostgreSQL, or no node that could be stopped
        return
    for standby in info.members if info.primary in nodes else ():
        successor_with_slots(info, standby)
