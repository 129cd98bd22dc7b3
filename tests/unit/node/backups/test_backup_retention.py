"""Which backups and which unarchived entries are kept, and who can read them."""

import os
from pathlib import Path

import pytest

from quorate.base.runtime import RealDisk
from quorate.base.runtime.encryption import KeyRing, add_key
from quorate.kernel.errors import HistoryCollected, UsageError
from quorate.node.backups import Repository, open_objects
from quorate.node.backups.expiry import oldest_needed
from quorate.node.process.backup_process import _Readiness
from quorate.node.server import Backups
from quorate.node.server.unarchived import Unarchived
from quorate.protocols.ordering import Entry

pytestmark = pytest.mark.real

DAY_US = 86_400_000_000


@pytest.mark.parametrize(
    ("days", "today", "number"),
    [
        pytest.param([1, 2, 3, 4, 5, 6], 6, 3, id="right"),
        pytest.param([1, 2, 3, 4, 5, 36], 36, 3, id="ahead"),
        pytest.param([1, 2, 3, 4, 5], 36, 3, id="ahead on the machine that prunes"),
        pytest.param([1, 2, 33], 33, None, id="ahead in a young repository"),
        pytest.param([1, 2, 3, 4, -25, 5], 5, 2, id="was behind"),
        pytest.param([1, 2, 3, 4, -25], -25, None, id="behind"),
        pytest.param([1, 99, 3, 4, 5, 6], 6, 3, id="a date in the future blocks nothing"),
        pytest.param([1, 2, 32, 2, 32, 2, 32], 32, 2, id="back and forth"),
        pytest.param([1, 31, 1, 31], 31, None, id="back and forth in a young repository"),
        pytest.param([1, 31, 32, 33, 34], 34, 2, id="switched off for a month"),
    ],
)
def test_a_wrong_date_expires_no_more_than_a_right_one(days, today, number):
    dates = {at: day * DAY_US for at, day in enumerate(days, 1)}
    assert oldest_needed(dates, today * DAY_US, 3 * DAY_US) == number


def test_a_restore_test_in_the_future_does_not_count(tmp_path):
    repository = Repository(open_objects(str(tmp_path)))
    repository.note_test(30 * DAY_US)
    assert repository.tested_us(DAY_US) == 0
    repository.note_test(DAY_US)
    assert repository.tested_us(40 * DAY_US) == DAY_US


@pytest.fixture
def disk(tmp_path):
    disk = RealDisk(tmp_path)
    yield disk
    disk.close()


def written(kept, first, last, payload=b"x"):
    entries = [Entry(index, 1, 1, payload) for index in range(first, last + 1)]
    kept.add(1, entries)
    kept.flush(1)
    return entries


def test_unarchived_entries_are_replaced_and_released_but_never_skipped(disk):
    old = written(Unarchived(disk, 7, 0), 1, 9)
    new = written(Unarchived(disk, 7, 0), 5, 6, b"again")
    kept = Unarchived(disk, 7, 0)
    written(kept, 8, 9)
    kept.release(1, 3)
    assert list(kept.between(1, 3, 6)) == [old[3], *new]
    assert kept.between(1, 3, 9) is None
    kept.release(1, 9)
    assert disk.names() == []


def test_unarchived_entries_stay_within_their_share_of_the_disk(disk, tmp_path, monkeypatch):
    def used_bytes():
        return sum(path.stat().st_size for path in tmp_path.glob("*/*"))

    monkeypatch.setattr(disk, "free_bytes", lambda: 50_000 - used_bytes())
    kept = Unarchived(disk, 7, 10_000)
    for index in range(1, 30):
        written(kept, index, index, bytes(1_000))
    assert 9_000 < used_bytes() <= 10_000
    assert (kept.between(1, 0, 29), len(list(kept.between(1, 20, 29)))) == (None, 9)


def test_unarchived_files_of_format_1_are_read_unless_damaged_or_of_another_directory(disk, tmp_path):
    data = (Path(__file__).parents[3] / "releases/unarchived-1.bin").read_bytes()
    path = tmp_path / "unarchived/1-5-5"
    path.parent.mkdir()
    path.write_bytes(data)
    assert list(Unarchived(disk, 7, 0).between(1, 4, 5)) == [Entry(5, 1, 1, b"x")]
    for directory_id, content in ((8, data), (7, data[:-1] + b"y"), (7, b"")):
        path.write_bytes(content)
        with pytest.raises(HistoryCollected):
            list(Unarchived(disk, directory_id, 0).between(1, 4, 5))


def test_root_leaves_its_files_to_the_owner_of_the_repository(tmp_path, monkeypatch):
    owners = {}

    def chown(path, *owner):
        owners[os.stat(path).st_ino] = owner

    monkeypatch.setattr(os, "geteuid", lambda: 0)
    for name in ("lchown", "fchown"):
        monkeypatch.setattr(os, name, chown)
    open_objects(str(tmp_path / "repository")).create("blocks/1", b"")
    mount = tmp_path.stat()
    assert owners == {path.stat().st_ino: (mount.st_uid, mount.st_gid) for path in tmp_path.rglob("*")}


def test_a_standby_needs_the_newest_key_of_the_repository(tmp_path):
    for name in ("key", "other"):
        add_key(tmp_path / name)
    for name in ("nodes/1", f"keys/1-{KeyRing(tmp_path / 'key').current}"):
        open_objects(str(tmp_path)).create(name, b"")
    _Readiness(2).require(Backups(str(tmp_path), key=str(tmp_path / "key")), 1)
    for key in ("", str(tmp_path / "other")):
        with pytest.raises(UsageError, match="key"):
            _Readiness(2).require(Backups(str(tmp_path), key=key), 1)
