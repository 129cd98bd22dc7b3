"""`quorate backup restore-table`: a table of PostgreSQL from before its DROP or TRUNCATE, beside the live one."""

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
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
    from quorate.node.backups.postgresql.archive import Archive
    from quorate.postgresql.programs import Programs
    from quorate.postgresql.session import Session
    from quorate.postgresql.wal_catalogs import RemovalSearch

# The programs of a private copy, and a session of its database.
type _Past = tuple[Programs, Session]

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
    from quorate.node.backups.postgresql.removals import search_for
    from quorate.node.backups.postgresql.table_copy import TableCopy
    from quorate.postgresql.session import Session

    @contextmanager
    def open_before(time_us: int) -> Iterator[_Past]:
        with (
            past_copy(location, backup_key, time_us, database, postgresql_programs, base) as (copy, _state),
            Session(replace(copy.login, database=database), None) as session,
        ):
            yield copy.programs, session

    check_name("--into", into)
    before_us, info = parse_time(before), current_info(access)
    with superuser_session(access, info, database) as live:
        schema, name = _parts_of(live, table)
        if into == schema or live.value(f"SELECT 1 FROM pg_namespace WHERE nspname = '{into}'"):
            raise UsageError(f"--into must name a new schema, but {into} is in use; give another name")
        if before_us is None:
            search = search_for(live, schema, name)
            archive = _current_archive(open_timeline(location, backup_key).repository, live)
            opened = _before_last_removal(archive, search, schema, name, open_before)
        else:
            opened = open_before(before_us)
    with (
        opened as (programs, past),
        superuser_session(access, info := current_info(access), database) as probe,
        Session(probe.login, None) as live,
    ):
        names = {"schema": schema, "name": name, "new_schema": into}
        for line in TableCopy(
            programs=programs,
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


@contextmanager
def _before_last_removal(
    archive: "Archive",
    search: "RemovalSearch",
    schema: str,
    name: str,
    open_before: Callable[[int], AbstractContextManager[_Past]],
) -> Iterator[_Past]:
    """If a copy refutes the search, the next one begins with the files of that copy, and so finds an earlier commit."""
    from quorate.node.backups.postgresql.removals import find_removal, search_for
    from quorate.node.backups.repository import to_date

    while True:
        removal = find_removal(archive, search)
        date = to_date(removal.time_us)
        with open_before(removal.time_us) as (programs, past):
            search = search_for(past, schema, name)
            if not removal.is_refuted_by(search.leaves):
                echo(f"the last {removal.statement} of {schema}.{name} has committed at {date}")
                yield programs, past
                return
        echo(f"the commit at {date} has not emptied the table, so the search goes on", err=True)


def _current_archive(repository: "Repository", live: "Session") -> "Archive":
    """Wait until it has all commits up to now."""
    from quorate.node.backups.postgresql.archive import Archive
    from quorate.node.backups.repository import to_date
    from quorate.postgresql.positions import parse_lsn

    # The commit makes even an idle cluster archive its WAL.
    [(_id, lsn, system_id)] = live.rows(
        "SELECT txid_current(), pg_current_wal_lsn(), (pg_control_system()).system_identifier"
    )
    for waited_s in range(_ARCHIVE_WAIT_S):
        _backup, last = (archive := Archive(repository)).around(None)
        if last.system.id != int(system_id):
            raise UsageError("the newest backup in this repository has another PostgreSQL; check it, or give --before")
        if last.lsn >= parse_lsn(lsn):
            return archive
        if not waited_s:
            echo("waiting until the newest WAL is archived", err=True)
        time.sleep(1)
    raise Refused(f"the archive ends at {to_date(last.time_us)}, so it may lack the last DROP; give --before")
