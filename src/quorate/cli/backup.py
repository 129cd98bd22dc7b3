"""Commands for backups: of all data to a repository, and of one keyspace in ranges or one node to a file."""

import asyncio
import functools
import math
import os
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, cast

import msgspec
import typer

from quorate.base.common.restored_copies import HELD_TEXT, RELEASED_TEXT
from quorate.cli import data
from quorate.cli.access import Access, for_admin, for_clients
from quorate.cli.arguments import check_paths
from quorate.cli.backup_copy import copy
from quorate.cli.backup_old_nodes import check_stop_old_nodes, deal_with_old_nodes
from quorate.cli.backup_options import (
    TIME,
    BackupKey,
    EarlierBase,
    Encrypt,
    PostgresqlPrograms,
    RepositoryArgument,
    covering,
    export_keys,
    key_of_nodes,
    location_for,
    open_for_writing,
    open_replacements,
    open_repository,
    open_timeline,
    parse_time,
)
from quorate.cli.backup_owner import detach, owner
from quorate.cli.backup_postgresql import open_
from quorate.cli.backup_promotion import promote, release_jobs
from quorate.cli.backup_reach import heading, point_before, with_postgresql
from quorate.cli.backup_table import restore_table
from quorate.cli.backup_undo import undo
from quorate.cli.output import echo
from quorate.kernel.errors import Corrupt, DiskError, DiskFull, QuorateError, UsageError

if TYPE_CHECKING:
    from quorate.client import RemoteExecutor
    from quorate.node import backups
    from quorate.node.server import Config

app = typer.Typer(help="Back up a cluster, stopped nodes or an embedded store; restore to a point in time.")

_SCHEDULE: Final = 'an interval such as 6h, or a cron expression in UTC such as "0 3 * * *"'
_KEEP: Final = "Remove what is not needed to restore this much of the past, such as 7d."
_GENTLY: Final = "Take only a share of the disk, link, cores and memory, because production runs on this machine."
_KEEP_FREE: Final = "The storage.free_bytes_min of a node that shares the disk of TMPDIR. The test stays well above it."
_NEEDS: Final = "The bytes that the copy needs, if the estimate is too low."
_REACH: Final = f"Fail unless the restore reaches {TIME}."
_STOP_OLD: Final = "With --config: replace production. The old nodes stop, jobs run, and sequences move ahead."
_RELEASE_JOBS: Final = "Make a copy that runs its jobs and its pg_cron from the start, with their outside effects."
_KEEP_SUBSCRIPTIONS: Final = "Leave logical subscriptions enabled, if the old cluster has received nothing since then."
_NOT_SEARCHED: Final = (
    "PostgreSQL is not searched. `quorate backup restore-table` finds the last DROP or TRUNCATE there"
)
_NICENESS: Final = 5
_SEARCH_LAG_S_MAX: Final = 20
_Restore = Callable[["list[Config]"], None]
_Keep = Annotated[str | None, typer.Option(help=_KEEP)]


_FROM: Final = (
    "Back up a stopped node or a closed embedded store instead: its data directory, its TOML file, "
    "or a file of `pack`. Repeat for each node."
)


@for_admin
def _create(
    access: Access,
    location: RepositoryArgument,
    keep: _Keep = None,
    full: Annotated[bool, typer.Option("--full", help="Share no data with earlier backups.")] = False,
    sources: Annotated[list[Path] | None, typer.Option("--from", help=_FROM)] = None,
    partial: Annotated[bool, typer.Option("--partial", help="With --from: leave out keys that no node has.")] = False,
    backup_key: BackupKey = "",
    postgresql_programs: PostgresqlPrograms = "",
) -> None:
    """Back up all data of a running cluster, or of stopped nodes. Only the keys that changed are stored."""
    if partial and not sources:
        raise UsageError("--partial needs --from")
    repository = open_for_writing(location, backup_key)
    _archive(access, repository, keep, postgresql_programs, lambda archiver: archiver.create(is_full=full))


