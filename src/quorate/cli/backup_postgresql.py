"""`quorate backup open`: a private copy of PostgreSQL as it was at a past time."""

import signal
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final
from urllib.parse import quote

import typer

from quorate.cli.backup_options import (
    TIME,
    BackupKey,
    EarlierBase,
    PostgresqlPrograms,
    RepositoryArgument,
    open_timeline,
    parse_time,
)
from quorate.cli.output import echo
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.node.backups.postgresql.archive import Archive
    from quorate.node.backups.repository import Repository

# By then, a cluster with the usual `log_every` has archived a commit.
_LAG_US_MAX: Final = 25_000_000


def open_(
    location: RepositoryArgument,
    before: Annotated[str | None, typer.Option(help=f"The rows before {TIME}. Default: the newest ones.")] = None,
    database: Annotated[str, typer.Option(help="The database in the URL. Default: print one URL for each.")] = "",
    port: Annotated[int, typer.Option(help="Its port on 127.0.0.1. Default: a free one.", min=0, max=65_535)] = 0,
    backup_key: BackupKey = "",
    postgresql_programs: PostgresqlPrograms = "",
    base: EarlierBase = None,
) -> None:
    """Run a private, read-only copy of PostgreSQL as of a past time, and print its URL. Ctrl-C deletes it."""
    from quorate.node import backups
    from quorate.node.backups.repository import to_date

    now_us, before_us = time.time_ns() // 1_000, parse_time(before)
    if before_us is not None and before_us > now_us + _LAG_US_MAX:
        raise UsageError(f"--before is in the future: it is {to_date(now_us)} now, got {to_date(before_us)}")
    archive = _covering(open_timeline(location, backup_key).repository, before_us)
    backup, moment = archive.around(before_us)
    if base is not None:
        backup = archive.with_base_of(backup, base)
    if before_us is not None and moment.commit_us < before_us:
        echo(f"warning: the archive has no commit between {to_date(moment.commit_us)} and that time", err=True)
        before_us = None
    programs = backups.find_programs(postgresql_programs, moment)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the temporary data
    with backups.private_copy(programs, archive, backup, moment, before_us=before_us, port=port) as copy:
        if database and database not in copy.databases:
            raise UsageError(
                f"at that time the databases were {', '.join(copy.databases)}, got {database!r}. For a dropped one, "
                "give a time before its DROP DATABASE began"
            )
        state = f"as of {to_date(moment.time_us)}" if before_us is None else f"before {to_date(before_us)}"
        echo(f"PostgreSQL {moment.system.version} {state}; read-only. Ctrl-C stops and deletes this copy.", err=True)
        for name in [database] if database else copy.databases:
            echo(f"{copy.url}/{quote(name, safe='')}")
        with suppress(KeyboardInterrupt):
            copy.wait()


def _covering(repository: "Repository", time_us: int | None) -> "Archive":
    """Wait for the WAL of a time that is only seconds ago."""
    from quorate.node.backups.postgresql.archive import Archive

    archive = first = Archive(repository)
    while time_us is not None and time.time_ns() // 1_000 < time_us + _LAG_US_MAX:
        if archive.around(time_us)[1].commit_us >= time_us:
            break
        if archive is first:
            echo("waiting until the WAL of that time is archived", err=True)
        time.sleep(1)
        archive = Archive(repository)
    return archive
