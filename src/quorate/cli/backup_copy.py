"""`quorate backup copy`: brings one database, queue, bucket or prefix back under a new name, or clones it."""

import asyncio
import signal
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, closing, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple, TypeAlias, cast

import typer

from quorate.cli.access import Access, for_clients
from quorate.cli.backup_options import TIME, BackupKey, RepositoryArgument, covering, open_repository, parse_time
from quorate.cli.output import echo
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.client import RemoteExecutor
    from quorate.sql import Database

_TIMEOUT_S: Final = 60
_Past: TypeAlias = Callable[[int | str, bytes], AbstractAsyncContextManager[str]]
"""Serves the earlier keys with a prefix in a numbered database or a keyspace, and yields their URL."""


class PastState(NamedTuple):
    """A state in a repository, as the options name it. Without a time, it is the latest one."""

    access: Access
    location: str
    backup_key: str
    before_us: int | None
    before_index: int | None
    group: int
    backup: int | None

    def serving(self, place: int | str, start: bytes) -> AbstractAsyncContextManager[str]:
        """See `_Past`."""
        from quorate.node import backups

        timeline = backups.Timeline(open_repository(self.location, self.backup_key))
        if self.backup is not None:
            point = timeline.of_backup(self.backup)
        elif self.before_index is not None:
            point = timeline.before_index(self.group, self.before_index)
        else:
            time_us = time.time_ns() // 1_000 + 1_000 if self.before_us is None else self.before_us
            timeline = covering(timeline, time_us, access=self.access)
            point = timeline.before(time_us)
        return backups.serving(timeline, point, place, start, echo)


@for_clients
def copy(
    access: Access,
    to: Annotated[str, typer.Option(help="The new name or prefix.")],
    location: RepositoryArgument = "",
    database: Annotated[str | None, typer.Option(help="Copy this SQL database.")] = None,
    queue: Annotated[str | None, typer.Option(help="Copy this queue.")] = None,
    bucket: Annotated[str | None, typer.Option(help="Copy this bucket of objects.")] = None,
    prefix: Annotated[str | None, typer.Option(help="Copy the keys with this prefix.")] = None,
    before: Annotated[str | None, typer.Option(help=f"Copy the state before {TIME}. Default: now.")] = None,
    before_index: Annotated[int | None, typer.Option(help="Copy the state before this entry of the log.")] = None,
    group: Annotated[int, typer.Option(help="The group of --before-index.")] = 1,
    backup: Annotated[int | None, typer.Option(help="Copy from this backup without the log.")] = None,
    keyspace: Annotated[str, typer.Option(help="The keyspace of the SQL database or the prefix.")] = "",
    db: Annotated[int, typer.Option(help="The numbered database of the prefix.", min=0, max=15)] = 0,
    replace: Annotated[bool, typer.Option("--replace", help="Overwrite what has the new name.")] = False,
    backup_key: BackupKey = "",
) -> None:
    """Copy one database, queue, bucket or prefix as of a time into the running cluster, under a new name."""
    kinds = {"database": database, "queue": queue, "bucket": bucket, "prefix": prefix}
    if len(chosen := [(kind, name) for kind, name in kinds.items() if name is not None]) != 1:
        raise UsageError("give one of --database, --queue, --bucket and --prefix")
    if (time_count := 3 - [before, before_index, backup].count(None)) > 1:
        raise UsageError("give at most one of --before, --before-index and --backup")
    [(kind, name)], before_us = chosen, parse_time(before)
    keyspace = "" if keyspace == "default" else keyspace
    if (db and (keyspace or kind != "prefix")) or (keyspace and kind in ("queue", "bucket")):
        raise UsageError("--keyspace is for a database or prefix, and --db for a prefix without --keyspace")
    if to == name or (kind == "prefix" and replace and name.startswith(to)):
        raise UsageError(f"--to must be a new name, so that the {kind} {name!r} stays as it is")
    is_clone = kind == "database" and not time_count
    if not (location or is_clone):
        raise UsageError("give the REPOSITORY, or set QUORATE_BACKUPS; only the clone of a database needs none")

    past = PastState(access, location, backup_key, before_us, before_index, group, backup).serving
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the temporary data
    if kind == "database":
        amount = f"{_copy_database(access, name, to, keyspace, None if is_clone else past, replaces=replace):,} bytes"
    else:
        amount = f"{asyncio.run(_copy_keys(access, kind, (name, to), keyspace or db, past, replaces=replace)):,} keys"
    echo(f"copied the {kind} {name!r} to {to!r}: {amount}")