@app.command("create")
@functools.wraps(_create)
def create(**values: Any) -> None:
    """Run `_create`; with --from, work without the login that it needs."""
    from quorate.node import backups
    from quorate.node.backups.expiry import remove_expired
    from quorate.services import to_seconds

    if not values["sources"]:
        _create(**values)
        return
    keep_s = None if values["keep"] is None else to_seconds(values["keep"], "--keep")
    sources = list(map(Path, values["sources"]))
    repository = open_repository(values["location"], key_of_nodes(values["backup_key"], sources))
    backup = backups.back_up_stopped(sources, repository, echo, is_full=values["full"], is_partial=values["partial"])
    if keep_s is not None:
        remove_expired(repository, backup.cluster.time_us, keep_s)


@app.command()
@for_admin
def follow(
    access: Access,
    location: RepositoryArgument,
    every: Annotated[str, typer.Option(help=f"When to create backups: {_SCHEDULE}.")] = "6h",
    keep: _Keep = None,
    interval: Annotated[float, typer.Option(help="Seconds between two copies of the log.", min=0.1, max=60)] = 10,
    backup_key: BackupKey = "",
    postgresql_programs: PostgresqlPrograms = "",
) -> None:
    """Archive the log and create backups until stopped, so that any point in time can be restored."""
    from quorate.base.runtime import unblock_output

    unblock_output()
    next_backup = _schedule(every)
    repository = open_for_writing(location, backup_key)
    _archive(access, repository, keep, postgresql_programs, lambda archiver: archiver.follow(next_backup, interval))


@app.command("list")
def list_(location: RepositoryArgument, backup_key: BackupKey = "") -> None:
    """Show the backups, the times that can be restored, and the gaps."""
    for line in open_timeline(location, backup_key).describe():
        echo(line)


