"""Locks on rows that stay unchanged, in the forms that tests/contract/interleavings cannot give to PostgreSQL."""

import pytest

from quorate.sql import LockTimeout
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
UPSERT = "INSERT INTO t (id) VALUES (?) ON CONFLICT (id) DO UPDATE SET n = ? WHERE t.n = ?"


def free_rows(site):
    return site.column("SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED")


@pytest.mark.parametrize("dialect", ["sqlite", "postgresql"])
def test_each_item_of_an_upsert_locks_its_row(site, dialect):
    assert site.begin(dialect=dialect).executemany(UPSERT, [(1, 0, 10), (3, 0, 10), (4, 0, 10)]).rowcount == 2
    assert free_rows(site) == [2]


def test_each_conflict_clause_locks_its_row(site):
    site.begin().execute(
        """INSERT INTO main.t VALUES (1, 0, 'x'), (9, 0, 'B') ON CONFLICT (id) DO UPDATE SET n = :n WHERE :n -- never
        ON CONFLICT DO UPDATE SET n = 0 WHERE NULL;""",
        {"n": 0},
    )
    assert free_rows(site) == [3]


def test_the_table_of_an_upsert_may_be_named_excluded(site):
    site.plain.executescript("CREATE TABLE excluded (name UNIQUE, n); INSERT INTO excluded VALUES ('a', 0)")
    assert site.column("INSERT INTO excluded VALUES ('a', 1) ON CONFLICT DO UPDATE SET n = 2 RETURNING n") == [2]


def test_an_upsert_with_parameters_waits_for_the_removal_of_another_duplicate(site):
    other = site.begin()
    other.execute("DELETE FROM t WHERE id = 1")
    with pytest.raises(LockTimeout):
        site.begin(timeout=0).execute("INSERT INTO t VALUES (?, 0, 'a') ON CONFLICT (id) DO UPDATE SET n = ?", [9, 0])


@pytest.mark.parametrize("end", ["LIMIT ?, ? FOR UPDATE", "FOR UPDATE LIMIT ? OFFSET ?"])
def test_an_offset_from_a_parameter_locks_the_skipped_rows(site, end):
    cursor = site.begin().execute(f"SELECT n, n + ? AS n FROM t ORDER BY id {end}", [5, 1, 1])
    assert ([one[0] for one in cursor.description], cursor.fetchall()) == (["n", "n"], [(20, 25)])
    assert free_rows(site) == [3]


def test_the_upsert_of_a_trigger_keeps_others_from_its_row(site):
    site.plain.execute(
        """CREATE TRIGGER claim AFTER INSERT ON child BEGIN
        INSERT INTO t (id) VALUES (NEW.id) ON CONFLICT DO UPDATE SET n = 0 WHERE false; END"""
    )
    site.begin().execute("INSERT INTO child VALUES (1, NULL)")
    with pytest.raises(LockTimeout):
        site.plain.execute("SELECT * FROM t WHERE id = 1 FOR UPDATE NOWAIT")


def test_a_key_that_has_become_immediate_locks_its_parents(site):
    sql = site.begin(dialect="postgresql")
    sql.execute("INSERT INTO late VALUES (1, 1)")
    assert free_rows(site) == [1, 2, 3]
    sql.execute("SET CONSTRAINTS ALL IMMEDIATE")
    sql.execute("INSERT INTO late VALUES (2, 2)")
    assert free_rows(site) == [3]


def test_for_key_share_keeps_a_row_whose_referenced_value_is_null(site):
    site.plain.executescript(
        "CREATE TABLE p (code UNIQUE); CREATE TABLE c (code REFERENCES p (code)); INSERT INTO p VALUES (NULL)"
    )
    site.begin().execute("SELECT * FROM p FOR KEY SHARE")
    with pytest.raises(LockTimeout):
        site.begin(timeout=0).execute("DELETE FROM p")


@pytest.mark.parametrize(
    "text",
    [
        "SELECT * FROM (SELECT * FROM t FOR UPDATE) AS own WHERE n = ?",
        "SELECT * FROM (SELECT * FROM (SELECT * FROM t FOR UPDATE SKIP LOCKED) AS a) AS b WHERE n = ?",
        "SELECT * FROM (SELECT * FROM t ORDER BY name) AS own WHERE n = ? FOR UPDATE",
        "UPDATE t SET n = 0 FROM (SELECT * FROM t FOR UPDATE) AS own WHERE own.id = t.id AND own.n = ? RETURNING t.id",
    ],
)
def test_a_condition_around_a_subquery_limits_its_locks(site, text):
    assert [row[0] for row in site.begin(dialect="postgresql").execute(text, [20])] == [2]
    assert free_rows(site) == [1, 3]


def test_a_random_choice_with_effects_locks_one_row(site):
    text = "SELECT id, pg_try_advisory_xact_lock(id) FROM t ORDER BY random() LIMIT 1 FOR UPDATE SKIP LOCKED"
    [(chosen, _)] = site.begin(dialect="postgresql").execute(text)
    assert {1, 2, 3}.difference(free_rows(site)) == {chosen}


def test_a_subquery_whose_columns_are_unused_locks_the_latest_rows(site):
    sql = site.open(isolation_level=None)
    sql.execute("INSERT INTO child VALUES (1, 1)")
    sql.execute("BEGIN")
    sql.execute("SELECT t.id FROM t LEFT JOIN (SELECT * FROM child FOR UPDATE) AS own ON own.id = t.id")
    assert site.column("SELECT id FROM child FOR UPDATE SKIP LOCKED") == []
