"""Packed locks, followed commits and spooled logs, while clients and leaders fail."""

import asyncio
import sqlite3

import pytest

from quorate.kernel import marks
from quorate.server.sql import recent_commits
from quorate.server.sql.packed_locks import PackedLocks
from quorate.sim.failures import ProgramFailed
from quorate.sql import SerializationFailure
from quorate.sql.concurrent.branches import Branch
from quorate.sql.concurrent.large_runs import LargeRunLocks
from quorate.sql.concurrent.packs import Packs
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.workspace import Workspace
from tests.searches import search, sized
from tests.sim.sql.row_campaign import run_row_campaign
from tests.sim.sql.small_limits import lower_limits
from tests.sim.sql.test_planted_bugs import plant
from tests.sim.sql.test_row_locks import ADD, simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

FILL = "INSERT INTO child (t) VALUES (NULL), (NULL), (NULL), (NULL)"


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    lower_limits(monkeypatch)


@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_faults_cause_no_anomaly_or_damage(seed, monkeypatch):
    if seed % 2:
        monkeypatch.setattr(recent_commits, "KEY_COUNT_MAX", 5)
    with marks.expect("sql: locks were packed"), marks.expect("sql: a long transaction followed other commits"):
        run_row_campaign(seed, monkeypatch, sized(quick=60, soak=150))


@pytest.mark.soak
@pytest.mark.parametrize("seed", [2, 4, 5, 14])
def test_without_faults_read_committed_fails_only_by_deadlock(seed, monkeypatch):
    assert run_row_campaign(seed, monkeypatch, has_faults=False)["ok"] >= 200


@simulated
async def test_packed_locks_outlast_an_election_and_end_with_their_savepoint(bed):
    holder = await bed.begin(FILL, "SAVEPOINT s", "UPDATE t SET n = n + 10")
    bed.depose()
    await asyncio.sleep(5)
    first = (await bed.begin())(ADD(2), "COMMIT")
    second = (await bed.begin())("INSERT INTO child VALUES (1, NULL)")
    await asyncio.sleep(1)
    assert not first.done()
    await holder("ROLLBACK TO s")
    await first
    assert not second.done()
    await holder("COMMIT")
    with pytest.raises(sqlite3.IntegrityError):
        await second
    assert await bed.values() == [0, 1, 0]


@simulated
async def test_a_rollback_to_a_savepoint_loses_no_followed_commit(bed):
    holder = await bed.begin(FILL, ADD(1), "SAVEPOINT s")
    await bed.begin(ADD(2), "COMMIT")
    with marks.expect("sql: a long transaction followed other commits"):
        assert await holder("SELECT n FROM t") == [(1,), (1,), (0,)]
    await holder("ROLLBACK TO s", "COMMIT")
    assert await bed.values() == [1, 1, 0]


@simulated
async def test_a_follower_that_has_lost_its_locks_notices_a_conflict(bed):
    await bed.begin("INSERT INTO child VALUES (100, NULL)")  # makes all commits keep their logs
    host, outcome = await bed.elsewhere(f"{FILL}; UPDATE t SET n = 0 WHERE id = 1", "SELECT * FROM t; COMMIT")
    host.pause()
    await asyncio.sleep(5)
    await bed.begin(ADD(1), "COMMIT")
    host.resume()
    await asyncio.sleep(5)
    assert outcome == [SerializationFailure]


ELECTION = test_packed_locks_outlast_an_election_and_end_with_their_savepoint
SAVEPOINT = test_a_rollback_to_a_savepoint_loses_no_followed_commit
LOSS = test_a_follower_that_has_lost_its_locks_notices_a_conflict
# Name → the function, its right and its wrong text, and the test that finds it; None for the campaign.
BUGS = {
    "packs are not taken again": (Packs.reclaims, "self._stored.copy()", "()", ELECTION),
    "a released pack counts": (PackedLocks.mode_of, "messages.pack_key(pack) in self._held", "True", ELECTION),
    "a rollback keeps the version": (Workspace.roll_back_to, "self.head = head", "pass", SAVEPOINT),
    "lost locks need no replay": (RowTransaction.new_branch, "not locks.loss_count", "True", LOSS),
    "a follower drops other commits": (Workspace._maybe_follow, "replay(self.engine, schema, changes)", "pass", None),
    "a branch forgets its origin": (Branch.__init__, "space.origin", "space.head", None),
    "a large run is not validated": (LargeRunLocks.lock, "self._note(answer)", "pass", None),
}


@pytest.mark.soak
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name, monkeypatch):
    *change, finder = BUGS[name]
    plant(monkeypatch, *change)

    def campaigns():
        for seed in range(4, 200, 30):
            run_row_campaign(seed, monkeypatch, has_faults=False)

    with pytest.raises((AssertionError, sqlite3.DatabaseError, ProgramFailed)):
        (finder or campaigns)()
