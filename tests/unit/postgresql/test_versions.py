"""What Quorate asks of an installation, and what it says about one that is too new."""

import pytest

from quorate.postgresql.programs import Programs
from quorate.postgresql.versions import find_versions, why_missing

pytestmark = pytest.mark.real


@pytest.mark.slow
def test_a_server_says_which_settings_it_has():
    programs = Programs()

    assert [programs.has_setting(name) for name in ("wal_level", "wal_segment_size", "absent")] == [True, True, False]


def test_a_version_that_is_too_new_is_refused_with_the_reason(tmp_path, monkeypatch):
    monkeypatch.setattr("os.geteuid", lambda: 1_000)  # the user of the server could not enter the folder
    for name in ("postgres", "initdb", "pg_basebackup", "pg_rewind", "pg_controldata"):
        (tmp_path / name).write_text("#!/bin/sh\necho 'postgres (PostgreSQL) 19.1'\n")
        (tmp_path / name).chmod(0o755)

    assert find_versions(str(tmp_path)) == {}
    assert "PostgreSQL 19 is not supported yet: Quorate reads" in why_missing(str(tmp_path))
