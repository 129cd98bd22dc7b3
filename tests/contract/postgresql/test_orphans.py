"""Beside the old orphans of keys that are NOT VALID, generated transactions fail exactly where PostgreSQL's do."""

import contextlib
import random
import sqlite3

import psycopg
import pytest

import quorate.sql
import quorate.sync
from quorate.sql.concurrent import orphans, spooled, watched_changes
from quorate.sql.concurrent.runs import StatementRun
from quorate.sql.concurrent.transaction import RowTransaction
from tests.searches import search
from tests.sim.sql.test_planted_bugs import plant

pytestmark = [pytest.mark.real, pytest.mark.slow]

TIMINGS = {"soon": "DEFERRABLE", "late": "DEFERRABLE INITIALLY DEFERRED"}
SCHEMA = "CREATE TABLE parents (id int PRIMARY KEY); INSERT INTO parents VALUES (1), (2);" + "".join(
    f"""CREATE TABLE {name} (id int PRIMARY KEY, parent int, v int);
    INSERT INTO {name} VALUES (1, 1, 0), (2, 404, 0), (3, 404, 0), (4, 405, 0);
    ALTER TABLE {name} ADD FOREIGN KEY (parent) REFERENCES parents {timing} NOT VALID;"""
    for name, timing in TIMINGS.items()
)
STATEMENTS = [
    "INSERT INTO {child} VALUES ({n}, {parent}, 0)",
    "INSERT INTO late VALUES ({n}, {parent}, 0)",
    "UPDATE {child} SET parent = CASE id WHEN 1 THEN {parent} ELSE 2 END WHERE id < 3",
    "UPDATE {child} SET parent = {parent} WHERE id > 4",
    "UPDATE {child} SET id = id + 100 WHERE id > 4",
    "DELETE FROM {child} WHERE id = {id}",
    "DELETE FROM {child} WHERE id > 4",
    "DELETE FROM late WHERE parent > 400",
    "INSERT INTO parents VALUES ({parent}) ON CONFLICT DO NOTHING",
    "UPDATE parents SET id = 405 WHERE id = 1",
    "DELETE FROM parents WHERE id = {parent}",
    "SET CONSTRAINTS ALL {timing}",
]
# PostgreSQL checks a row again if its transaction has written it before. So this runs only once, and first.
SAVE = "UPDATE {child} SET parent = parent, v = 1 WHERE id = 4"


def generated(seed, mode):
    rng = random.Random(seed)
    forms = [SAVE, *rng.choices(STATEMENTS, k=rng.randint(2, 6))]
    if mode != "rows":
        forms.insert(rng.randrange(len(forms)), "CREATE TABLE other (n int)")
    if rng.random() < 0.4:
        start, end = sorted(rng.sample(range(len(forms) + 1), 2))
        forms[start:end] = ["SAVEPOINT s", *forms[start:end], "ROLLBACK TO s"]
    choices = {"child": [*TIMINGS], "parent": [1, 2, 7, 404], "id": [1, 2, 3, 4], "timing": ["IMMEDIATE", "DEFERRED"]}
    return [
        form.format(n=n, **{name: rng.choice(values) for name, values in choices.items()})
        for n, form in enumerate(forms, 5)
    ]


def outcomes(sql, texts, level, schema):
    """Return the errors of a transaction and the rows that it leaves."""
    sql.execute(f"DROP TABLE IF EXISTS other, soon, late, parents; {schema}")
    sql.execute(f"BEGIN ISOLATION LEVEL {level}")
    found = []
    for text in [*texts, "COMMIT"]:
        sql.execute("SAVEPOINT attempt")
        try:
            sql.execute(text)
        except (sqlite3.IntegrityError, psycopg.IntegrityError) as error:
            found.append((text, error.sqlstate))
            if text != "COMMIT":
                sql.execute("ROLLBACK TO attempt")
    return found, [sql.execute(f"SELECT * FROM {name} ORDER BY id").fetchall() for name in ("parents", *TIMINGS)]


def compare(postgresql, mode, seeds):
    level = "repeatable read" if mode in ("whole database", "whole tables") else "read committed"
    schema = SCHEMA.replace("CREATE", "CREATE TEMP") if mode == "temporary" else SCHEMA
    with quorate.sync.open(":memory:") as db:
        sql = quorate.sql.open(db, "app", dialect="postgresql", isolation_level=None)
        with contextlib.closing(sql):
            for seed in seeds:
                texts = generated(seed, mode)
                assert outcomes(sql, texts, level, schema) == outcomes(postgresql, texts, level, schema), (
                    f"seed {seed}: {texts}"
                )


@pytest.mark.parametrize("first", search(range(20, 120, 10), quick_count=1))
@pytest.mark.parametrize(
    "mode",
    search(["rows", "migration", "large migration", "whole database", "temporary", "whole tables"], quick_count=5),
)
def test_old_orphans_neither_excuse_nor_fail_a_transaction(postgresql, monkeypatch, mode, first):
    if mode == "large migration":
        monkeypatch.setattr(watched_changes, "WATCHED_BYTES_MAX", 0)
    if mode == "whole database":
        monkeypatch.setattr(RowTransaction, "_can_branch", lambda _: False)
    if first % 20 == 0:
        monkeypatch.setattr(spooled, "MEMORY_BYTES_MAX", 0)
    compare(postgresql, mode, range(first, first + 10))


BUGS = {
    "a statement relies on the count": (StatementRun._start, "space.check_references(", "bool("),
    "an orphan is not remembered": (orphans.Orphans.checked, "self.add(rows)", "pass"),
    "the orphans of the log are lost": (RowTransaction._end_log, "self.find_orphans_of_log()", "pass"),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(postgresql, monkeypatch, name):
    plant(monkeypatch, *BUGS[name])
    with pytest.raises(AssertionError, match="seed"):
        compare(postgresql, "migration", range(200))
