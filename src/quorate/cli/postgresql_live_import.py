"""What `quorate postgresql import --live` adds to an import: its plan, and the settings that it prints."""

import secrets
from dataclasses import dataclass
from functools import partial
from typing import Final
from urllib.parse import quote

from quorate.base.common.backend import PostgresqlInfo
from quorate.cli.access import Access
from quorate.cli.output import echo
from quorate.cli.postgresql_access import ask_all, authority_of, parsed_info, print_settings
from quorate.cli.postgresql_move import cluster_of, hosts_of, newest_clients, table_name
from quorate.kernel.errors import Refused, UsageError
from quorate.postgresql import urls
from quorate.postgresql.imports.clients import Place
from quorate.postgresql.imports.copy import Import
from quorate.postgresql.imports.source import Facts
from quorate.postgresql.imports.staging import Staging
from quorate.postgresql.moves.beginning import LiveImport
from quorate.postgresql.moves.connections import (
    NOTICES_SILENCE,
    addresses_of,
    completed,
    parse_connection,
    parse_keywords,
    title_of,
)
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.obstacles import SOURCE_VERSION_MIN, of_room
from quorate.postgresql.moves.record import Plan, Scope
from quorate.postgresql.session import NO_TIMEOUTS, SqlFailed, quoted_text

# The source keeps the WAL that is written while its largest table is copied. For 100 GB at 30 MB/s and 5 MB/s of WAL,
# that is 17 GB. A disk that a database fills to 70 % has four times this share free.
_WAL_SHARE: Final = 0.1
_WAL_BYTES_MIN: Final = 2 << 30


@dataclass(frozen=True, kw_only=True)
class LiveOptions:
    """Those of the command that only a move has."""

    only_checks: bool
    redirects: bool
    is_one_way: bool
    way_back: str
    wal_limit: str
    pause_s_max: float
    empty_tables: tuple[str, ...]


def import_live(
    access: Access,
    info: PostgresqlInfo,
    source: Place,
    facts: Facts,
    importer: Import,
    staging: Staging,
    options: LiveOptions,
) -> None:
    """Begin or continue a move, and print the settings for an application."""
    if facts.version < SOURCE_VERSION_MIN:
        raise Refused(f"--live needs PostgreSQL {SOURCE_VERSION_MIN} or later, and the source runs {facts.version}")
    infos = ask_infos(access)
    if old := [node for node, of_node in infos.items() if not of_node.watches_moves]:
        raise Refused(f"the nodes {sorted(old)} run a release that cannot watch a move; upgrade them")
    clients = newest_clients()
    with Link(clients, source) as link:
        login = completed(parse_connection(source.connection), link.used_values())
        # A timeout of the login would end the copy of a large table.
        login["options"] = f"{login.get('options', '')} {NO_TIMEOUTS}".strip()
        wal_bytes_max = _wal_bytes_max(link, options.wal_limit, facts)
    ports = [info.ports[node] for node in sorted(info.ports)]
    # The source has no file with our authority. With channel binding, the login proves the server too.
    tls = {"sslmode": "require", "channel_binding": "require"} if info.has_tls else {}
    given = parse_keywords(options.way_back)
    way_back = {**NOTICES_SILENCE, **hosts_of(ports[:1] if "host" in given else ports), **tls, **given}
    importer.introduce()
    LiveImport(
        cluster=cluster_of(access, info, clients, options.pause_s_max),
        importer=importer,
        staging=staging,
        login=login,
        cluster_title=title_of({"dbname": staging.database, **hosts_of(ports)}),
        scope=Scope(*importer.exclusions, tuple(sorted(map(table_name, options.empty_tables)))),
        plan=Plan(wal_bytes_max, {} if options.is_one_way else way_back),
        has_wal_limit=bool(options.wal_limit),
        redirects=options.redirects,
        size_bytes=importer.size_bytes,
        free_bytes=least_free_bytes(info, infos),
        silent_nodes=tuple(node for node in sorted(info.ports) if node not in infos),
        report=partial(echo, err=True),
        print_sql=echo,
    ).run(only_checks=options.only_checks)
    if options.only_checks:
        return
    shares_login = options.redirects and staging.owner == login["user"] and "password" in login
    password = login["password"] if shares_login else secrets.token_hex(16)
    is_new = staging.maybe_give_password(password)
    if shares_login and is_new:
        echo(f"The role {staging.owner} has got its password from the source, so replace PASSWORD by that.", err=True)
        password = "PASSWORD"
    print_settings(info, staging.database, staging.owner, password if is_new else "", authority_of(access, info))
    if options.redirects:
        _print_redirect(login, info, staging)


def ask_infos(access: Access) -> dict[int, PostgresqlInfo]:
    """Return what each node that answers says about PostgreSQL."""
    return {node: parsed_info(status["postgresql"]) for node, status in ask_all(access).items()}


def least_free_bytes(info: PostgresqlInfo, infos: dict[int, PostgresqlInfo]) -> int:
    """Return the room of the fullest member that has answered."""
    return min(infos[node].free_bytes for node in info.members if node in infos)


def require_room(size_bytes: int, free_bytes: int) -> None:
    """Raise Refused for a copy that would fill a disk, which makes all databases of the cluster read-only."""
    if obstacle := next(of_room(size_bytes, free_bytes), None):
        raise Refused(f"nothing was changed, because {obstacle.text}")


def _wal_bytes_max(source: Link, text: str, facts: Facts) -> int:
    if not text:
        return max(_WAL_BYTES_MIN, round(_WAL_SHARE * facts.size_bytes))
    try:
        size_bytes: int = source.value(f"SELECT pg_size_bytes({quoted_text(text)})")
    except SqlFailed as cause:
        if cause.is_passing:
            raise
        size_bytes = 0
    if size_bytes < 1 << 20:
        raise UsageError(f"--wal-limit must be a size of at least 1MB, such as 20GB, got {text!r}")
    return size_bytes


def _print_redirect(login: dict[str, str], info: PostgresqlInfo, staging: Staging) -> None:
    """One URL has one login and one set of options for TLS."""
    options = {"target_session_attrs": "read-write", **NOTICES_SILENCE}
    if "sslmode" in login:
        options["sslmode"] = login["sslmode"]
    echo(
        "\n# Until the move is finished, this URL leads to the side that takes the writes. Deploy it before the switch."
    )
    echo(f"# The role {staging.owner} needs one password on both sides.")
    if login.get("sslmode", "").startswith("verify"):
        options["sslrootcert"] = "FILE_WITH_THE_AUTHORITIES_OF_BOTH_SIDES"
    elif info.has_tls:
        echo("# Like the source's URL, it checks no certificate. If the source has one, add sslmode=verify-full, and")
        echo("# as sslrootcert a file with the authorities of both sides.")
    addresses = [*(quote(address, safe=":[]") for address in addresses_of(login)), *info.ports.values()]
    url = urls.libpq_url(f"{staging.owner}:PASSWORD", addresses, staging.database, options)
    echo(f'MOVING_DATABASE_URL="{url}"')
