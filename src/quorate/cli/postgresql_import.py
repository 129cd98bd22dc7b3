"""`quorate postgresql import`: copies a database from another PostgreSQL."""

import contextlib
from functools import partial
from typing import Annotated, Final

import typer

from quorate.base.common.backend import PostgresqlInfo
from quorate.cli.access import Access, for_new_database
from quorate.cli.output import echo
from quorate.cli.postgresql_access import (
    ask_info,
    authority_of,
    check_name,
    check_names,
    print_settings,
    superuser_session,
)
from quorate.cli.postgresql_live_import import LiveOptions, ask_infos, import_live, least_free_bytes, require_room
from quorate.cli.postgresql_move import newest_clients
from quorate.kernel.errors import Refused, UsageError
from quorate.postgresql.imports.clients import Clients, Place, choose_clients, installed_clients
from quorate.postgresql.imports.copy import Import
from quorate.postgresql.imports.source import Facts, read_facts, source_at
from quorate.postgresql.imports.staging import Staging
from quorate.postgresql.moves.functions import of_functions
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.obstacles import SOURCE_VERSION_MIN, of_room, remedies_of
from quorate.postgresql.moves.record import Scope
from quorate.postgresql.moves.samples import rehearse
from quorate.postgresql.moves.table_locks import PAUSE_S_MAX

_CHECK: Final = "Only rehearse, and print the obstacles and their remedies."
_REDIRECT: Final = "With --live: make one URL lead to the side that takes the writes."
_ONE_WAY: Final = "With --live: accept that there is no way back."
_WAY_BACK: Final = 'With --live: how the source reaches the cluster, as in "host=a,b,c port=5432".'
_WAL_LIMIT: Final = "With --live: the most WAL that the source keeps. Default: 10 % of its size, and at least 2GB."
_PAUSE_LIMIT: Final = "With --live: the most seconds for which the writers of a table may wait."
_WITHOUT_ROWS: Final = "With --live: a table that moves without its rows; may be repeated."


@for_new_database
def import_(
    url: Annotated[str, typer.Argument(help="The source, as postgresql://user@host/database or key=value.")],
    access: Access,
    name: Annotated[str, typer.Option(help="The name of the new database. Default: that of the source.")] = "",
    owner: Annotated[str, typer.Option(help="The role that owns it, new or existing. Default: the same name.")] = "",
    exclude_schema: Annotated[list[str] | None, typer.Option(help="A schema to leave out; may be repeated.")] = None,
    exclude_extension: Annotated[
        list[str] | None, typer.Option(help="An extension to leave out; may be repeated.")
    ] = None,
    bypass_row_security: Annotated[
        bool, typer.Option("--bypass-row-security", help="Accept that policies do not apply to the new owner.")
    ] = False,
    stale_search: Annotated[
        bool, typer.Option("--stale-search", help="Accept that you must compute columns of text search again.")
    ] = False,
    live: Annotated[bool, typer.Option("--live", help="Copy while the source is used, and then follow it.")] = False,
    check: Annotated[bool, typer.Option("--check", help=_CHECK)] = False,
    redirect: Annotated[bool, typer.Option("--redirect", help=_REDIRECT)] = False,
    one_way: Annotated[bool, typer.Option("--one-way", help=_ONE_WAY)] = False,
    way_back: Annotated[str, typer.Option(help=_WAY_BACK)] = "",
    wal_limit: Annotated[str, typer.Option(help=_WAL_LIMIT)] = "",
    without_rows: Annotated[list[str] | None, typer.Option(help=_WITHOUT_ROWS)] = None,
    pause_limit: Annotated[float, typer.Option(help=_PAUSE_LIMIT, min=0.1)] = PAUSE_S_MAX,
) -> None:
    """Copy a database from another PostgreSQL, compare the copy, and print the settings for an application."""
    if not live and any((redirect, one_way, way_back, wal_limit, without_rows)):
        raise UsageError("--redirect, --one-way, --way-back, --wal-limit and --without-rows need --live")
    source = source_at(url)
    _status, info = ask_info(access)
    with superuser_session(access, info, "postgres") as session:
        superuser = session.login
    facts, clients = _examine(source, info.version)
    if redirect:
        _require_usable_name(facts.database.datname)
    name = name or facts.database.datname
    owner = owner or name
    try:
        check_names(database=name, owner=owner)
    except UsageError as cause:
        raise UsageError(f"{cause}; --name gives the copy another name than the source") from None
    authority = authority_of(access, info)
    staging = Staging(superuser, authority, database=name, owner=owner)
    importer = Import(
        clients,
        source,
        facts,
        staging,
        partial(echo, err=True),
        excluded_schemas=exclude_schema or (),
        excluded_extensions=exclude_extension or (),
        may_bypass_row_security=bypass_row_security,
        may_have_stale_search=stale_search,
    )
    if check and not live:
        _check(source, importer, staging, size_bytes=importer.size_bytes, free_bytes=_free_bytes(access, info, staging))
        return
    if not live:
        require_room(importer.size_bytes, _free_bytes(access, info, staging))
        print_settings(info, name, owner, importer.run(), authority)
        return
    options = LiveOptions(
        only_checks=check,
        redirects=redirect,
        is_one_way=one_way,
        way_back=way_back,
        wal_limit=wal_limit,
        pause_s_max=pause_limit,
        empty_tables=tuple(without_rows or ()),
    )
    import_live(access, info, source, facts, importer, staging, options)


def _free_bytes(access: Access, info: PostgresqlInfo, staging: Staging) -> int:
    with staging.control:
        return least_free_bytes(info, ask_infos(access)) + staging.leftover_bytes()


def _check(source: Place, importer: Import, staging: Staging, *, size_bytes: int, free_bytes: int) -> None:
    """Raise Refused after the obstacles of a plain import."""
    importer.introduce()
    scope = Scope(*importer.exclusions)
    with Link(newest_clients(), source) as link:
        has_rehearsed_rows = link.version >= SOURCE_VERSION_MIN
        found = [*of_functions(link, scope)] if has_rehearsed_rows else []
        found += rehearse(importer, link, staging, scope, found)
    found += of_room(size_bytes, free_bytes)
    for obstacle in found:
        echo(f"obstacle: {obstacle.text}", err=True)
    importer.report_expected_time()
    for line in remedies_of(found):
        echo(line)
    if found:
        raise Refused("nothing was changed. Remove the obstacles above, and repeat the command")
    limit = f" in the schema; its rows and functions were not rehearsed, which needs PostgreSQL {SOURCE_VERSION_MIN}"
    echo("no obstacles" if has_rehearsed_rows else f"no obstacles{limit}", err=True)


def _require_usable_name(name: str) -> None:
    """Raise UsageError if no database of the cluster can have the name of the source."""
    with contextlib.suppress(UsageError):
        check_name("the name", name)
        if name != "postgres":
            return
    raise UsageError(
        f"--redirect needs one name on both sides, and no copy can be called {name}. Leave it out, and give --name "
        "and --owner; the application then needs the new address after the switch"
    )


def _examine(source: Place, version: int) -> tuple[Facts, Clients]:
    """Return what the source is, and the programs that copy it to a cluster with a version."""
    installed = installed_clients()
    facts = read_facts(installed[-1], source)
    if facts.version > version:
        raise Refused(
            f"the source runs PostgreSQL {facts.version}, and the cluster only {version}; "
            f"first run `quorate postgresql upgrade {facts.version}`"
        )
    return facts, choose_clients(installed, source_version=facts.version, target_version=version)
