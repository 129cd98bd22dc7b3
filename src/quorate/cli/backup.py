"""Commands for backups: of all data to a repository, and of one keyspace in ranges or one node to a file."""

import asyncio
import functools
import signal
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, cast

import msgspec
import typer

from quorate.cli import data
from quorate.cli.access import Access, for_admin, for_clients
from quorate.cli.arguments import check_paths
from quorate.cli.output import echo
from quorate.kernel.errors import DiskError, DiskFull, QuorateError, UsageError

if TYPE_CHECKING:
    from quorate.api import backups
    from quorate.client import RemoteExecutor

app = typer.Typer(help="Back up a cluster, stopped nodes or an embedded store; restore to a point in time.")

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TIME: Final = "a commit time, or a time with a zone such as 2026-05-01T12:00:00Z"
_SCHEDULE: Final = 'an interval such as 6h, or a cron expression in UTC such as "0 3 * * *"'
_KEEP: Final = "Remove what is not needed to restore this much of the past, such as 7d."
_Location = Annotated[str, typer.Argument(metavar="REPOSITORY", help="A directory, or s3://bucket/prefix.")]
_Keep = Annotated[str | None, typer.Option(help=_KEEP)]


_FROM: Final = (
    "Back up a stopped node or a closed embedded store instead: its data directory, its TOML file, "
    "or a file of `pack`. Repeat for each node."
)


@for_admin
def _create(
    access: Access,
    location: _Location,
    keep: _Keep = None,
    full: Annotated[bool, typer.Option("--full", help="Share no data with earlier backups.")] = False,
    sources: Annotated[list[Path] | None, typer.Option("--from", help=_FROM)] = None,
    partial: Annotated[bool, typer.Option("--partial", help="With --from: leave out keys that no node has.")] = False,
) -> None:
    """Back up all data of a running cluster, or of stopped nodes. Only the keys that changed are stored."""
    if partial and not sources:
        raise UsageError("--partial needs --from")
    _archive(access, location, keep, lambda archiver: archiver.create(is_full=full))


@app.command("create")
@functools.wraps(_create)
def create(**values: Any) -> None:
    """Run `_create`; with --from, work without the login that it needs."""
    from quorate.api import backups
    from quorate.services import to_seconds

    if not values["sources"]:
        _create(**values)
        return
    keep_s = None if values["keep"] is None else to_seconds(values["keep"], "--keep")
    repository, sources = _repository(values["location"]), list(map(Path, values["sources"]))
    backup = backups.back_up_stopped(sources, repository, echo, is_full=values["full"], is_partial=values["partial"])
    if keep_s is not None:
        repository.prune(backup.cluster.time_us - round(keep_s * 1e6))


@app.command()
@for_admin
def follow(
    access: Access,
    location: _Location,
    every: Annotated[str, typer.Option(help=f"When to create backups: {_SCHEDULE}.")] = "6h",
    keep: _Keep = None,
    interval: Annotated[float, typer.Option(help="Seconds between two copies of the log.", min=0.1, max=60)] = 10,
) -> None:
    """Archive the log and create backups until stopped, so that any point in time can be restored."""
    from quorate.runtime import unblock_output

    unblock_output()
    next_backup = _schedule(every)
    _archive(access, location, keep, lambda archiver: archiver.follow(next_backup, interval))


@app.command("list")
def list_(location: _Location) -> None:
    """Show the backups, the times that can be restored, and the gaps."""
    for line in _timeline(location).describe():
        echo(line)


@app.command()
def search(location: _Location, word: Annotated[str, typer.Argument(help="Such as FLUSHALL, or a key.")]) -> None:
    """Show the time and index of archived commands that contain a word (exit status 1: not found)."""
    line = ""
    for line in _timeline(location).search(word.encode()):
        echo(line)
    raise typer.Exit(0 if line else 1)


@app.command()
def verify(location: _Location) -> None:
    """Check that all backups are complete and undamaged (exit status 1: damaged)."""
    problems = list(_timeline(location).problems())
    echo("\n".join(problems) or "all backups are complete, and all checksums match")
    raise typer.Exit(1 if problems else 0)


@app.command()
def prune(location: _Location, keep: Annotated[str, typer.Option(help=_KEEP)]) -> None:
    """Remove old backups and their log. The newest backup always stays."""
    from quorate.services import to_seconds

    before_us = round((time.time() - to_seconds(keep, "--keep")) * 1e6)
    echo(f"backups removed: {_repository(location).prune(before_us)}")


