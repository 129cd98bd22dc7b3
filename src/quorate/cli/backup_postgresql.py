"""`quorate backup open`: a private copy of PostgreSQL as it was at a past time."""

import math
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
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
from quorate.cli.backup_reach import advice_for, heading, require_wal
from quorate.cli.output import echo
from quorate.kernel.errors import Corrupt, UsageError

if TYPE_CHECKING:
    from quorate.node.backups.postgresql.archive import Archive
    from quorate.node.backups.postgresql.formats import Moment
    from quorate.node.backups.postgresql.founding import PrivateCopy
    from quorate.node.backups.repository import Backup, Repository
    from quorate.node.backups.timeline import Point, Timeline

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
    with past_copy(location, backup_key, parse_time(before), database, postgresql_programs, base, port) as (
        copy,
        state,
    ):
        echo(f"{state}; read-only. Ctrl-C stops and deletes this copy.", err=True)
        for name in [database] if database else copy.databases:
            echo(f"{copy.url}/{quote(name, safe='')}")
        with suppress(KeyboardInterrupt):
            copy.wait()


@contextmanager
def past_copy(
    location: str, key_file: str, before_us: int | None, database: str, folder: str, base: int | None, port: int = 0
) -> Iterator[tuple["PrivateCopy", str]]:
    """Run PostgreSQL as it was before a time; yield it, and its state in words. `folder` has the programs."""
    from quorate.node import backups
    from quorate.node.backups.repository import to_date

    now_us = time.time_ns() // 1_000
    if before_us is not None and before_us > now_us + _LAG_US_MAX:
        raise UsageError(f"--before is in the future: it is {to_date(now_us)} now, got {to_date(before_us)}")
    timeline = open_timeline(location, key_file, before_us)
    archive = _covering(timeline.repository, before_us)
    backup, moment = archive.around(before_us)
    wanted_us = math.inf if before_us is None else before_us
    if moment.commit_us < wanted_us:
        _require_end_of_archive(timeline, backup, moment, before_us)
        before_us = None
    require_wal(timeline, backup, moment, _option_for)
    echo(heading(backup, wanted_us, before_us or moment.time_us), err=True)
    if base is not None:
        backup = archive.with_base_of(backup, base)
    programs = backups.find_programs(folder, moment)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the temporary data
    with backups.private_copy(programs, archive, backup, moment, before_us=before_us, port=port) as copy:
        if database and database not in copy.databases:
            raise UsageError(
                f"at that time the databases were {', '.join(copy.databases)}, got {database!r}. For a dropped one, "
                "give a time before its DROP DATABASE began"
            )
        state = f"as of {to_date(moment.time_us)}" if before_us is None else f"before {to_date(before_us)}"
        yield copy, f"PostgreSQL {moment.system.version} {state}"


def _option_for(point: "Point") -> str:
    from quorate.node.backups.repository import to_date

    assert point.moment is not None, "it has WAL"
    return f"--before {to_date(point.moment.commit_us)}"


def _require_end_of_archive(timeline: "Timeline", backup: "Backup", moment: "Moment", before_us: int | None) -> None:
    """Raise UsageError or Corrupt unless a moment, which is earlier than was wanted, is the last one that was taken."""
    from quorate.node.backups import Point, reach
    from quorate.node.backups.postgresql.archive import MOMENT_AGE_US_MAX
    from quorate.node.backups.repository import to_date

    advice, last = advice_for(f"--before {to_date(moment.commit_us)}"), to_date(moment.commit_us)
    if before_us is not None:
        gap = f"{to_date(before_us)} is in a gap: PostgreSQL can be opened up to {last}"
        if (following := timeline.archive.following(backup)) and following.postgresql:
            raise UsageError(f"{gap}, and again from {to_date(following.postgresql.moment.commit_us)}. {advice}")
        if before_us - moment.commit_us > MOMENT_AGE_US_MAX:
            raise UsageError(f"{gap}. {advice}")
    try:
        wanted = Point(backup, before_us or math.inf)
        reach.require_no_loss(timeline, wanted, wanted._replace(moment=moment))
    except Corrupt as cause:
        raise Corrupt(f"{cause}. {advice}") from cause
    if before_us is not None:
        echo(f"warning: the archive ends at {last}, so this copy lacks any later commit", err=True)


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
