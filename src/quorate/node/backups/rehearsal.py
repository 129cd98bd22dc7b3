"""The restore test, and its records in a repository besides those of `Repository.note_test`.

tested/took-TIME-SECONDS      how long the restore of the last successful test has taken
tested/verified-TIME-BYTES    a later test had no room for this many bytes, and has only read everything
"""

import re
import tempfile
import time
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from quorate.base.common.restore_tests import UNRESTORED, duration_text
from quorate.base.runtime import worker
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups.allowance import Allowance, NoRoom, size_text
from quorate.node.backups.chains import require_one_history
from quorate.node.backups.founding import require_equal
from quorate.node.backups.objects import Unreadable
from quorate.node.backups.pacing import CLOCK_ERROR_US_MAX
from quorate.node.backups.postgresql.unpacking import verify_base
from quorate.node.backups.postgresql.wal_feed import Wal
from quorate.node.backups.reach import latest_whole
from quorate.node.backups.repository import Digest, Repository, is_group
from quorate.node.backups.restore import Report, embedded_config, restore
from quorate.node.backups.thawing import is_cold, naming_cold_objects
from quorate.node.backups.timeline import Point, Timeline
from quorate.node.storage import LMDBBase

# The repository knows only the compressed size of the keys.
_KEY_EXPANSION: Final = 8
# A replay keeps some WAL, and a part of the rest is new rows.
_KEPT_WAL_BYTES: Final = 16 << 30
_NEW_ROWS_SHARE: Final = 0.25


class Unrestored(UsageError):
    """A test had no room for a copy. Everything that can be checked without one is sound."""

    def __init__(self, directory: Path, needed_bytes: int, room_bytes: int) -> None:
        room = size_text(max(0, room_bytes))
        super().__init__(
            f"{UNRESTORED}: a copy needs about {size_text(needed_bytes)}, but the disk of {directory} can spare only "
            f"{room}. Set backups.test_directory to a disk with room, or run `quorate backup test` with TMPDIR on one"
        )


class Record(NamedTuple):
    """Of a test; the time is 0 if there is none."""

    time_us: int = 0
    amount: int = 0


def last_records(repository: Repository, now_us: int) -> dict[str, Record]:
    """Return the newest "took" and "verified". One in the future was dated by a wrong clock."""
    records = {"took": Record(), "verified": Record()}
    for name in repository.objects.names("tested"):
        found = re.fullmatch(r"(took|verified)-(\d+)-(\d+)", name)
        if found and int(found[2]) <= now_us + CLOCK_ERROR_US_MAX:
            records[found[1]] = max(records[found[1]], Record(int(found[2]), int(found[3])))
    return records


def _note(repository: Repository, kind: str, amount: int) -> None:
    """Write a record in place of those that it outdates."""
    repository.write(own := f"tested/{kind}-{time.time_ns() // 1_000}-{amount}", None)
    names = [f"tested/{name}" for name in repository.objects.names("tested") if name.startswith((kind, "verified"))]
    repository.discard([name for name in names if name != own])


