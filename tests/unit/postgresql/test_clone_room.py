"""A clone that does not fit says so, and leaves the primary's link and disk alone most of the time."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from quorate.kernel.errors import Refused, Stopped
from quorate.postgresql.health.room import reserve_bytes
from quorate.postgresql.supervisor import repair
from quorate.postgresql.supervisor.home import Home

MIB = 1 << 20
DISK_BYTES = 100_000 * MIB
# Below this, the node counts the disk as full.
FLOOR_BYTES = 512 * MIB


class Site:
    """Its databases have 100 MiB. Each attempt takes 1,000 s, and fails when it has written 150 MiB."""

    def __init__(self, path, monkeypatch):
        self.clock = clock = SimpleNamespace(now_s=0.0, since=lambda moment_s: clock.now_s - moment_s)
        self.disk, self.attempt_count = SimpleNamespace(total=DISK_BYTES, free=0), 0
        self.instance = SimpleNamespace(
            home=Home(path),
            clock=clock,
            setup=SimpleNamespace(node=2),
            kill=lambda: None,
            logins=SimpleNamespace(source=lambda *_: ""),
        )
        monkeypatch.setattr("shutil.disk_usage", lambda _path: self.disk)
        monkeypatch.setattr(repair, "WalSpool", lambda *_: nullcontext())
        monkeypatch.setattr(repair.Repairer, "_ask_primary", lambda *_: str(100 * MIB))
        monkeypatch.setattr(repair.Repairer, "_copy", self._copy)

    def _copy(self, *_):
        self.attempt_count += 1
        self.clock.now_s += 1_000
        self.disk.free -= 150 * MIB
        with (self.instance.home.new_wal / "segments").open("wb") as file:
            file.truncate(150 * MIB)
        raise Stopped("the clone was interrupted")

    def clone(self, room_mib):
        self.disk.free = FLOOR_BYTES + room_mib * MIB
        repairer = repair.Repairer(self.instance, None, None, lambda: True)
        with pytest.raises((Refused, Stopped)) as caught:
            repairer.clone(reserve_bytes=reserve_bytes(DISK_BYTES, 0), may_resume=True, on_installed=None)
        return str(caught.value)


@pytest.fixture
def site(tmp_path, monkeypatch):
    return Site(tmp_path / "postgresql", monkeypatch)


def test_a_clone_that_would_need_the_room_of_the_node_is_not_begun(site):
    assert site.clone(99) == "a clone needs 100 MiB, but this disk has room for 99 MiB"
    assert site.attempt_count == 0


def test_a_clone_whose_wal_has_filled_the_disk_waits_for_more_room_or_for_a_pause(site):
    site.clone(140)
    assert "the WAL that was written meanwhile did not fit" in site.clone(140)
    assert site.attempt_count == 1
    site.clock.now_s += 5_000
    site.clone(140)
    assert site.attempt_count == 2
    site.clone(170)
    assert site.attempt_count == 3


def test_a_clone_that_has_failed_for_another_reason_is_repeated_at_once(site):
    site.clone(151)
    site.clone(151)
    assert site.attempt_count == 2
