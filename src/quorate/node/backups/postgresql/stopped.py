"""Saves the PostgreSQL of stopped nodes, such as the only one that is left of three."""

import re
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from quorate.base.runtime import RealDisk
from quorate.node.backups.postgresql.blocks import split_tar, store_blocks, young_blocks
from quorate.node.backups.postgresql.formats import BaseBackup, Moment, System
from quorate.node.backups.postgresql.primary import RECOVERY_SETTINGS
from quorate.node.backups.repository import Backup, Repository, to_date
from quorate.node.process.maintenance import owned
from quorate.node.server import exports
from quorate.postgresql.positions import Position
from quorate.postgresql.record import Copy, Record, is_majority
from quorate.postgresql.supervisor.high_water import HighWater
from quorate.postgresql.supervisor.home import Home
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES, read_history, segment_name
from quorate.postgresql.wal_records import last_commit_us


class StoppedCopy(NamedTuple):
    """The whole copy in the directory of one node. The best one is the greatest, as in an election."""

    position: Position
    node: int
    directory: Path
    system: System
    # Whether an operator has promoted, started or reset it, so that its position says nothing about its commits.
    has_own_wal: bool = False
    # Whether its node has had a newer one, as its own mark or another node says.
    is_put_back: bool = False

    @property
    def has_vote(self) -> bool:
        """Whether it has all commits that its node has acknowledged."""
        return not self.has_own_wal and not self.is_put_back


def _home_of(directory: Path) -> Home:
    return Home(directory / "postgresql", is_read_only=True)


def _has_served(copy: Copy, record: Record | None) -> bool:
    """A new copy may acknowledge commits before its own note says so. If that note is lost, it may hide a defect."""
    if record is not None and record.has_served and (copy.secret, copy.system_id) == (record.secret, record.system_id):
        return True
    return copy.has_served


def find_copies(directories: Sequence[Path], record: Record | None = None) -> list[StoppedCopy]:
    """Return the copies that have served, and are neither damaged nor in the middle of a repair."""
    discarded_system_ids = record.discarded_system_ids if record is not None else ()
    copies, marks = [], [HighWater(_home_of(directory)) for directory in directories]
    for directory in directories:
        with owned(directory) as identity:
            home, node = _home_of(directory), int(str(identity["node"]))
            copy = home.examine()
            if copy is not None and copy.position is not None and _has_served(copy, record):
                system = System(copy.system_id, copy.version)
                seen = max(mark.sightings(copy.system_id).get(node, copy.position) for mark in marks)
                has_own_wal = home.has_own_wal(copy.position)
                is_put_back = copy.position < seen or HighWater(home).is_above(copy)
                copies.append(StoppedCopy(copy.position, node, directory, system, has_own_wal, is_put_back))
    # A node that has died in an upgrade may have the new version, while the others went on with the old one.
    copies = [copy for copy in copies if copy.system.id not in discarded_system_ids] or copies
    # An upgrade resets the timeline, so positions compare only within a version.
    newest = max((copy.system.version for copy in copies), default=0)
    return [copy for copy in copies if copy.system.version == newest]


def trusted(copies: Sequence[StoppedCopy]) -> list[StoppedCopy]:
    """Return those that could vote in an election, or else all."""
    return [copy for copy in copies if copy.has_vote] or list(copies)


def _last_commit_us(copy: StoppedCopy) -> int:
    """A primary commits several times a second, so this tells how far the copy had followed it."""
    wal, (timeline, end_lsn) = _home_of(copy.directory).wal, (copy.position.timeline, copy.position.lsn)
    for start_lsn in range(end_lsn - end_lsn % SEGMENT_BYTES, 0, -SEGMENT_BYTES):
        path = wal / segment_name(timeline, start_lsn)
        if start_lsn < end_lsn and not path.exists():
            break
        if start_lsn < end_lsn and (time_us := last_commit_us(path.read_bytes()[: end_lsn - start_lsn], start_lsn)):
            return time_us
    return 0


