"""Transactions that lock rows after a definition keep their promises while clients and leaders fail."""

import asyncio

import pytest

from quorate.kernel import marks
from quorate.sim.failures import ProgramFailed
from quorate.sql import SerializationFailure
from quorate.sql.concurrent.branches import Branch
from tests.searches import search
from tests.sim.sql.narrow_locks import narrow_locks  # noqa: F401  (a fixture)
from tests.sim.sql.row_campaign import RowCampaign, run_row_campaign
from tests.sim.sql.small_limits import lower_limits
from tests.sim.sql.test_planted_bugs import plant
from tests.sim.sql.test_row_locks import ADD, simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


def after_definition(work):
    def run(self, sql, number):
        if sql.isolation == "read committed" and self.rng.random() < 0.3:
            sql.execute(self.rng.choice([f"CREATE TABLE made{number} (n)", "ANALYZE accounts"]))
            if self.rng.random() < 0.15:
                self.later(self.rng.uniform(0, 0.05), lambda: self.strike(self.rng.choice(self.hosts), "migration"))
        work(self, sql, number)
        if sql.isolation and (branch := sql._driver.tx.branch):
            branch.check_invariants()

    return run


class MigratingCampaign(RowCampaign):
    append = after_definition(RowCampaign.append)
    transfer = after_definition(RowCampaign.transfer)
    relate = after_definition(RowCampaign.relate)
    update_all = after_definition(RowCampaign.update_all)

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.levels += ["read committed"] * 8


@pytest.mark.parametrize("has_faults", search([True, False], quick_count=1))
@pytest.mark.parametrize("seed", search(range(2, 42), quick_count=1))
def test_no_row_is_lost_or_left_without_its_parent(monkeypatch, seed, has_faults):
    if seed % 4 == 3:
        lower_limits(monkeypatch)
    with marks.expect("sql: a branch locked rows"):
        run_row_campaign(seed, monkeypatch, 100, has_faults, MigratingCampaign)


def around_definition(work):
    def run(self, sql, number):
        moment = self.rng.choice(["before", "after", "", ""]) if sql.isolation else ""
        if moment == "before":
            sql.execute(f"CREATE TABLE made{number} (n)")
        if moment and self.rng.random() < 0.15:
            self.later(self.rng.uniform(0, 0.05), lambda: self.strike(self.rng.choice(self.hosts), "migration"))
        work(self, sql, number)
        if moment == "after":
            sql.execute(f"CREATE TABLE made{number} (n)")
        if moment and (branch := sql._driver.tx.branch):
            branch.check_invariants()

    return run


class FixedCampaign(RowCampaign):
    append = around_definition(RowCampaign.append)
    transfer = around_definition(RowCampaign.transfer)
    relate = around_definition(RowCampaign.relate)


@pytest.mark.parametrize("seed", search(range(30), quick_count=0))
def test_definitions_above_read_committed_cause_no_anomaly(monkeypatch, seed):
    if seed % 4 == 3:
        lower_limits(monkeypatch)
    with marks.expect("sql: a branch locked what it had read"):
        run_row_campaign(seed, monkeypatch, 100, True, FixedCampaign)


CREATE = "CREATE TABLE made (n)"
ADOPT = "INSERT INTO child VALUES (1, 1)"
REMOVE = "DELETE FROM t WHERE id = 1"
# What the migration has done, and what another transaction commits while its locks are lost.
CONFLICTS = {
    "unchanged row": (f"{CREATE}; UPDATE t SET n = 0 WHERE id = 1", ADD(1)),
    "earlier row": (f"UPDATE t SET n = 0 WHERE id = 1; {CREATE}", ADD(1)),
    "parent": (f"{CREATE}; {ADOPT}", REMOVE),
    "parent of an earlier row": (f"{ADOPT}; {CREATE}", REMOVE),
    "child": (f"{CREATE}; {REMOVE}", ADOPT),
    "value": (f"{CREATE}; UPDATE t SET name = 'a' WHERE id = 1", "UPDATE t SET name = 'a' WHERE id = 2"),
}


@pytest.mark.parametrize("name", CONFLICTS)
@simulated
async def test_a_migration_that_has_lost_its_locks_notices_a_conflict(bed, name):
    own, foreign = CONFLICTS[name]
    # A long transaction makes all commits keep their logs.
    await bed.begin("INSERT INTO child VALUES " + ", ".join(f"({number}, NULL)" for number in range(100, 300)))
    host, outcome = await bed.elsewhere(own, "SELECT * FROM t; COMMIT")
    host.pause()
    await asyncio.sleep(5)
    await bed.begin(foreign, "COMMIT")
    host.resume()
    await asyncio.sleep(5)
    assert outcome == [SerializationFailure]


@simulated
async def test_a_migration_outlasts_an_election_beside_writers_of_its_table(bed):
    migration = await bed.begin(CREATE, ADD(1))
    await bed.begin(ADD(2), "COMMIT")
    await migration(ADD(2))
    bed.depose()
    await asyncio.sleep(5)
    await bed.begin(ADD(3), "COMMIT")
    await migration("COMMIT")
    assert await bed.values() == [1, 2, 1]


@pytest.mark.parametrize("own", [f"{CREATE}; SELECT * FROM t", f"SELECT * FROM t; {CREATE}"])
@simulated
async def test_above_read_committed_it_also_notices_a_change_of_what_it_has_read(bed, own):
    await bed.begin("INSERT INTO child VALUES " + ", ".join(f"({number}, NULL)" for number in range(100, 300)))
    host, outcome = await bed.elsewhere(own, "SELECT * FROM t; COMMIT", level="repeatable read")
    host.pause()
    await asyncio.sleep(5)
    await bed.begin(ADD(1), "COMMIT")
    host.resume()
    await asyncio.sleep(5)
    assert outcome == [SerializationFailure]


@pytest.mark.long
def test_reads_without_locks_are_found(monkeypatch):
    plant(monkeypatch, Branch.keys_for, " | self._read_keys(text, parameters)", "")
    with pytest.raises((AssertionError, ProgramFailed), match="committed"):
        test_above_read_committed_it_also_notices_a_change_of_what_it_has_read(own=f"{CREATE}; SELECT * FROM t")


BUGS = {
    "unchanged row": (Branch.finish, "self.rows.check_lost_locks()", "pass"),
    "parent": (Branch._replay, "self.rows.end_replay", "dict"),
}


@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(monkeypatch, name):
    plant(monkeypatch, *BUGS[name])
    with pytest.raises((AssertionError, ProgramFailed), match="committed"):
        test_a_migration_that_has_lost_its_locks_notices_a_conflict(name=name)
