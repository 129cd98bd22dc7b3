"""`quorate backup restore-table`: a table of PostgreSQL from before its DROP or TRUNCATE, beside the live one."""

import time
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final

import typer

from quorate.cli.access import Access, for_admin
from quorate.cli.backup_options import (
    TIME,
    BackupKey,
    EarlierBase,
    PostgresqlPrograms,
    RepositoryArgument,
    open_timeline,
    parse_time,
)
from quorate.cli.backup_postgresql import past_copy
from quorate.cli.output import echo
from quorate.kernel.errors import Refused, UsageError

if TYPE_CHECKING:
    from quorate.node.backups import Repository
    from quorate.postgresql.session import Session

_BEFORE: Final = f"Take the rows before {TIME}. Default: before its last DROP or TRUNCATE."
_ARCHIVE_WAIT_S: Final = 90


@for_admin
def restore_table(
    access: Access,
    location: RepositoryArgument,
    database: Annotated[str, typer.Option(help="The database of PostgreSQL.")],
    table: Annotated[str, typer.Option(help="Its name as in SQL; without a schema, in `public`.")],
    before: Annotated[str | None, typer.Option(help=_BEFORE)] = None,
    into: Annotated[str, typer.Option(help="The new schema that gets the table.")] = "restored",
    backup_key: BackupKey = "",
    postgresql_programs: PostgresqlPrograms = "",
    base: EarlierBase = None,
) -> None:
    """Bring a table of PostgreSQL with its partitions back into a new schema, and compare its rows."""
    from quorate.cli.postgresql_access import authority_of, check_name, current_info, superuser_session
    from quorate.cli.postgresql_live_import import ask_infos, least_free_bytes, require_room
    from quorate.node.backups.postgresql.table_copy import TableCopy
    from quorate.postgresql.session import Session

    check_name("--into", into)
    before_us, info = parse_time(before), current_info(access)
    with superuser_session(access, info, database) as live:
        schema, name = _parts_of(live, table)
        if into == schema or live.value(f"SELECT 1 FROM pg_namespace WHERE nspname = '{into}'"):
            raise UsageError(f"--into must name a new schema, but {into} is in use; give another name")
        if before_us is None:
            before_us = _last_removal_us(open_timeline(location, backup_key).repository, live, schema, name)
    with (
        past_copy(location, backup_key, before_us, database, postgresql_programs, base) as (copy, _state),
        Session(replace(copy.login, database=database), None) as past,
        superuser_session(access, info := current_info(access), database) as probe,
        Session(probe.login, None) as live,
    ):
        names = {"schema": schema, "name": name, "new_schema": into}
        for line in TableCopy(
            programs=copy.programs,
            past=past,
            live=live,
            authority=authority_of(access, info),
            require_room=lambda size_bytes: require_room(size_bytes, least_free_bytes(info, ask_infos(access))),
            **names,
        ).run():
            echo(line)


def _parts_of(live: "Session", table: str) -> tuple[str, str]:
    from quorate.postgresql.session import SqlFailed, quoted_text

    try:
        parts = [part for (part,) in live.rows(f"SELECT unnest(parse_ident({quoted_text(table)}))::name")]
    except SqlFailed as cause:
        if cause.is_passing:
            raise
        parts = []
    if len(parts) not in (1, 2):
        raise UsageError(f"--table must be NAME or SCHEMA.NAME, with double quotes as in SQL, got {table!r}")
    return parts[0] if len(parts) == 2 else "public", parts[-1]


def _last_removal_us(repository: "Repository", live: "Session", schema: str, name: str) -> int:
    from quorate.node.backups.postgresql.archive import Archive
    from quorate.node.backups.postgresql.removals import find_removal, search_for
    from quorate.node.backups.repository import to_date
    from quorate.postgresql.positions import parse_lsn

    search = search_for(live, schema, name)
    # The commit makes even an idle cluster archive its WAL.
    [(_id, lsn, system_id)] = live.rows(
        "SELECT txid_current(), pg_current_wal_lsn(), (pg_control_system()).system_identifier"
    )
    for waited_s in range(_ARCHIVE_WAIT_S):
        _backup, last = (archive := Archive(repository)).around(None)
        if last.system.id != int(system_id):
            raise UsageError("the newest backup in this repository has another PostgreSQL; check it, or give --before")
        if last.lsn >= parse_lsn(lsn):
            removal = find_removal(archive, search)
            echo(f"the last {removal.statement} of {schema}.{name} has committed at {to_date(removal.time_us)}")
            return removal.time_us
        if not waited_s:
            echo("waiting until the newest WAL is archived", err=True)
        time.sleep(1)
    raise Refused(f"the archive ends at {to_date(last.time_us)}, so it may lack the last DROP; give --before")
