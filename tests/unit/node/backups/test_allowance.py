"""A restore test leaves production its room and its bandwidth, and says how long a restore takes."""

import asyncio
import tempfile
from types import SimpleNamespace

import pytest

import quorate.sync
from quorate.kernel.errors import UsageError
from quorate.node import backups
from quorate.node.backups.allowance import Allowance, NoRoom
from quorate.node.backups.pruning import remove_before
from quorate.node.backups.rehearsal import Unrestored, last_records
from quorate.postgresql.health.room import Space, space_level

GIB = 1 << 30


class Clock:
    now_s = 0.0

    def __call__(self):
        return self.now_s

    def sleep(self, span_s):
        self.now_s += span_s


@pytest.fixture
def disk(monkeypatch):
    disk = SimpleNamespace(total=1_000 * GIB, free=300 * GIB)
    monkeypatch.setattr("shutil.disk_usage", lambda _path: disk)
    return disk


@pytest.mark.parametrize(("is_gentle", "share_max"), [(False, 1), (True, 0.4)])
def test_a_gentle_restore_takes_a_third_of_the_link_and_still_knows_the_duration_of_a_real_one(is_gentle, share_max):
    clock, free_s = Clock(), 0
    allowance = Allowance(is_gentle=is_gentle, clock=clock, sleep=clock.sleep)
    for number in range(20_000):
        block_s = 0.04 if number < 10_000 else 0.2  # the link becomes slower
        clock.sleep(block_s)
        free_s += block_s
        allowance.take(4 << 20)
    assert 0.3 < free_s / clock.now_s <= share_max
    with allowance.uncounted():
        clock.sleep(1_000)
    assert allowance.duration_s() == pytest.approx(free_s, rel=0.05)


def test_a_copy_that_cannot_fit_is_not_begun(disk, tmp_path):
    with pytest.raises(NoRoom, match=r"about 536\.9 GB"), Allowance().within_room(tmp_path, 500 * GIB, 0):
        pytest.fail("it has begun")


@pytest.mark.parametrize("total", [GIB, 12 * GIB, 1_000 * GIB])
def test_a_copy_that_outgrows_its_estimate_ends_before_the_node_takes_any_measure(disk, tmp_path, total):
    allowance, disk.total, disk.free = Allowance(), total, total // 2

    def fetch():
        while True:
            disk.free -= 16 << 20
            allowance.take(16 << 20)

    with pytest.raises(NoRoom), allowance.within_room(tmp_path, 1, 64 << 20):
        fetch()
    assert space_level(Space.ENOUGH, free_bytes=disk.free, disk_bytes=total, free_bytes_min=64 << 20) is Space.ENOUGH


def test_a_small_copy_fits_on_a_nearly_full_disk_unless_a_node_is_there(disk, tmp_path):
    """Version 0.5.0 passes such a test."""
    allowance, disk.free = Allowance(), GIB
    with pytest.raises(NoRoom), allowance.within_room(tmp_path, GIB // 10, 0):
        pytest.fail("it has begun")
    with allowance.within_room(tmp_path, GIB // 10, None):
        disk.free -= GIB // 4
        allowance.take(GIB // 4)
        disk.free -= GIB // 2
        with pytest.raises(NoRoom):
            allowance.take(GIB // 2)


def test_the_remaining_time_counts_only_the_work_of_this_attempt():
    clock, lines = Clock(), []
    progress = backups.Progress(lines.append, clock)
    for done in (400, 410, 420):
        progress.tell("reading", done, 1_000, "bytes")
        clock.sleep(100)
    assert lines[-1] == "reading: 420 of 1,000 bytes (42%), about 1 h 37 min left"


def test_the_first_bytes_of_a_step_give_no_remaining_time():
    clock, lines = Clock(), []
    progress = backups.Progress(lines.append, clock)
    for done in (0, 70, 9_000_000):
        progress.tell("reading", done, 18_000_000, "bytes")
        clock.sleep(2)
    assert [line.partition("%)")[2] for line in lines] == ["", ", about 4 s left"]


@pytest.mark.real
@pytest.mark.slow
def test_a_test_without_room_is_recorded_but_does_not_count_as_passed(tmp_path, monkeypatch):
    with quorate.sync.open(tmp_path / "data") as db:
        db.put("key", 1)
        quorate.sync.create_backup(db, str(tmp_path / "backups"))
    repository, later_us = backups.Repository(backups.open_objects(str(tmp_path / "backups"))), 1 << 60
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(Unrestored, match=r"verified, but not restored.*test_directory"):
        asyncio.run(backups.rehearse(backups.Timeline(repository), print, needed_bytes_min=1 << 50))
    assert (repository.tested_us(later_us), last_records(repository, later_us)["verified"].amount) == (0, 1 << 50)
    asyncio.run(backups.rehearse(backups.Timeline(repository), print))
    records = last_records(repository, later_us)
    assert (bool(repository.tested_us(later_us)), records["verified"].time_us) == (True, 0)
    assert records["took"].amount > 0


@pytest.mark.real
@pytest.mark.slow
def test_a_test_compares_its_backup_with_the_previous_one_although_it_has_outlasted_the_next(tmp_path):
    async def main():
        async with quorate.open(tmp_path / "data") as db:
            follower = backups.Archiver(db.executor, repository, print)
            following = asyncio.create_task(follower.follow(lambda last_s: last_s + 3_600, 0.1))
            await follower.is_following.wait()
            await db.put("key", 1)
            await follower.create()
            follower.hurry((is_archived := asyncio.Event()).set)
            await is_archived.wait()
            timeline = backups.Timeline(repository)
            point = timeline.latest()
            timeline.latest = lambda: point
            await follower.create()
            following.cancel()
        await backups.rehearse(timeline, lines.append)

    repository, lines = backups.Repository(backups.open_objects(str(tmp_path / "backups"))), []
    asyncio.run(main())
    assert "group.1: backup 1 with the log equals backup 2" in lines


@pytest.mark.real
@pytest.mark.slow
def test_a_test_whose_backup_is_pruned_meanwhile_reports_no_damage(tmp_path):
    """The nodes do not know of a test on another machine."""
    with quorate.sync.open(tmp_path / "data") as db:
        for _ in range(2):
            quorate.sync.create_backup(db, str(tmp_path / "backups"), full=True)
    repository = backups.Repository(backups.open_objects(str(tmp_path / "backups")))
    timeline = backups.Timeline(repository)
    timeline.latest = lambda: timeline.of_backup(1)
    with pytest.raises(UsageError, match="was pruned during the test"):
        asyncio.run(backups.rehearse(timeline, lambda _line: remove_before(repository, 2)))
    assert repository.last_tests_us(1 << 60) == (0, 0)
