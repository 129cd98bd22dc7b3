"""What `quorate postgresql import --check` concludes from a rehearsal that has found nothing."""

import contextlib
from types import SimpleNamespace

import pytest

from quorate.cli import postgresql_import
from quorate.kernel.errors import Refused

GIB = 1 << 30


@pytest.fixture
def check(monkeypatch):
    def check(*, version=17, free_bytes=130 * GIB):
        link = SimpleNamespace(version=version)
        monkeypatch.setattr(postgresql_import, "newest_clients", lambda: None)
        monkeypatch.setattr(postgresql_import, "Link", lambda *_: contextlib.nullcontext(link))
        monkeypatch.setattr(postgresql_import, "of_functions", lambda *_: [])
        monkeypatch.setattr(postgresql_import, "rehearse", lambda *_: [])
        importer = SimpleNamespace(introduce=bool, report_expected_time=bool, exclusions=((), ()))
        postgresql_import._check(None, importer, None, size_bytes=100 * GIB, free_bytes=free_bytes)

    return check


def test_a_source_that_a_node_has_no_room_for_is_an_obstacle(check, capsys):
    check()
    assert capsys.readouterr().err == "no obstacles\n"

    with pytest.raises(Refused):
        check(free_bytes=110 * GIB)

    assert "obstacle: the copy needs about 120.0 GiB, and a node has only 110.0 GiB free" in capsys.readouterr().err


def test_the_verdict_on_a_source_whose_rows_were_not_rehearsed_says_so(check, capsys):
    check(version=13)
    assert capsys.readouterr().err.startswith("no obstacles in the schema; its rows and functions were not rehearsed")