@app.command()
def search(
    location: RepositoryArgument,
    word: Annotated[str | None, typer.Argument(help="Such as FLUSHALL, or a key.")] = None,
    table: Annotated[
        str | None, typer.Option(help="Show the commits that changed this embedded table instead.")
    ] = None,
    database: Annotated[str, typer.Option(help="With --table: only in this database.")] = "",
    since: Annotated[str | None, typer.Option(help=f"With --table: only in a span such as 2h, or from {TIME}.")] = None,
    backup_key: BackupKey = "",
) -> None:
    """Find the archived commands with a word, or the commits that changed a table (exit status 1: not found)."""
    from quorate.node import backups
    from quorate.node.process.backup_process import FORMAT_4_MARK
    from quorate.services import to_seconds

    if word is None and table is None and (usual := os.environ.get("QUORATE_BACKUPS")) and usual != location:
        location, word = usual, location
    if (word is None) == (table is None) or (table is None and (database or since)):
        raise UsageError("give the REPOSITORY and a WORD, or --table; --database and --since need --table")
    timeline, line = open_timeline(location, backup_key), ""
    root, _number = backups.split_location(location)
    if backups.open_objects(root).names("nodes"):  # the cluster archives its log, and the mistake may be seconds old
        timeline = covering(timeline, time.time_ns() // 1_000, _SEARCH_LAG_S_MAX)
    if FORMAT_4_MARK in timeline.repository.objects.names("keys"):
        echo(_NOT_SEARCHED, err=True)
    if table is None:
        for line in timeline.search((word or "").encode()):
            echo(line)
        raise typer.Exit(0 if line else 1)
    if since and since.islower():
        since = str(max(0, round((time.time() - to_seconds(since, "--since")) * 1e6)))
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # removes the temporary data
    commits = backups.TableSearch(timeline, table, database, parse_time(since) or 0, echo)
    asyncio.run(commits.run(functools.partial(echo, err=True)))
    raise typer.Exit(0 if commits.found_count else 1)


@app.command()
def verify(location: RepositoryArgument, backup_key: BackupKey = "") -> None:
    """Check that all backups are complete and undamaged (exit status 1: damaged)."""
    from quorate.node.backups.reach import latest_whole, time_of
    from quorate.node.backups.repository import to_date

    timeline = open_timeline(location, backup_key)
    if problems := list(timeline.problems()):
        echo("\n".join(problems))
        raise typer.Exit(1)
    try:
        reached_us = time_of(timeline, latest_whole(timeline))
    except (Corrupt, UsageError) as cause:
        echo(f"the latest state cannot be restored: {cause}")
        raise typer.Exit(1) from cause
    echo(f"all backups are complete, and all checksums match; a restore reaches {to_date(reached_us)}")


@app.command()
def prune(
    location: RepositoryArgument, keep: Annotated[str, typer.Option(help=_KEEP)], backup_key: BackupKey = ""
) -> None:
    """Remove old backups and their log. The newest backup always stays."""
    from quorate.node.backups.expiry import remove_expired
    from quorate.services import to_seconds

    keep_s = to_seconds(keep, "--keep")
    echo(f"backups removed: {remove_expired(open_repository(location, backup_key), time.time_ns() // 1_000, keep_s)}")


@app.command()
def restore(
    location: RepositoryArgument,
    directory: Annotated[Path | None, typer.Option("--dir", help="Write all nodes to this new directory.")] = None,
    config: Annotated[
        list[Path] | None, typer.Option(help="TOML file of a new node; repeat for each. Default: write files to --dir.")
    ] = None,
    before: Annotated[str | None, typer.Option(help=f"Restore the state before {TIME}.")] = None,
    before_index: Annotated[int | None, typer.Option(help="Restore the state before this entry of the log.")] = None,
    group: Annotated[int, typer.Option(help="The group of --before-index.")] = 1,
    backup: Annotated[int | None, typer.Option(help="Restore this backup without the log.")] = None,
    port: Annotated[int, typer.Option(help="Without --config: the first Redis port.", min=1, max=65_000)] = 6380,
    embedded: Annotated[bool, typer.Option("--embedded", help="Make --dir a store for quorate.open.")] = False,
    skip_ids: Annotated[int, typer.Option(help="Move the ids and sequences of SQL this far ahead.", min=0)] = 0,
    without_postgresql: Annotated[
        bool, typer.Option("--without-postgresql", help="Leave out the PostgreSQL that the cluster has run.")
    ] = False,
    backup_key: BackupKey = "",
    postgresql_programs: PostgresqlPrograms = "",
    base: EarlierBase = None,
    stop_old_nodes: Annotated[bool, typer.Option("--stop-old-nodes", help=_STOP_OLD)] = False,
    keep_subscriptions: Annotated[bool, typer.Option("--keep-subscriptions", help=_KEEP_SUBSCRIPTIONS)] = False,
    runs_jobs: Annotated[bool, typer.Option("--release-jobs", help=_RELEASE_JOBS)] = False,
) -> None:
    """Create the directories of a new cluster; by default a copy with the latest state, which runs no jobs."""
    from quorate.node import backups
    from quorate.node.backups.reach import time_of

    if [before, before_index, backup].count(None) < 2 or not (directory or config):
        raise UsageError("give --dir or --config, and at most one of --before, --before-index and --backup")
    if embedded and config:
        raise UsageError("--embedded needs --dir, and no --config")
    before_us = parse_time(before)
    if stop_old_nodes:
        check_stop_old_nodes(location, before_us, has_configs=bool(config))
    backup_key = key_of_nodes(backup_key, config or ())
    timeline = open_timeline(location, backup_key, before_us)
    point = _wanted_point(timeline, before_us, before_index, group, backup)
    wanted_us = before_us or (math.inf if before_index is None and backup is None else point.before_us)
    if not without_postgresql:
        if embedded and point.backup.cluster.postgresql_id:
            raise UsageError("an embedded store runs no PostgreSQL; restore a cluster, or give --without-postgresql")
        point = with_postgresql(timeline, point)
    echo(heading(point.backup, wanted_us, time_of(timeline, point)))
    if base is not None:
        point = point._replace(backup=timeline.archive.with_base_of(point.backup, base))
    run = functools.partial(restore_into, timeline, point, skipped_count=skip_ids, programs=postgresql_programs)
    run = functools.partial(run, keeps_subscriptions=keep_subscriptions)
    if directory and embedded:
        _restore_embedded(run, point, directory)
        return
    source = location_for(location, before_us)
    source = source if "://" in source else os.path.abspath(source)
    purpose = backups.Purpose(
        source,
        is_copy=not stop_old_nodes,
        holds_jobs=not (stop_old_nodes or runs_jobs),
        replacements=open_replacements(source, backup_key) if stop_old_nodes else (),
    )
    if directory and not config:
        _restore_locally(functools.partial(run, purpose=purpose), point, directory, port, postgresql_programs)
    else:
        nodes = _load_nodes(config or [], directory)
        successor = backups.Successor(point.backup, is_declared=stop_old_nodes)
        run(nodes, successor=successor, purpose=purpose)
        _report_new_nodes(nodes)
        deal_with_old_nodes(successor, point, nodes, location, backup_key)
    if purpose.is_copy:
        echo(HELD_TEXT if purpose.holds_jobs else RELEASED_TEXT)


def _wanted_point(
    timeline: "backups.Timeline", before_us: int | None, before_index: int | None, group: int, number: int | None
) -> "backups.Point":
    if before_us is not None:
        return point_before(timeline, before_us)
    if before_index is not None:
        return timeline.before_index(group, before_index)
    return timeline.latest() if number is None else timeline.of_backup(number)


def _restore_embedded(run: _Restore, point: "backups.Point", directory: Path) -> None:
    from quorate.node import backups

    if (count := point.backup.cluster.layout.group_count) != 1:
        raise UsageError(f"an embedded store has one group, but the backup has {count}; restore it as a cluster")
    run([backups.embedded_config(point.backup.cluster, directory)])
    echo(f"open {directory} with quorate.open and the same keyspaces; its backups need a new repository")


def _restore_locally(run: _Restore, point: "backups.Point", directory: Path, port: int, folder: str) -> None:
    from quorate.node import backups

    programs = backups.find_programs(folder, point.moment) if point.moment else None
    with backups.local_configs(point.backup.cluster, directory.resolve(), port, postgresql=programs) as nodes:
        run(nodes)
    echo(f"these files are for loopback, and the password of clients is in {directory / 'password'}")
    echo("use it from a shell that has not read production's `env`, with --at and that password")
    echo(f"start the cluster: quorate up --nodes {len(nodes)} --dir {directory}")


def _load_nodes(paths: list[Path], directory: Path | None) -> "list[Config]":
    from quorate.node.process.config_file import load_config

    nodes = [load_config(path) for path in paths]
    if directory:
        return [msgspec.structs.replace(node, data=str(directory / f"node-{node.node}")) for node in nodes]
    return nodes


def _report_new_nodes(nodes: "list[Config]") -> None:
    echo("\n".join(f"the data directory of node {one.node} is {one.data}" for one in nodes))
    echo("users and their passwords are those of the restored time: repeat later removals and changes")
    echo("this is a new cluster: point your backups and restore tests to a new repository")


def restore_into(
    timeline: "backups.Timeline",
    point: "backups.Point",
    nodes: "list[Config]",
    *,
    skipped_count: int,
    programs: str,
    keeps_subscriptions: bool,
    successor: "backups.Successor | None" = None,
    purpose: "backups.Purpose | None" = None,
) -> None:
    """Run `backups.restore` for a command: it ends at a signal, and prints its progress and warnings."""
    from quorate.node import backups
    from quorate.node.backups.founding import has_attempt

    amend = None
    if skipped_count:
        from quorate.sql import _undo

        amend = functools.partial(_undo.skip_all_ids, count=skipped_count, report=echo)
    _stop_at_signals()
    try:
        asyncio.run(
            backups.restore(
                timeline,
                point,
                nodes,
                echo,
                amend=amend,
                programs=programs,
                skipped_count=skipped_count,
                keeps_subscriptions=keeps_subscriptions,
                successor=successor,
                purpose=purpose,
            )
        )
    except BaseException:
        for node in filter(lambda node: has_attempt(Path(node.data)), nodes):
            echo(f"what has arrived of PostgreSQL stays in {node.data}; the same command continues there", err=True)
        raise
    if not skipped_count:
        has_moved = point.moment is not None and purpose is not None and not purpose.is_copy
        which = "SQL ids and sequences of the embedded tables" if has_moved else "SQL ids and sequences"
        echo(f"warning: {which} continue from that time, so numbers may repeat; --skip-ids avoids that")
    echo(
        "warning: a cache or a result backend outside the cluster has not gone back. Clear such a cache. With such a "
        "backend, look for dead letters with ChordError: their chords of Celery cannot call their callbacks"
    )


@app.command()
def test(
    location: RepositoryArgument,
    every: Annotated[str | None, typer.Option(help=f"Repeat until stopped: {_SCHEDULE}.")] = None,
    gently: Annotated[bool, typer.Option("--gently", help=_GENTLY, envvar="QUORATE_TEST_GENTLY")] = False,
    keep_free: Annotated[int | None, typer.Option(help=_KEEP_FREE, min=0, envvar="QUORATE_TEST_KEEP_FREE")] = None,
    needs: Annotated[int, typer.Option(help=_NEEDS, min=0, envvar="QUORATE_TEST_NEEDS")] = 0,
    reach: Annotated[str | None, typer.Option(help=_REACH, envvar="QUORATE_TEST_REACH")] = None,
    backup_key: BackupKey = "",
    postgresql_programs: PostgresqlPrograms = "",
) -> None:
    """Restore to a temporary directory, start a node and compare digests (exit status 1: failed; 2: no room)."""
    from quorate.base.runtime import unblock_output
    from quorate.base.system.operating_system import die_first_without_memory
    from quorate.node.backups.rehearsal import Unrestored, rehearse

    if next_test := _schedule(every) if every else None:
        unblock_output()
    if gently:
        os.nice(_NICENESS)
        die_first_without_memory()
        keep_free = keep_free or 0
    _stop_at_signals()
    run = functools.partial(rehearse, free_bytes_min=keep_free, is_gentle=gently, needed_bytes_min=needs)
    run = functools.partial(run, promised_us=parse_time(reach) or 0)
    while True:
        try:
            asyncio.run(run(open_timeline(location, backup_key), echo, programs=postgresql_programs))
            echo("the restore test passed")
        except (QuorateError, OSError) as cause:
            if next_test is None and isinstance(cause, OSError | UsageError | DiskError | DiskFull):
                raise  # this says nothing about the backup
            echo(cause if isinstance(cause, Unrestored) else f"the restore test failed: {cause}", err=True)
            if next_test is None:
                raise typer.Exit(1) from cause
        if next_test is None:
            return
        time.sleep(max(0, next_test(time.time()) - time.time()))


def _stop_at_signals() -> None:
    """Interrupt the work at once, so that it cleans up. asyncio's own handler would wait for the end of a long step."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, functools.partial(signal.default_int_handler))


@app.command()
def key(
    file: Annotated[Path, typer.Argument(help="The key file.", envvar="QUORATE_BACKUP_KEY")],
    rotate: Annotated[bool, typer.Option("--rotate", help="Add a new key, and keep the old ones for reading.")] = False,
) -> None:
    """Write a key file for encrypted backups and exports, or rotate its key."""
    from quorate.base.runtime.encryption import add_key

    check_paths(file)
    if file.exists() != rotate:
        raise UsageError(f"{file} does not exist" if rotate else f"{file} exists; --rotate adds a new key to it")
    echo(f"the key {add_key(file)} in {file} now encrypts; copy the file to all nodes, and to a safe place")


@app.command()
def decrypt(
    file: Annotated[Path, typer.Argument(help="A file that was exported with a key.")],
    plain: Annotated[Path, typer.Argument(help="The file to write; must not exist.")],
    backup_key: BackupKey = "",
) -> None:
    """Decrypt an export for another program. Imports do that by themselves."""
    from quorate.base.runtime.encryption import KeyRing, decrypt_file

    check_paths(plain)
    decrypt_file(file, plain, KeyRing(backup_key))


app.command()(copy)
app.command()(undo)
app.command("open")(open_)
app.command()(restore_table)
app.command()(release_jobs)
app.command()(promote)
app.command()(owner)
app.command()(detach)
app.command("pack")(data.save)
app.command("merge")(data.join)


def _archive(
    access: Access,
    repository: "backups.Repository",
    keep: str | None,
    programs: str,
    work: Callable[["backups.Archiver"], Awaitable[object]],
) -> None:
    from quorate.node import backups
    from quorate.services import to_seconds

    keep_s = None if keep is None else to_seconds(keep, "--keep")
    if not repository.keys and msgspec.json.decode(access.ask(b"STATUS")).get("has_backup_key"):
        raise UsageError("this cluster has `key` under [backups]; give that file with --backup-key")
    files = backups.LocalFiles(programs, access.login.get("authority") or "")
    access.run(
        lambda db: work(backups.Archiver(cast("RemoteExecutor", db.executor), repository, echo, keep_s, files=files))
    )


def _schedule(every: str) -> Callable[[float], float]:
    """Return a function from a time to the next tick after it, in seconds since 1970."""
    from quorate.services import Plan

    plan = Plan.parse(every, "UTC")
    return lambda time_s: replace(plan, after_ms=round(time_s * 1_000)).next_tick().timestamp()


@app.command()
@for_clients
def export(
    access: Access,
    keyspace: Annotated[str, typer.Argument(help="The name of a keyspace in ranges.")],
    file: Annotated[Path, typer.Argument(help="The file to write; must not exist.")],
    as_of: Annotated[str | None, typer.Option(help=f"Save the data as of {TIME}.")] = None,
    after: Annotated[Path | None, typer.Option(help="Save only the writes after this backup.")] = None,
    encrypt: Encrypt = None,
    backup_key: BackupKey = "",
) -> None:
    """Save one keyspace in ranges to a file, completely or since another file."""
    from quorate.base.runtime.encryption import decrypted, encrypting
    from quorate.node.backups.range_backup import save_backup

    check_paths(file)
    with encrypting(file, export_keys(backup_key, encrypts=encrypt)) as plain, ExitStack() as stack:
        earlier = after and stack.enter_context(decrypted(after, backup_key))
        at = parse_time(as_of)
        saved_at = access.run(lambda db: save_backup(db.ranges(keyspace), plain, as_of=at, after=earlier))
    _report(f"saved {keyspace}", saved_at)


@app.command("import")
@for_clients
def import_(
    access: Access,
    keyspace: Annotated[str, typer.Argument(help="The name of a declared, empty keyspace in ranges.")],
    files: Annotated[list[Path], typer.Argument(help="A full backup and its increments, in any order.")],
    until: Annotated[str | None, typer.Option(help=f"Leave out the writes after {TIME}.")] = None,
    backup_key: BackupKey = "",
) -> None:
    """Write exported files to an empty keyspace of a running cluster."""
    from quorate.base.runtime.encryption import decrypted
    from quorate.node.backups.range_backup import restore_backup

    with ExitStack() as stack:
        files = [stack.enter_context(decrypted(file, backup_key)) for file in files]
        at = parse_time(until)
        _report(f"restored {keyspace}", access.run(lambda db: restore_backup(db.ranges(keyspace), files, until=at)))


def _report(what: str, time: int) -> None:
    from quorate.client import format_time

    echo(f"{what} as of {format_time(time)}")
