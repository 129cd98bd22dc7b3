"""Ids, locks and snapshots keep the meaning that they have in PostgreSQL while the schema changes."""

import sqlite3

import pytest

from quorate.sql import LockTimeout, SerializationFailure
from tests.sim.sql.narrow_locks import narrow_locks  # noqa: F401  (a fixture)
from tests.unit.sql.test_branch_rows import ADD_OTHER, NEW_SHOP, column
from tests.unit.sql.test_bystanders import ADD, typed  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
pytestmark = pytest.mark.slow

FIXED = "BEGIN ISOLATION LEVEL REPEATABLE READ"


@pytest.mark.parametrize("text", ["INSERT INTO big DEFAULT VALUES", "SELECT nextval('big_id_seq')"])
def test_an_exhausted_bigserial_names_its_sequence(typed, text):
    one, _, _ = typed
    one.execute(f"CREATE TABLE big (id bigserial PRIMARY KEY); SELECT setval('big_id_seq', {2**63 - 2}); {text}")
    one.execute(f"BEGIN; {ADD}; SAVEPOINT s")
    with pytest.raises(sqlite3.DataError, match='end of sequence "big_id_seq"'):
        one.execute(text)
    assert column(one, "ROLLBACK TO s; COMMIT; SELECT n FROM shops") == [2, 2]


def test_a_new_label_fails_no_older_snapshot(typed):
    one, _, impatient = typed
    one.execute("""CREATE TYPE stage AS ENUM ('b', 'a'); CREATE TABLE parcels (s stage UNIQUE);
        CREATE VIEW late AS SELECT s FROM parcels WHERE s > 'b'""")
    one.execute(f"{FIXED}; INSERT INTO parcels VALUES ('a')")
    impatient.execute("ALTER TYPE stage ADD VALUE 'c' BEFORE 'a'")
    impatient.execute("INSERT INTO parcels VALUES ('c')")
    assert column(one, "INSERT INTO parcels VALUES ('b') ON CONFLICT (s) DO NOTHING; SELECT * FROM late") == ["a"]
    assert column(one, "COMMIT; SELECT * FROM parcels ORDER BY s") == ["b", "c", "a"]
    assert column(one, "PRAGMA integrity_check") == ["ok"]


VIEW = "CREATE OR REPLACE VIEW inner_view AS SELECT {} AS n".format
FUNCTION = "CREATE OR REPLACE FUNCTION inner_call() RETURNS int LANGUAGE sql STABLE AS 'SELECT {}'".format


@pytest.mark.parametrize(
    ("define", "query"),
    [
        (VIEW, "SELECT * FROM outer_view"),
        (VIEW, "SELECT outer_call()"),
        (FUNCTION, "SELECT outer_call()"),
        (FUNCTION, "SELECT inner_call()"),
    ],
)
def test_a_query_does_not_begin_to_use_a_replaced_definition(typed, define, query):
    one, earlier, other = typed
    other.execute(f"""{VIEW(1)}; {FUNCTION(1)}; CREATE VIEW outer_view AS SELECT * FROM inner_view;
        CREATE FUNCTION outer_call() RETURNS int LANGUAGE plpgsql STABLE
        AS 'BEGIN RETURN inner_call() * (SELECT n FROM outer_view); END'""")
    one.execute(f"{FIXED}; SELECT * FROM shops")
    earlier.execute(f"{FIXED}; {query}")
    other.execute(define(2))
    assert column(earlier, query) == [1]
    assert column(one, "SELECT n FROM shops") == [1, 2]
    with pytest.raises(SerializationFailure, match=r"(definition of|function) inner"):
        one.execute(query)
    assert column(one, f"ROLLBACK; {FIXED}; SELECT 1; {query}") == [2]


@pytest.mark.parametrize(
    ("key", "row"), [("(a) REFERENCES pairs", "1, ''"), ("(b, a) REFERENCES pairs (b, a)", "5, 'x'")]
)
def test_for_update_stops_the_children_of_a_later_foreign_key(typed, key, row):
    one, _, impatient = typed
    one.execute("""CREATE TABLE pairs (id int PRIMARY KEY, a int, b text, UNIQUE (b, a));
        INSERT INTO pairs VALUES (1, 5, 'x'), (2, 2, 'y')""")
    one.execute("BEGIN; SELECT 1 FROM pairs WHERE id = 1 FOR UPDATE; SELECT 1 FROM pairs FOR NO KEY UPDATE")
    impatient.execute(f"CREATE TABLE uses (a int, b text, FOREIGN KEY {key})")
    impatient.execute("INSERT INTO uses VALUES (2, 'y')")
    with pytest.raises(LockTimeout, match="a row of pairs"):
        impatient.execute(f"INSERT INTO uses VALUES ({row})")


