"""Other users of a machine cannot read the directory of a node."""

import os
import stat

import pytest

from quorate.node.process.privacy import close_directory
from quorate.postgresql.programs import Account


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.fixture
def data(tmp_path):
    former = os.umask(0o022)
    (tmp_path / "data" / "log").mkdir(parents=True)
    (tmp_path / "data" / "logins.json").touch()
    yield tmp_path / "data"
    os.umask(former)


def test_a_new_and_an_existing_directory_are_closed(data):
    for directory in (data, data.with_name("new")):
        close_directory(directory, runs_postgresql=False)
        assert mode_of(directory) == 0o700


def test_under_root_the_user_of_postgresql_can_still_enter(data, monkeypatch):
    monkeypatch.setattr(Account, "needed", lambda: Account("postgres", 1, os.getegid()))
    close_directory(data, runs_postgresql=True)
    assert (mode_of(data), data.stat().st_gid) == (0o710, os.getegid())


def test_in_the_directory_of_another_user_present_and_later_files_are_closed(data, monkeypatch):
    monkeypatch.setattr("quorate.node.process.privacy.owns", lambda path: path != data)
    close_directory(data, runs_postgresql=False)
    (data / "later").touch()
    modes = [mode_of(data / name) for name in (".", "log", "logins.json", "later")]
    assert modes == [0o755, 0o700, 0o600, 0o600]
