"""The state of the backups between a major upgrade and the first base backup of the new version."""

import asyncio
import json
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from quorate.base.common.backup_spans import GAP_FOUND
from quorate.cli import postgresql_access
from quorate.cli.postgresql_access import wait_for_tested_backup
from quorate.kernel.errors import Refused
from quorate.node.backups import Repository
from quorate.node.backups.regular_tests import RegularTests
from quorate.node.server import backup_duty
from quorate.node.server.config import Backups
from quorate.node.store import NodeInfo
from quorate.postgresql.record import RECORD_KEY, encode_record
from tests.sim.test_backups import Memory
from tests.unit.node.backups.test_postgresql_reach import Site
from tests.unit.postgresql.test_upgrade import DONE

STOPPED_MS = 1_800_000_000_000
ALONE = dict.fromkeys(("node", "leader", "term", "commit_index", "applied_index"), 1)
ALONE |= {"role": "leader", "leader_address": None, "peers": []}


@pytest.fixture
def status(monkeypatch):
    monkeypatch.setattr(backup_duty, "fork_report", lambda _members: "")
    monkeypatch.setattr(backup_duty, "describe_copy", lambda _members, _info: None)

    def describe(archived_system_id, record=DONE, test_every="1d", **fields):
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
        backup_duty.describe_backups(members, Backups(repository="/backups", test_every=test_every), info)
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


def test_no_test_is_awaited_if_tests_are_off(status):
    found = [status(system_id, test_every=every) for system_id, every in ((88, ""), (77, ""), (88, "1d"))]

    assert [info.is_restore_untestable for info in found] == [True, False, False]


def test_a_first_backup_and_its_test_may_outlast_the_timeout_but_a_failure_may_not(status, monkeypatch):
    monkeypatch.setattr(postgresql_access, "_POLL_S", 0)

    def wait(*problems, **options):
        states = [{"backups": "", "backup_problems": own} for own in problems]
        answers = map(json.dumps, [*states, {"backups": "tested", "backup_problems": [], "is_restore_tested": True}])
        return wait_for_tested_backup(SimpleNamespace(ask=lambda *_words, **_options: next(answers)), -1, **options)

    assert wait(status(77).backup_problems, []) == "tested"
    with pytest.raises(Refused, match="denied"):
        wait(status(77).backup_problems, ["a backup failed: denied"])
    with pytest.raises(Refused, match="tested yet"):
        wait([], is_patient=False)


def test_a_verification_from_before_an_upgrade_does_not_count_for_the_new_version():
    site = Site(Repository(Memory())).fill("N")
    archiver = SimpleNamespace(ownership=SimpleNamespace(repository=site.repository))
    tests = RegularTests(archiver, Backups(), None, 0, None, None, None)
    site.repository.write(f"tested/verified-{site.time_us}-1", None)
    assert asyncio.run(tests._read_records(site.system.id))[1].amount == 1

    site.interrupt(is_upgrade=True)

    assert asyncio.run(tests._read_records(site.system.id))[1].amount == 0
