"""Arguments that the commands for backups and exports share."""

import re
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from quorate.cli.output import echo
from quorate.kernel.errors import OperationError, QuorateError, UsageError

if TYPE_CHECKING:
    from quorate.base.runtime.encryption import KeyRing
    from quorate.cli.access import Access
    from quorate.node import backups
    from quorate.node.backups.postgresql.archive import Archive

TIME: Final = "a commit time, or a time with a zone such as 2026-05-01T12:00:00Z"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

RepositoryArgument = Annotated[
    str, typer.Argument(metavar="REPOSITORY", help="A directory, or s3://bucket/prefix.", envvar="QUORATE_BACKUPS")
]
BackupKey = Annotated[
    str, typer.Option(metavar="FILE", help="The key file of encrypted data.", envvar="QUORATE_BACKUP_KEY")
]
PostgresqlPrograms = Annotated[
    str,
    typer.Option(
        metavar="FOLDER",
        help="The programs of PostgreSQL, if they are in an unusual place.",
        envvar="QUORATE_POSTGRESQL_PROGRAMS",
    ),
]
EarlierBase = Annotated[
    int | None, typer.Option(help="Recover PostgreSQL from the base of this earlier backup, if a later one is damaged.")
]
Encrypt = Annotated[
    bool | None,
    typer.Option("--encrypt/--plain", help="Encrypt the exported file. Default: if there is a --backup-key."),
]


def export_keys(key_file: str, *, encrypts: bool | None) -> "KeyRing | None":
    """Return the argument of `encrypting`."""
    from quorate.base.runtime.encryption import KeyRing

    if encrypts is None:
        encrypts = bool(key_file)
    return KeyRing(key_file) if encrypts else None


def key_of_nodes(given_file: str, sources: Iterable[Path]) -> str:
    """Return the key file that was given, or else that of the first configuration among some files that has one."""
    from quorate.node.process.config_file import load_config

    paths = (path for path in sources if path.suffix == ".toml" and path.is_file())
    return given_file or next(filter(None, (load_config(path).backups.key for path in paths)), "")


def open_repository(location: str, key_file: str) -> "backups.Repository":
    """Return the history that a location names; by default that of the owner."""
    from quorate.node import backups

    root, number = backups.split_location(location)
    histories = backups.Histories(_open(root, key_file))
    if number is not None:
        return histories.repository(number)
    record = histories.read()
    for warning in backups.warnings_of(record):
        echo(warning, err=True)
    return histories.of_owner(record)


def open_timeline(location: str, key_file: str, before_us: int | None = None) -> "backups.Timeline":
    """Return what can be restored from a location, or from the ancestor that has a time. Name its successors."""
    from quorate.node import backups

    if (found := location_for(location, before_us)) != location:
        reason = "is still empty" if location_for(location) == found else "begins after that time"
        echo(f"warning: {location} {reason}; reading the backups from before the restore, in {found}", err=True)
    timeline = backups.Timeline(open_repository(found, key_file))
    for successor in _successors_of(found):
        echo(f"warning: a cluster that was restored from here has its own backups in {successor}", err=True)
    return timeline


def location_for(location: str, before_us: int | None = None) -> str:
    """Return a location, or its ancestor if it has no cluster yet, or had none at a time."""
    from quorate.node import backups
    from quorate.node.backups.histories import is_used
    from quorate.node.process.lineage import ancestor_of

    while ancestor := ancestor_of(location):
        is_earlier = before_us is not None and before_us < ancestor.until_us
        if not is_earlier and is_used(backups.open_objects(location)):
            break
        location = ancestor.location
    return location


def replacement_of(location: str, until_us: int) -> str:
    """Return the likely repository of a cluster that has replaced that of a location before a time, or ""."""
    from quorate.node.process.lineage import ancestor_of

    replaced_us = max((time_us for time_us in _times_of_notices(location) if time_us < until_us), default=-1)
    # A drill leaves no notice, and the place of a successor is chosen before its restore.
    earlier = [one for one in _successors_of(location) if (own := ancestor_of(one)) and own.until_us <= replaced_us]
    return earlier[-1] if earlier else ""


def open_replacements(location: str, key_file: str) -> "tuple[Archive, ...]":
    """Return the WAL of the clusters that have replaced that of a location, and of those that have replaced these."""
    from quorate.node.backups.postgresql.archive import Archive

    archives: list[Archive] = []
    for later in sorted({replacement_of(location, time_us + 1) for time_us in _times_of_notices(location)} - {""}):
        try:
            archives += [Archive(open_repository(later, key_file)), *open_replacements(later, key_file)]
        except (OSError, QuorateError) as cause:  # that must not prevent a restore
            echo(f"warning: sequences may repeat the numbers of the cluster of {later}: {cause}", err=True)
    return tuple(archives)