@app.command()
def restore(
    location: _Location,
    directory: Annotated[Path | None, typer.Option("--dir", help="Write all nodes to this new directory.")] = None,
    config: Annotated[
        list[Path] | None, typer.Option(help="TOML file of a new node; repeat for each. Default: write files to --dir.")
    ] = None,
    before: Annotated[str | None, typer.Option(help=f"Restore the state before {_TIME}.")] = None,
    before_index: Annotated[int | None, typer.Option(help="Restore the state before this entry of the log.")] = None,
    group: Annotated[int, typer.Option(help="The group of --before-index.")] = 1,
    backup: Annotated[int | None, typer.Option(help="Restore this backup without the log.")] = None,
    port: Annotated[int, typer.Option(help="Without --config: the first Redis port.", min=1, max=65_000)] = 6380,
    embedded: Annotated[bool, typer.Option("--embedded", help="Make --dir a store for quorate.open.")] = False,
) -> None:
    """Create the directories of a new cluster; by default with the latest state."""
    from quorate.api import backups, load_config

    if [before, before_index, backup].count(None) < 2 or not (directory or config):
        raise UsageError("give --dir or --config, and at most one of --before, --before-index and --backup")
    if embedded and config:
        raise UsageError("--embedded needs --dir, and no --config")
    timeline = _timeline(location)
    if (before_us := _parse_time(before)) is not None:
        point = timeline.before(before_us)
    elif before_index is not None:
        point = timeline.before_index(group, before_index)
    else:
        point = timeline.latest() if backup is None else timeline.of_backup(backup)
    if directory and embedded:
        if (count := point.backup.cluster.layout.group_count) != 1:
            raise UsageError(f"an embedded store has one group, but the backup has {count}; restore it as a cluster")
        asyncio.run(backups.restore(timeline, point, [backups.embedded_config(point.backup.cluster, directory)], echo))
        echo(f"open {directory} with quorate.open and the same keyspaces; its backups need a new repository")
        return
    if directory and not config:
        with backups.local_configs(point.backup.cluster, directory.resolve(), port) as nodes:
            asyncio.run(backups.restore(timeline, point, nodes, echo))
        echo("warning: these files are for loopback and set no client password; for production, use --config")
        echo(f"start the cluster: quorate up --nodes {len(nodes)} --dir {directory}")
        return
    nodes = [load_config(path) for path in config or ()]
    if directory:
        nodes = [msgspec.structs.replace(one, data=str(directory / f"node-{one.node}")) for one in nodes]
    asyncio.run(backups.restore(timeline, point, nodes, echo))
    echo("\n".join(f"the data directory of node {one.node} is {one.data}" for one in nodes))
    echo("this is a new cluster: point your backups and restore tests to a new repository")


@app.command()
def test(
    location: _Location,
    every: Annotated[str | None, typer.Option(help=f"Repeat until stopped: {_SCHEDULE}.")] = None,
) -> None:
    """Restore to a temporary directory, start a node and compare digests (exit status 1: failed)."""
    from quorate.api import backups
    from quorate.runtime import unblock_output

    if next_test := _schedule(every) if every else None:
        unblock_output()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the temporary data
    while True:
        try:
            asyncio.run(backups.rehearse(_timeline(location), echo))
            echo("the restore test passed")
        except (QuorateError, OSError) as cause:
            if next_test is None and isinstance(cause, OSError | UsageError | DiskError | DiskFull):
                raise  # this says nothing about the backup
            echo(f"the restore test failed: {cause}", err=True)
            if next_test is None:
                raise typer.Exit(1) from cause
        if next_test is None:
            return
        time.sleep(max(0, next_test(time.time()) - time.time()))


app.command("pack")(data.save)
app.command("merge")(data.join)


def _repository(location: str) -> "backups.Repository":
    from quorate.api import backups

    return backups.Repository(backups.open_objects(location))


def _timeline(location: str) -> "backups.Timeline":
    from quorate.api import backups

    return backups.Timeline(_repository(location))


def _archive(
    access: Access, location: str, keep: str | None, work: Callable[["backups.Archiver"], Awaitable[object]]
) -> None:
    from quorate.api import backups, connect
    from quorate.services import to_seconds

    async def go(keep_s: float | None) -> None:
        async with connect(f"quorate://{access.at}", **access.login) as db:
            await work(backups.Archiver(cast("RemoteExecutor", db.executor), _repository(location), echo, keep_s))

    asyncio.run(go(None if keep is None else to_seconds(keep, "--keep")))


def _schedule(every: str) -> Callable[[float], float]:
    """Return a function from a time to the next tick after it, in seconds since 1970."""
    from quorate.services import Plan

    plan = Plan.parse(every, "UTC")
    return lambda time_s: replace(plan, after_ms=round(time_s * 1_000)).next_tick().timestamp()


@app.command("save", hidden=True)  # its name in version 0.1
@app.command()
@for_clients
def export(
    access: Access,
    keyspace: Annotated[str, typer.Argument(help="The name of a keyspace in ranges.")],
    file: Annotated[Path, typer.Argument(help="The file to write; must not exist.")],
    as_of: Annotated[str | None, typer.Option(help=f"Save the data as of {_TIME}.")] = None,
    after: Annotated[Path | None, typer.Option(help="Save only the writes after this backup.")] = None,
) -> None:
    """Save one keyspace in ranges to a file, completely or since another file."""
    from quorate.api import connect, save_backup

    async def go(time: int | None) -> int:
        async with connect(f"quorate://{access.at}", **access.login) as db:
            return await save_backup(db.ranges(keyspace), file, as_of=time, after=after)

    check_paths(file)
    _report(f"saved {keyspace}", asyncio.run(go(_parse_time(as_of))))


@app.command("import")
@for_clients
def import_(
    access: Access,
    keyspace: Annotated[str, typer.Argument(help="The name of a declared, empty keyspace in ranges.")],
    files: Annotated[list[Path], typer.Argument(help="A full backup and its increments, in any order.")],
    until: Annotated[str | None, typer.Option(help=f"Leave out the writes after {_TIME}.")] = None,
) -> None:
    """Write exported files to an empty keyspace of a running cluster."""
    from quorate.api import connect, restore_backup

    async def go(time: int | None) -> int:
        async with connect(f"quorate://{access.at}", **access.login) as db:
            return await restore_backup(db.ranges(keyspace), files, until=time)

    _report(f"restored {keyspace}", asyncio.run(go(_parse_time(until))))


def _parse_time(text: str | None) -> int | None:
    if text is None:
        return None
    try:
        moment = _EPOCH + timedelta(microseconds=int(text)) if text.isdigit() else datetime.fromisoformat(text)
        return (moment - _EPOCH) // timedelta(microseconds=1)
    except (TypeError, ValueError, OverflowError):
        raise UsageError(f"expected {_TIME}, got {text!r}") from None


def _report(what: str, time: int) -> None:
    from quorate.client import format_time

    echo(f"{what} as of {format_time(time)}")
