"""The sync of macOS, when it fails."""

import errno
import fcntl
import os

import pytest

from quorate.base.system import operating_system


@pytest.fixture
def failing_with(monkeypatch):
    def prepare(number):
        def fail(*_):
            raise OSError(number, os.strerror(number))

        synced = []
        monkeypatch.setattr(operating_system, "FULL_SYNC", 51)
        monkeypatch.setattr(fcntl, "fcntl", fail)
        monkeypatch.setattr(os, "fsync", synced.append)
        return synced

    return prepare


def test_a_file_system_without_it_gets_the_plain_sync(failing_with):
    synced = failing_with(errno.ENOTSUP)
    operating_system.sync_file(7)

    assert 7 in synced


def test_an_error_of_the_drive_is_not_hidden_by_a_second_sync(failing_with):
    synced = failing_with(errno.EIO)
    with pytest.raises(OSError, match="Input/output error"):
        operating_system.sync_file(-7)

    assert -7 not in synced