def replace_and_report(source: "Database", target: "Database", progress: Callable[[int, int], object]) -> None:
    """Replace a database, and say what that has discarded."""
    from quorate.sql import _undo

    count, notes = _undo.replace_database(source, target, progress)
    if count is None:
        echo(f"later commits discarded: unknown, because {source.name!r} is not an unchanged copy of {target.name!r}")
    else:
        echo(f"later commits discarded: {count:,}")
    echo("ids and sequences continue; waiting jobs may refer to rows that are gone")
    for note in notes:
        echo(f"note: {note}")


def _copy_database(access: Access, name: str, to: str, keyspace: str, past: _Past | None, *, replaces: bool) -> int:
    from quorate.api import connect_sync
    from quorate.cli.sql_databases import opened, size_bytes
    from quorate.node import backups
    from quorate.sql import _undo
    from quorate.sql.files import copy_database
    from quorate.sqlbase.core import Layout

    start, progress = Layout(name).prefix, backups.Progress(partial(echo, err=True))

    def report(done_bytes: int, total_bytes: int) -> None:
        progress.tell("copying", done_bytes, total_bytes, "bytes")

    def copy_from(url: str | None) -> int:
        """Copy from the node with a URL, or from the cluster itself if it is empty. With None, only check the name."""
        with opened(db, to, keyspace, access) as target:
            if not replaces and size_bytes(target):
                raise UsageError(f"the database {to!r} exists; choose another name, or overwrite it with --replace")
            if url is None:
                return 0
            with connect_sync(url) if url else nullcontext(db) as old, opened(old, name, keyspace, access) as source:
                if not size_bytes(source):
                    raise UsageError(f"there is no database {name!r}{url and ' at that time'}; nothing was written")
                if size_bytes(target):
                    replace_and_report(source, target, report)
                else:
                    copy_database(source, target, report)
                _undo.note_origin(source, target)
            return size_bytes(target)

    async def copy_past(node: AbstractAsyncContextManager[str]) -> int:
        async with node as url:
            return await asyncio.to_thread(copy_from, url)

    with access.connect_sync() as db:
        copy_from(None)
        return copy_from("") if past is None else asyncio.run(copy_past(past(keyspace or 0, start)))


async def _copy_keys(
    access: Access, kind: str, names: tuple[str, str], place: int | str, past: _Past, *, replaces: bool
) -> int:
    from quorate.api import connect
    from quorate.node import transfer

    old, new = (transfer.Selection.of(kind, name, place) for name in names)
    async with access.connect() as db:
        if kind != "prefix":
            (db.queue if kind == "queue" else db.objects)(names[1])  # checks the name
        await db.executor.admin([b"STATUS"])
        if not replaces:
            await transfer.require_unused(cast("RemoteExecutor", db.executor), new)
    async with (
        past(place, old.prefixes[0] if kind == "prefix" else b"quorate:") as url,
        connect(url, timeout=_TIMEOUT_S) as earlier,
        access.connect(timeout=_TIMEOUT_S) as db,
    ):
        source, target = (cast("RemoteExecutor", one.executor) for one in (earlier, db))
        with closing(transfer.new_report(echo, partial(echo, err=True))) as report:
            return await transfer.copy_renamed(source, old, target, new, report, replaces=replaces)
