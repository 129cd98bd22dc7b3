"""Clients that keep gathering statistics and changing the schema lose nothing while they and their leaders fail."""

import contextlib
import sqlite3
import time

import pytest

import quorate.sql
from quorate.sql.concurrent import estimates
from quorate.sql.typed.schema import recreation
from tests.searches import search
from tests.sim.sql.row_campaign import RowCampaign, run_row_campaign
from tests.sim.sql.test_estimates import ROWS, TABLE

pytestmark = pytest.mark.slow

NEWEST = "SELECT placed FROM t WHERE status = 1 ORDER BY placed DESC LIMIT 1"


class EstimateCampaign(RowCampaign):
    def create(self, sql):
        with contextlib.closing(self.typed(sql)) as typed:
            typed.execute(f"{TABLE}; CREATE TABLE empty (id serial PRIMARY KEY)")
            typed.execute("CREATE TABLE receipts (number int, handled_count int)")  # the campaign looks for jobs there
            typed.executemany(ROWS, [[0]] * 3)

    def typed(self, sql):
        return quorate.sql.open(sql.blocking, "app", dialect="postgresql", autocommit=True, timeout=20)

    async def work(self, env, host):
        def some(sql):
            with contextlib.closing(self.typed(sql)) as typed:
                while not self.is_over:
                    self.transact(typed, host)
                    time.sleep(0.2)

        async with self.client(env, timeout_s=1) as db:
            while not self.is_over:
                with contextlib.suppress(sqlite3.OperationalError):
                    await self.in_thread(db, some)

    def transact(self, sql, host):
        number = next(self.numbers)
        self.outcomes[number] = "fail"
        try:
            sql.execute(f"BEGIN ISOLATION LEVEL {self.rng.choice(['READ COMMITTED', 'REPEATABLE READ'])}")
            if self.rng.random() < 0.2:
                self.strike(host, "query")
            assert sql.execute(NEWEST).fetchall() == [(300,)]
            if number % 4 == 0:
                sql.execute(f"ALTER TABLE empty ADD c{number} int")
            sql.execute("INSERT INTO t (status, placed, writer) VALUES (2, 0, ?)", [number])
            assert sql.execute("SELECT count(*) FROM t WHERE status = 2 AND writer = ?", [number]).fetchall() == [(1,)]
            self.outcomes[number] = "info"
            sql.execute("COMMIT")
            self.outcomes[number] = "ok"
            assert number % 4 or sql.execute(f"SELECT c{number} FROM empty").fetchall() == []
            self.counts["good plans"] += str(sql.execute(f"EXPLAIN {NEWEST}").fetchall()).count("by_placed")
        except sqlite3.OperationalError:
            if sql.in_transaction:
                sql.execute("ROLLBACK")
        self.counts[self.outcomes[number]] += 1

    def check_rows(self, sql):
        committed = {number for (number,) in sql.execute("SELECT writer FROM t WHERE status = 2")}
        assert {one for one, outcome in self.outcomes.items() if outcome == "ok"} <= committed, "a commit was lost"
        assert all(self.outcomes[one] != "fail" for one in committed), "a failed transaction has committed"
        columns = {name for (name,) in sql.execute("SELECT name FROM pragma_table_info('empty')")}
        assert columns == {"id", *(f"c{one}" for one in committed if one % 4 == 0)}, "a definition was lost"
        assert len(columns) > 2, "definitions keep failing"
        assert not sql.execute("SELECT 1 FROM sqlite_schema WHERE name GLOB 'sqlite_stat*'").fetchall(), "were stored"
        assert sql.execute("PRAGMA integrity_check").fetchall() == [("ok",)]

    def check_lists(self, sql):
        """This campaign has no lists."""


@pytest.mark.parametrize("seed", search([0, 3, 4, 10, 13, 20], quick_count=1))
def test_rows_definitions_and_plans_outlast_faults(seed, monkeypatch):
    monkeypatch.setattr(estimates, "_AGE_MAX", 0)
    monkeypatch.setattr(recreation, "_ENTRY_COUNT_MIN", 0)
    counts = run_row_campaign(seed, monkeypatch, 40, kind=EstimateCampaign)
    assert counts["client struck in a query"] + counts["node struck in a query"] >= 3
    assert counts["good plans"] >= 30