def warning_of_untrusted(copy: StoppedCopy, best: StoppedCopy) -> str:
    """Return what a backup of the best copy lacks, given a copy without a vote."""
    if not copy.has_own_wal:
        finding = f"PostgreSQL of node {copy.node} is older than a copy that this node has had"
        return f"{finding}, so it may lack acknowledged commits" if copy == best else f"{finding}, so it is not used"
    finding = f"PostgreSQL of node {copy.node} was promoted, started or reset by hand"
    if copy == best:
        return f"{finding}, so it may lack commits that were acknowledged before its last one"
    return f"{finding}, so that copy is not used. To save what was written there, give its directory alone"


def warning_of(copies: Sequence[StoppedCopy], voters: Sequence[int]) -> str:
    """Return what the best of some copies may lack; empty if they are a majority, so that it lacks nothing."""
    if is_majority([copy.node for copy in copies], voters):
        return ""
    best = max(copies)
    others, timeline = sorted({*voters} - {copy.node for copy in copies}), best.position.timeline
    if _home_of(best.directory).note().promoted_timeline == timeline:
        # A primary that is cut off goes on with commits of its own, so the time of the last one would say nothing.
        missing = (
            f"It was the primary. If it was cut off, and the nodes {others} have elected another one, their commits "
            "are missing"
        )
        better = "a later timeline"
    else:
        since = f", of {to_date(commit_us)}" if (commit_us := _last_commit_us(best)) else ""
        missing = f"The nodes {others} may have acknowledged commits after its last commit{since}; those are missing"
        better = "a later moment"
    return (
        f"PostgreSQL is the copy of node {best.node}, on timeline {timeline}. {missing}. It may also have last commits "
        "that were never acknowledged. Jobs whose rows are missing are cancelled, and such runs pause. If "
        f"`quorate backup list` shows {better} in the cluster's own repository, restore that instead"
    )


def _settings_of(home: Home) -> dict[str, str]:
    path = home.path / "postgresql.conf"
    found = dict(re.findall(r"(?m)^(\w+) = '(.*)'$", path.read_text(encoding="utf-8") if path.exists() else ""))
    return {name: found[name] for name in RECOVERY_SETTINGS if name in found}


def save_copy(repository: Repository, backup: Backup, parent: Backup | None, copy: StoppedCopy) -> BaseBackup:
    """Store a data directory with its WAL, without changing it."""
    home = _home_of(copy.directory)
    left_out = ["--exclude=./postmaster.pid", "--exclude=./pg_replslot/*", "--exclude=./pg_dynshmem/*"]
    command = ["tar", "-c", "-h", "-f", "-", "-C", str(home.data), *left_out, "."]
    with owned(copy.directory), tempfile.TemporaryFile() as errors:
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors) as process:
            assert process.stdout is not None, "it is a pipe"
            known = young_blocks(repository, parent)
            blocks, size_bytes = store_blocks(repository, backup.number, split_tar(process.stdout), known)
        if process.returncode:
            errors.seek(0)
            raise OSError(f"cannot read {home.data}: {errors.read(1_000).decode(errors='replace').strip()}")
        history = read_history(home.wal, copy.position.timeline)
        assert history is not None, "the position was read with it"
        with closing(RealDisk(copy.directory)) as disk:
            cluster_id = exports.stored_cluster_id(disk)
    commit_us = _last_commit_us(copy) or backup.cluster.time_us
    moment = Moment(
        system=copy.system,
        history=history,
        lsn=copy.position.lsn,
        name="",
        indexes={},
        time_us=commit_us,
        commit_us=commit_us,
        cluster_id=cluster_id,
        settings=_settings_of(home),
    )
    return BaseBackup(blocks=blocks, size_bytes=size_bytes, first_lsn=moment.lsn, moment=moment)
