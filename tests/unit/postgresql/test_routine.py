"""A statement that fills the disk must not cause a switchover, which would end all other sessions."""

from types import SimpleNamespace

import pytest

from quorate.postgresql.supervisor import routine
from quorate.postgresql.supervisor.space import Space


class Clock:
    now_s = 0.0

    def since(self, moment_s):
        return self.now_s - moment_s


class Disk:
    """Its levels change between two looks of the routine."""

    def __init__(self, monkeypatch, *, has_large_writer):
        self.level, self.clock = Space.ENOUGH, Clock()
        self.routine = routine.Routine(SimpleNamespace(clock=self.clock), None, None, self, None)
        monkeypatch.setattr(routine, "maybe_cancel_largest_writer", lambda _instance: has_large_writer)
        monkeypatch.setattr(self.routine, "_look", lambda *_: None)

    def is_short_at(self, level, *, after_s=0.0):
        self.level = level
        self.clock.now_s += after_s
        self.routine.run(object(), None, None)
        return self.routine.is_short_of_space


@pytest.mark.parametrize("levels", [[Space.SHORT], [Space.TIGHT, Space.SHORT]])
def test_a_cancelled_statement_gets_time_to_delete_its_files(monkeypatch, levels):
    disk = Disk(monkeypatch, has_large_writer=True)

    assert not any(disk.is_short_at(level, after_s=0.05) for level in levels)
    assert not disk.is_short_at(Space.ENOUGH, after_s=1)


def test_further_cancels_do_not_hide_a_disk_that_stays_short(monkeypatch):
    disk = Disk(monkeypatch, has_large_writer=True)

    assert not disk.is_short_at(Space.SHORT)
    assert not disk.is_short_at(Space.FULL, after_s=2)
    assert disk.is_short_at(Space.FULL, after_s=2)


def test_without_such_a_statement_the_disk_is_short_at_once(monkeypatch):
    assert Disk(monkeypatch, has_large_writer=False).is_short_at(Space.SHORT)
