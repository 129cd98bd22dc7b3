"""Statements that write temporary and stored tables change both or neither, while clients and leaders fail."""

from collections import Counter

import pytest

from quorate.kernel import marks
from quorate.sim.failures import ProgramFailed
from quorate.sql.concurrent.runs import StatementRun
from quorate.sql.concurrent.workspace import Workspace
from tests.searches import search
from tests.sim.sql.narrow_locks import narrow_locks  # noqa: F401  (a fixture)
from tests.sim.sql.row_campaign import RowCampaign, run_row_campaign
from tests.sim.sql.small_limits import lower_limits
from tests.sim.sql.test_planted_bugs import plant

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

TEMPORARY = """BEGIN; CREATE TEMP TABLE transfers (number INTEGER PRIMARY KEY);
CREATE TEMP TABLE moves (number INT REFERENCES transfers DEFERRABLE INITIALLY DEFERRED, account INT, change INT);
CREATE TEMP TABLE copies (number INT);
CREATE TEMP TRIGGER moving AFTER INSERT ON moves
  BEGIN UPDATE accounts SET balance = balance + NEW.change WHERE id = NEW.account; END;
COMMIT"""
COPY = "INSERT INTO copies SELECT number FROM (SELECT * FROM receipts WHERE id = ? FOR UPDATE)"
COUNTS = "SELECT number, count(*) FROM (SELECT number FROM moves UNION ALL SELECT * FROM copies) GROUP BY 1"


class TemporaryCampaign(RowCampaign):
    def transact(self, sql, host):
        if not hasattr(sql, "row_counts"):
            sql.executescript(TEMPORARY)
            sql.row_counts = Counter()
        super().transact(sql, host)
        counts = dict(sql.execute(COUNTS).fetchall())
        for number, count in sql.row_counts.items():
            allowed = {"ok": [count], "fail": [0], "info": [0, count]}[self.outcomes[number]]
            assert counts.get(number, 0) in allowed, "temporary rows have not followed their transaction"

    def sign(self, sql, number):
        super().sign(sql, number)
        if sql.isolation:
            sql.row_counts[number] += 1
            sql.execute(COPY, [self.receipts[number]])

    def transfer(self, sql, number):
        sql.row_counts[number] += 4
        source, *others = self.rng.sample(range(4), 4)
        sql.execute("INSERT INTO moves VALUES (?, ?, -3)", [number, source])
        self.think()
        sql.execute("SAVEPOINT moved")
        for _ in range(self.rng.choice([1, 2])):
            sql.execute("ROLLBACK TO moved")
            targets = self.rng.choice([others, others[:1] * 3])
            sql.executemany("INSERT INTO moves VALUES (?, ?, 1)", [(number, one) for one in targets])
            self.think()
        sql.execute("INSERT INTO transfers VALUES (?)", [number])


@pytest.mark.parametrize("seed", search(range(11, 31), quick_count=0))
def test_temporary_and_stored_rows_agree(monkeypatch, seed):
    if seed % 2:
        lower_limits(monkeypatch)
    with marks.expect("sql: a statement ran again"):
        run_row_campaign(seed, monkeypatch, 100, kind=TemporaryCampaign)


@pytest.mark.parametrize("seed", search(range(11, 15), quick_count=0))
def test_they_agree_if_each_copy_locks_the_database(monkeypatch, seed):
    monkeypatch.setattr(Workspace, "has_wide_locks", True)
    with marks.expect("sql: a transaction with row locks took the turn"):
        run_row_campaign(seed, monkeypatch, 100, kind=TemporaryCampaign)


@pytest.mark.long
def test_a_planted_bug_is_found(monkeypatch):
    plant(monkeypatch, StatementRun._start, "space.temporary.begin_run()", "pass")
    with pytest.raises((AssertionError, ProgramFailed), match="temporary rows"):
        test_temporary_and_stored_rows_agree(monkeypatch, 11)


class UndoneDefinitions(TemporaryCampaign):
    def sign(self, sql, number):
        super().sign(sql, number)
        if sql.isolation and self.rng.random() < 0.3:
            for text in ("SAVEPOINT defined", "CREATE TABLE undone (n)", "DELETE FROM copies", "ROLLBACK TO defined"):
                sql.execute(text)
                self.think()


@pytest.mark.parametrize("seed", search(range(11, 23), quick_count=0))
def test_they_agree_after_a_rollback_across_a_definition(monkeypatch, seed):
    with marks.expect("sql: a branch began again for temporary tables"):
        run_row_campaign(seed, monkeypatch, 100, kind=UndoneDefinitions)