def _times_of_notices(location: str) -> list[int]:
    from quorate.node import backups
    from quorate.node.process.succession_notices import FOLDER, newest_notices

    return list(map(int, newest_notices(backups.open_objects(location).names(FOLDER))))


def _successors_of(location: str) -> Iterator[str]:
    from quorate.node import backups
    from quorate.node.process.lineage import SHARED_PLACE, SUCCESSORS

    objects, places, after = backups.open_objects(location), [SHARED_PLACE], ""
    with suppress(OSError):  # a login may be limited to the folders of one cluster
        while name := next(objects.scan(SUCCESSORS, after), ""):
            folder = name.partition("/")[0]
            places.append(f"{SUCCESSORS}/{folder}")
            after = max(name, f"{folder}/~")  # skips its other objects
        for place in places:
            if objects.names(f"{place}/backups"):
                yield f"{location.rstrip('/')}/{place}"
            elif place != SHARED_PLACE:  # a restore that was begun again has its place below the first one
                yield from _successors_of(f"{location.rstrip('/')}/{place}")


def open_for_writing(location: str, key_file: str) -> "backups.Repository":
    """Return a whole repository, in which a writer finds its history by itself."""
    from quorate.node import backups

    root, number = backups.split_location(location)
    if number is not None:
        raise UsageError(f"this command needs the whole repository: {root}")
    return _open(root, key_file)


def _open(location: str, key_file: str) -> "backups.Repository":
    """Return a repository that shows its progress on standard error."""
    from quorate.base.runtime.encryption import KeyRing
    from quorate.base.system.allocator import reuse_freed_memory
    from quorate.node import backups

    reuse_freed_memory()
    return backups.Repository(backups.open_objects(location), KeyRing(key_file), partial(echo, err=True))


def covering(
    timeline: "backups.Timeline", time_us: int, lag_s_max: float = 75, access: "Access | None" = None
) -> "backups.Timeline":
    """Wait for the log of a recent time, which is archived some seconds later, unless the archive lags more.

    The archive of an idle cluster in S3 rests for minutes. With `access`, a write without effect wakes it.
    """
    from quorate.node.backups.pacing import QUIET_S_MAX

    deadline = time.monotonic() + lag_s_max
    if timeline.repository.is_metered:
        lag_s_max += QUIET_S_MAX
    newest, first = next(timeline.repository.newest_first()), timeline
    while (end_us := timeline.end_of(newest)) < time_us < (time.time() + 5) * 1e6 < end_us + lag_s_max * 1e6:
        if time.monotonic() > deadline:
            break
        if timeline is first:
            echo("waiting until the log of that time is archived", err=True)
        if access is not None and timeline.repository.is_metered:
            with ThreadPoolExecutor(1) as thread, suppress(OperationError):  # this thread may run an event loop
                thread.submit(access.run, lambda db: db.execute("QUORATE.TICK")).result()
        time.sleep(0.5)
        timeline = type(timeline)(timeline.repository)
    return timeline


def parse_time(text: str | None) -> int | None:
    """Return a `TIME` in µs since 1970.

    A commit time has that unit. As commit times, numbers of 10 and 13 digits would be in 1970, so they are seconds and
    milliseconds. PostgreSQL's log puts a space before the zone, and its other abbreviations are ambiguous.
    """
    if text is None:
        return None
    if seconds := re.fullmatch(r"@?([0-9]{10})(?:\.([0-9]+))?", text.strip()):
        return int(seconds[1] + (seconds[2] or "")[:6].ljust(6, "0"))
    if re.fullmatch(r"[0-9]{13}", text):
        return int(text) * 1_000
    iso = text.strip()
    local, _, zone = iso.rpartition(" ")
    if zone.upper() in ("UTC", "GMT", "Z"):
        iso = f"{local.rstrip()}Z"
    elif zone.startswith(("+", "-")):
        iso = local.rstrip() + zone
    try:
        moment = _EPOCH + timedelta(microseconds=int(iso)) if iso.isdigit() else datetime.fromisoformat(iso)
        return (moment - _EPOCH) // timedelta(microseconds=1)
    except TypeError, ValueError, OverflowError:
        advice = "; write the zone as UTC or as an offset such as +02" if local and zone.isalpha() else ""
        raise UsageError(f"expected {TIME}, got {text!r}{advice}") from None