@pytest.mark.parametrize("is_large", [False, True])
def test_the_setval_that_ends_an_import_stops_no_writer(typed, monkeypatch, is_large):
    one, _, impatient = typed
    if is_large:
        monkeypatch.setattr("quorate.sql.concurrent.commits.BRANCH_ROW_COUNT", 0)
    else:
        impatient.execute(f"BEGIN; {ADD}")
    one.execute("BEGIN; INSERT INTO shops VALUES (9, 9)")
    assert column(one, "SELECT setval('shops_id_seq', coalesce(max(id), 1), max(id) IS NOT NULL) FROM shops") == [9]
    impatient.execute(ADD_OTHER)
    one.commit()
    assert column(impatient, NEW_SHOP) == [10]


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
@pytest.mark.parametrize("definition", ["CREATE TEMP TABLE made AS SELECT n FROM shops", "ALTER TABLE notes ADD m int"])
def test_a_definition_above_read_committed_leaves_other_tables_free(typed, level, definition):
    one, other, impatient = typed
    other.execute(f"BEGIN; {ADD}")
    one.execute(f"BEGIN ISOLATION LEVEL {level}; {definition}; SELECT * FROM notes")
    impatient.execute(ADD_OTHER)
    other.commit()
    assert column(one, "COMMIT; SELECT n FROM shops") == [2, 12]


@pytest.mark.parametrize(
    "steps",
    [
        "SELECT * FROM shops; {}",
        "{}; SELECT total()",
        "{}; INSERT INTO notes SELECT n FROM shops",
        "INSERT INTO notes VALUES (1); SAVEPOINT s; {}; SELECT * FROM shops; ROLLBACK TO s",
    ],
)
def test_what_it_has_read_stays_unchanged(typed, steps):
    one, _, impatient = typed
    one.execute(
        "CREATE FUNCTION total() RETURNS int LANGUAGE plpgsql STABLE AS 'BEGIN RETURN (SELECT sum(n) FROM shops); END'"
    )
    one.execute(f"{FIXED}; {steps.format('CREATE TABLE made (n int)')}")
    with pytest.raises(LockTimeout, match="the table shops"):
        impatient.execute(ADD)
    impatient.execute("INSERT INTO sales (shop) VALUES (1)")
    assert column(one, "SELECT total()") == [3]
    one._driver.tx.branch.check_invariants()
    assert column(one, "COMMIT; SELECT shop FROM sales") == [1]


def test_it_fails_if_an_earlier_result_has_changed(typed):
    one, other, _ = typed
    one.execute(f"{FIXED}; SELECT * FROM shops")
    other.execute(ADD)
    with pytest.raises(SerializationFailure):
        one.execute("CREATE TABLE made (n int)")


@pytest.mark.parametrize("timing", ["IMMEDIATE", "DEFERRED"])
@pytest.mark.parametrize("kept", [2, 50])
def test_a_duplicate_is_found_among_doubtful_rows_on_disk(typed, monkeypatch, timing, kept):
    monkeypatch.setattr("quorate.sql.concurrent.spooled.MEMORY_BYTES_MAX", 0)
    one, *_ = typed
    one.execute(f"""CREATE TABLE ranks (id int PRIMARY KEY, n int UNIQUE DEFERRABLE INITIALLY {timing});
        INSERT INTO ranks SELECT i, i FROM generate_series(1, 50) i""")
    shift = "BEGIN; ALTER TABLE ranks ADD m int; UPDATE ranks SET n = n + 1 WHERE id <> {}; COMMIT".format
    with pytest.raises(sqlite3.IntegrityError):
        one.execute(shift(kept))
    one.rollback()
    assert column(one, f"{shift(0)}; SELECT n FROM ranks ORDER BY id") == [*range(2, 52)]