async def rehearse(
    timeline: Timeline,
    report: Report,
    *,
    programs: str = "",
    free_bytes_min: int | None = None,
    is_gentle: bool = False,
    needed_bytes_min: int = 0,
    promised_us: int = 0,
) -> None:
    """Restore the latest state to one temporary node, check the log between two backups, and record the result.

    Args:
        timeline: The backups.
        report: Gets lines for the user.
        programs: The folder of PostgreSQL's programs.
        free_bytes_min: What a node on the disk of the temporary directory needs; the test stays well above it.
            Without it, the test begins unless the copy certainly does not fit.
        is_gentle: See `Allowance`.
        needed_bytes_min: What a copy needs, if an earlier attempt has shown that the estimate is too low.
        promised_us: The time that the status calls restorable. The test fails unless it reaches that.

    Raises:
        Unrestored: The disk has no room for a copy.
        Corrupt: The test has found damage.
    """
    repository, scratch, allowance = timeline.repository, Path(tempfile.gettempdir()), Allowance(is_gentle=is_gentle)
    oldest_number, point = repository.highest("pruned"), None
    try:
        point = latest_whole(timeline, promised_us)
        estimate = _least_bytes if free_bytes_min is None else _most_bytes
        needed_bytes = max(estimate(point), needed_bytes_min)
        try:
            with allowance.within_room(scratch, needed_bytes, free_bytes_min):
                duration_s = await _restore_and_compare(timeline, point, report, programs, allowance)
        except NoRoom as lack:
            report(f"{lack}, so the backup is only read")
            with naming_cold_objects(timeline, point):
                _verify(timeline, point, allowance)
            _note(repository, "verified", lack.needed_bytes)
            raise Unrestored(scratch, lack.needed_bytes, lack.room_bytes) from None
    except Corrupt as cause:
        with suppress(OSError):  # the damage is the more important error
            # The test also reads the previous backup.
            if point is not None and repository.highest("pruned") >= max(point.backup.number, oldest_number + 1):
                raise UsageError(
                    f"a backup was pruned during the test ({cause}); keep backups longer than a test takes"
                ) from cause
            repository.note_failed_test(time.time_ns() // 1_000)
        raise
    report(f"a restore takes about {duration_text(duration_s)} on this machine")
    _note(repository, "took", max(1, round(duration_s)))
    repository.note_test(time.time_ns() // 1_000, point.backup.cluster.postgresql_id)


def _least_bytes(point: Point) -> int:
    base = point.backup.postgresql
    return base.size_bytes if point.moment is not None and base is not None else 0


def _most_bytes(point: Point) -> int:
    layers = [layer for image in point.backup.images for layer in (*image.layers, image.tail)]
    needed_bytes = _KEY_EXPANSION * sum(size for layer in layers for _name, size in layer)
    if point.moment is not None and (base := point.backup.postgresql) is not None:
        wal_bytes = point.moment.lsn - base.first_lsn
        needed_bytes += base.size_bytes + min(wal_bytes, _KEPT_WAL_BYTES) + round(wal_bytes * _NEW_ROWS_SHARE)
    return needed_bytes


async def _restore_and_compare(
    timeline: Timeline, point: Point, report: Report, programs: str, allowance: Allowance
) -> float:
    """Return the duration of the restore."""
    with TemporaryDirectory(prefix="quorate-restore-") as scratch:
        config = embedded_config(point.backup.cluster, Path(scratch))
        await restore(timeline, point, [config], report, programs=programs, allowance=allowance, is_test=True)
        duration_s = allowance.duration_s()
    try:
        await _compare_with_previous(timeline, point, report)
    except Unreadable as error:
        if not is_cold(error):
            raise
        report(f"the previous backup was not compared: {error}")
    return duration_s


async def _compare_with_previous(timeline: Timeline, point: Point, report: Report) -> None:
    ends = {image.part: image for image in point.backup.logged if is_group(image.part)}
    # Newer backups may have been added during the restore.
    earlier = [number for number in timeline.repository.numbers() if number < point.backup.number]
    for previous in map(timeline.repository.backup, earlier[-1:]):
        for image in previous.logged:
            end = ends.get(image.part)
            if end and image.position < (index := end.position - end.tail_count) <= timeline.reach(image).position:
                with TemporaryDirectory() as scratch, closing(LMDBBase(Path(scratch), worker("restore"))) as base:
                    await timeline.load_group(Point(previous, before_entry=(end.part, index + 1)), image, base)
                    require_equal(end.part, Digest(base.scan(b"", None)), end.digest)
                report(f"{end.part}: backup {previous.number} with the log equals backup {point.backup.number}")


def _verify(timeline: Timeline, point: Point, allowance: Allowance) -> None:
    """Read all that a restore would, and check it against its digests, chains and manifest. This writes no file."""
    repository, backup = timeline.repository, point.backup
    for image in backup.images:
        for _pair in repository.pairs(image):
            pass
        for name, _size in image.tail:
            repository.read(f"blocks/{name}", object)
    for image in backup.logged:
        require_one_history(repository, [image, *(chain := timeline.chain(image))])
        for _row in repository.rows(chain, image.position):
            pass
    if point.moment is not None and backup.postgresql is not None:
        wal = Wal(timeline.archive, backup, point.moment)
        verify_base(repository, backup.postgresql, allowance)
        wal.verify(allowance)
