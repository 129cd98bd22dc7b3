"""The state of the backups between a major upgrade and the first base backup of the new version."""

import json
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from quorate.base.common.backup_spans import GAP_FOUND
from quorate.cli.postgresql_access import wait_for_tested_backup
from quorate.kernel.errors import Refused
from quorate.node.server import backup_duty
from quorate.node.server.config import Backups
from quorate.node.store import NodeInfo
from quorate.postgresql.record import RECORD_KEY, encode_record
from tests.unit.postgresql.test_upgrade import DONE

STOPPED_MS = 1_800_000_000_000
ALONE = dict.fromkeys(("node", "leader", "term", "commit_index", "applied_index"), 1)
ALONE |= {"role": "leader", "leader_address": None, "peers": []}


@pytest.fixture
def status(monkeypatch):
    monkeypatch.setattr(backup_duty, "fork_report", lambda _members: "")
    monkeypatch.setattr(backup_duty, "describe_copy", lambda _members, _info: None)

    def describe(archived_system_id, record=DONE, **fields):
        values = {
            RECORD_KEY: [encode_record(record), 1],
            b"backup:backup_log": b"%d" % STOPPED_MS,
            b"backup:restore_test": b"%d" % STOPPED_MS,
            b"backup:archived": json.dumps({f"postgresql.{archived_system_id}": 1}).encode(),
            b"backup:spans": b'{"first_us":0,"gaps":[]}',
        }
        clock, config = SimpleNamespace(wall_ns=lambda: STOPPED_MS * 10**6), SimpleNamespace(peers={}, audit=False)
        first = SimpleNamespace(context=SimpleNamespace(clock=clock, config=config))
        members, info = (
            SimpleNamespace(query=lambda words: values.get(words[1]), first=first),
            NodeInfo(**ALONE | fields, counters={}),
        )
        backup_duty.describe_backups(members, Backups(repository="/backups"), info)
        return info

    return describe


def test_a_new_version_without_a_base_backup_is_a_problem_and_a_gap_at_once(status):
    before, after = status(77), status(88)

    assert before.backups.startswith("restorable up to 2027-01-15T08:00:00Z; without PostgreSQL 18 so far")
    assert "PostgreSQL 18 has no backup yet" in before.backup_problems[0]
    assert ("gap up to now" in before.backup_spans[-1], before.is_restore_tested) == (True, False)
    assert ("with PostgreSQL;" in after.backups, after.backup_problems, len(after.backup_spans)) == (True, [], 1)


def test_so_is_a_postgresql_without_its_first_base_backup(status):
    record = replace(DONE, upgrade=None)

    assert "no row of PostgreSQL could be restored" in status(77, record).backup_problems[0]
    assert status(88, record).backup_problems == status(77, record, role="witness").backup_problems == []


def test_an_upgrade_does_not_wait_for_an_earlier_gap_to_be_forgotten():
    answer = json.dumps({"backups": "tested", "backup_problems": [GAP_FOUND], "is_restore_tested": True})
    access = SimpleNamespace(ask=lambda *_words, **_options: answer)

    assert wait_for_tested_backup(access, -1, accepts_gaps=True) == f"tested\nwarning: {GAP_FOUND}"
    with pytest.raises(Refused, match=GAP_FOUND):
        wait_for_tested_backup(access, -1)
