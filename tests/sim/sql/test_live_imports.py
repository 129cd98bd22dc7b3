"""Imports and data migrations are atomic, and lose no row of other writers, while the leader fails."""

import asyncio
import random
import sqlite3
import time

import pytest

from quorate.sim.failures import ProgramFailed
from quorate.sql import csv_import
from quorate.sql.concurrent.branches import Branch
from quorate.sql.concurrent.orphan_lists import OrphanList
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.csv_replacements import TableReplacement
from quorate.sql.databases import collector
from quorate.sql.typed.connection_functions import ConnectionFunctions
from tests.searches import search
from tests.sim.sql.small_limits import lower_limits
from tests.sim.sql.test_planted_bugs import plant
from tests.sim.sql.test_row_locks import ADD, simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

INSERT = "INSERT INTO t (n) VALUES (-1) RETURNING id"


async def beside_faults(bed, seed, work, **options):
    """Run some work beside an inserter. Return whether it has succeeded, and the ids that the inserter has got."""

    def attempt(sql):
        try:
            work(sql)
        except sqlite3.OperationalError:
            return False
        return True

    def insert(sql):
        while not task.done():
            try:
                ids.extend(sql.execute(INSERT).fetchall())
            except sqlite3.OperationalError:
                sql.rollback()

    rng = random.Random(seed)
    ids = []
    async with bed.client() as one, bed.client() as other:
        await bed.in_thread(other, lambda sql: ids.extend(sql.execute(INSERT)), isolation="read committed")
        task = asyncio.create_task(bed.in_thread(one, attempt, isolation="read committed", **options))
        inserter = asyncio.create_task(bed.in_thread(other, insert, isolation="read committed"))
        await asyncio.sleep(rng.uniform(0, 0.15))
        bed.depose(rng.choice(["crash", "pause", "cut"]))
        await inserter
        return await task, ids


@pytest.mark.parametrize("seed", search(range(12), quick_count=0))
@simulated
async def test_a_replacement_is_atomic_and_gives_no_id_twice(bed, seed, monkeypatch, tmp_path):
    def replace(sql):
        csv_import.import_csv(sql, path, "t", replace=True)

    lower_limits(monkeypatch)
    monkeypatch.setattr(csv_import, "_BATCH_ROW_COUNT", 3)
    (path := tmp_path / "t.csv").write_text("n\n" + "7\n" * 20)
    async with bed.client() as db:
        if seed % 2:  # after this the key has AUTOINCREMENT, so only rows are locked
            await bed.in_thread(db, replace)
            await bed.query(db, "UPDATE t SET n = 0")
        old = await bed.query(db, "SELECT id FROM t")
        is_done, ids = await beside_faults(bed, seed, replace)
        values = [n for n in await bed.values() if n >= 0]
        assert values == [7] * 20 or (values == [0] * len(old) and not is_done)
        given = old + ids + await bed.query(db, "SELECT id FROM t WHERE n = 7")
        assert len(given) == len(set(given)), "an id repeats"
        kept = await bed.query(db, "SELECT id FROM t WHERE n = -1 ORDER BY id")
        are_kept = [one in kept for one in ids]
        assert are_kept == sorted(are_kept), "only the rows before the import are deleted"


@pytest.mark.parametrize("seed", search(range(12), quick_count=0))
@pytest.mark.parametrize("has_wide_locks", [True, False])
@simulated
async def test_a_migration_keeps_its_numbers_and_its_orphans(bed, seed, monkeypatch, has_wide_locks):
    """Only with narrow locks can the inserter take a guessed id, so that a statement runs twice."""

    def migrate(sql):
        sql.execute("BEGIN; CREATE SEQUENCE numbers START 100")
        sql.execute("CREATE TABLE late (t int REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
        sql.execute("INSERT INTO late VALUES (1), (1), (1), (2); DELETE FROM t WHERE id < 3")
        for _ in range(5):
            sql.execute("INSERT INTO t (n) VALUES (nextval('numbers')), (nextval('numbers'))")
        sql.execute("SAVEPOINT s; DELETE FROM late; SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO s")
        sql.execute("INSERT INTO t (id, n) VALUES (1, 0)")
        try:
            sql.execute("SET CONSTRAINTS ALL IMMEDIATE")
        except sqlite3.IntegrityError:
            sql.execute("DELETE FROM late WHERE t = 2; COMMIT")
        else:
            raise AssertionError("an orphan is forgotten")

    lower_limits(monkeypatch, 2 + seed % 2)
    monkeypatch.setattr(Workspace, "has_wide_locks", has_wide_locks)
    is_done, ids = await beside_faults(bed, seed, migrate, dialect="postgresql")
    values = await bed.values()
    numbers = sorted(n for n in values if n > 0)
    assert numbers == [*range(100, 110)] or not (numbers or is_done), "a number repeats"
    assert values.count(-1) >= len(ids)


@simulated
async def test_a_replay_that_outlasts_replaced_pages_stops_no_writer(bed, monkeypatch):
    """If the logs of the others are gone after it, the commit has to replay once more while all others wait."""

    def slow_down(owner, name, span_s):
        function = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *given: time.sleep(span_s) or function(*given))

    def write(sql):
        while not commit.done():
            sql.execute(ADD(1))
            time.sleep(0.3)

    monkeypatch.setattr(collector, "KEEP_S", 6.0)
    monkeypatch.setattr("quorate.sql.concurrent.commits.BRANCH_ROW_COUNT", 3)
    monkeypatch.setattr("quorate.sqlbase.core.messages.ROW_COUNT_MAX", 2)
    large = await bed.begin("INSERT INTO child (t) VALUES (2), (2), (2), (2), (2)")
    await bed.begin(ADD(1), "COMMIT")
    slow_down(Workspace, "_replay_all", 10)
    slow_down(Branch, "finish", 2)
    commit = large("COMMIT")
    async with bed.client() as db:
        await bed.in_thread(db, write, isolation="read committed", timeout=3)
        await commit
        assert await bed.query(db, "SELECT count(*) FROM child") == [(5,)]


@pytest.mark.long
def test_it_would_if_the_reader_counted_as_new(monkeypatch):
    plant(monkeypatch, Workspace.rebase, "head, began_ns", "head, self.session.store.presence.now()")
    with pytest.raises((sqlite3.OperationalError, ProgramFailed), match="waited"):
        test_a_replay_that_outlasts_replaced_pages_stops_no_writer(monkeypatch=monkeypatch)


BUGS = {
    "an id repeats": (TableReplacement._keep_ids, "{folded(self._name): position}", "{}"),
    "a number repeats": (ConnectionFunctions._once, "self._recorded_count() != recorded_count", "False"),
    "an orphan is forgotten": (OrphanList.cut, "rows.cut(length)", "rows.cut(length // 2)"),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(monkeypatch, tmp_path, name):
    def search_seeds():
        for seed in range(6):
            test_a_replacement_is_atomic_and_gives_no_id_twice(seed=seed, monkeypatch=monkeypatch, tmp_path=tmp_path)
            test_a_migration_keeps_its_numbers_and_its_orphans(seed=seed, monkeypatch=monkeypatch, has_wide_locks=False)

    plant(monkeypatch, *BUGS[name])
    with pytest.raises((AssertionError, ProgramFailed), match=name):
        search_seeds()
