"""When a node lets go of the WAL that it keeps for the archive. tests/contract/supervisor has a real slot."""

from types import SimpleNamespace

import pytest

from quorate.node.process.archive_slot import keep_slot
from quorate.node.server.backup_duty import _archived_lsn


@pytest.mark.parametrize(
    ("stored", "lsn"),
    [
        (b'{"group.1": 9, "postgresql.7": 5}', 5),
        (b'{"group.1": 9, "postgresql.8": 5}', None),
        (b'{"group.1": 9}', None),
        (b"damaged", None),
        (None, None),
    ],
)
def test_the_position_of_another_postgresql_releases_no_wal(stored, lsn):
    assert _archived_lsn(SimpleNamespace(query=lambda _args: stored), 7) == lsn


@pytest.mark.parametrize(
    ("status", "is_wanted", "is_space_tight", "calls"),
    [
        ("extended", True, False, []),
        ("unreserved", True, False, []),
        ("reserved", True, True, []),
        ("extended", True, True, ["drop"]),
        ("lost", True, False, ["drop"]),
        ("reserved", False, False, ["drop"]),
        ("", True, False, ["create"]),
        ("", False, False, []),
    ],
)
def test_a_slot_is_dropped_only_if_it_is_useless_or_in_the_way(status, is_wanted, is_space_tight, calls):
    statements = []
    session = SimpleNamespace(value=lambda _query: status, rows=statements.append)
    keep_slot(session, is_wanted=is_wanted, is_space_tight=is_space_tight, lsn=None)
    assert [statement.split("_")[1] for statement in statements] == calls
