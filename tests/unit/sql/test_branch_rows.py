"""After a definition, the writes of a transaction to other tables lock only their rows and values."""

import sqlite3
import tracemalloc

import pytest

from quorate.kernel import marks
from quorate.sql import IntegrityError, LockTimeout
from quorate.sql.concurrent import transaction, watched_changes
from tests.sim.sql.narrow_locks import narrow_locks  # noqa: F401  (a fixture)
from tests.unit.sql.test_bystanders import ADD, TRIGGER, typed  # noqa: F401  (a fixture)
from tests.unit.sql.test_large_writes import _smaller_limits  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
BEGIN = "BEGIN; CREATE TABLE made (n int)"
ADD_OTHER = "UPDATE shops SET n = n + 10 WHERE id = 2"
NEW_SHOP = "INSERT INTO shops (n) VALUES (0) RETURNING id"
LATE = "CREATE TABLE late (id int PRIMARY KEY, shop int REFERENCES shops DEFERRABLE INITIALLY DEFERRED)"


def column(sql, text):
    return [row[0] for row in sql.execute(text)]


@pytest.mark.parametrize("has_trigger", [False, True])
@pytest.mark.parametrize("definition", ["CREATE TABLE made (n int)", "ANALYZE", "ALTER TABLE sales ADD m int"])
def test_other_rows_and_new_ids_stay_free(typed, definition, has_trigger):
    one, _, impatient = typed
    if has_trigger:
        one.execute(TRIGGER.replace("UPDATE", "UPDATE OR INSERT"))
    one.execute(f"BEGIN; {definition}; {ADD}")
    impatient.execute(ADD_OTHER)
    assert [column(sql, NEW_SHOP) for sql in (one, impatient, one)] == [[3], [4], [5]]
    assert column(one, "SELECT nextval('shops_id_seq')") == [6]
    with pytest.raises(LockTimeout, match="a row of shops"):
        impatient.execute(ADD)
    one.execute(f"{ADD_OTHER}; COMMIT")
    assert column(impatient, NEW_SHOP) == [7]
    assert column(impatient, "SELECT n FROM shops ORDER BY id") == [2, 22, 0, 0, 0, 0]


def test_a_rollback_to_a_savepoint_frees_its_rows_and_keeps_other_commits(typed):
    one, _, impatient = typed
    one.execute(f"{BEGIN}; SAVEPOINT s; {ADD}; {NEW_SHOP}")
    impatient.execute(ADD_OTHER)
    one.execute(f"{ADD_OTHER}; ALTER TABLE shops ADD m int; {ADD}; ROLLBACK TO s")
    one._driver.tx.branch.check_invariants()
    impatient.execute(ADD)
    assert column(one, f"{ADD}; {NEW_SHOP}") == [4]
    assert column(one, "COMMIT; SELECT n FROM shops ORDER BY id") == [3, 12, 0]


def test_a_long_transaction_sees_the_rows_of_a_migration(typed):
    one, other, _ = typed
    other.execute("BEGIN; INSERT INTO notes SELECT generate_series(1, 600)")
    one.execute(f"{BEGIN}; {ADD}; COMMIT")
    assert column(other, f"INSERT INTO notes VALUES (0); {ADD} RETURNING n") == [3]


def test_a_large_update_is_never_replayed(typed):
    one, _, impatient = typed
    one.execute("INSERT INTO shops (n) SELECT generate_series(1, 600)")
    one.execute(BEGIN)
    for _ in range(3):
        one.execute("UPDATE shops SET n = n + 1 WHERE id > 2")
        impatient.execute(ADD)
    assert one._driver.space.replayed_count == 0
    assert column(one, "COMMIT; SELECT sum(n) FROM shops") == [6 + sum(range(4, 604))]


@pytest.mark.parametrize(
    "later", ["SELECT 1", "ALTER TABLE late RENAME TO renamed", "SELECT * FROM shops; UPDATE late SET id = 7"]
)
@pytest.mark.parametrize("end", ["COMMIT", "SET CONSTRAINTS ALL IMMEDIATE"])
@pytest.mark.parametrize("is_removed_first", [False, True])
def test_a_deferred_parent_that_another_transaction_removes_is_missed(typed, later, end, is_removed_first):
    one, other, _ = typed
    one.execute(LATE)
    one.execute(f"{BEGIN}; INSERT INTO late VALUES (1, 1)")
    steps = [(one, later), (other, "DELETE FROM shops WHERE id = 1")]
    with marks.expect("sql: another commit left an orphan on a branch"):
        for sql, text in reversed(steps) if is_removed_first else steps:
            sql.execute(text)
        with pytest.raises(IntegrityError):
            one.execute(end)


def test_a_deferred_duplicate_survives_an_update_of_its_other_row(typed):
    one, _, impatient = typed
    one.execute("ALTER TABLE shops ADD m int, ADD UNIQUE (n) DEFERRABLE INITIALLY DEFERRED")
    with pytest.raises(IntegrityError):
        one.execute(f"{BEGIN}; {ADD}; COMMIT")
    one.execute(f"{BEGIN}; {ADD}")
    impatient.execute("UPDATE shops SET m = 1 WHERE id = 2")
    assert column(one, f"{ADD_OTHER}; COMMIT; SELECT n FROM shops ORDER BY id") == [2, 12]


@pytest.mark.parametrize("definition", ["DROP TABLE sales", "ALTER TABLE sales DROP CONSTRAINT sales_shop_fkey"])
def test_a_shared_key_holds_after_its_last_foreign_key_is_dropped(typed, definition):
    one, _, impatient = typed
    one.execute("BEGIN; SELECT * FROM shops WHERE id = 2 FOR KEY SHARE")
    with pytest.raises(LockTimeout):
        impatient.execute(f"BEGIN; {definition}; DELETE FROM shops WHERE id = 2")


def test_a_shared_key_holds_after_its_first_foreign_key_is_added(typed):
    one, other, _ = typed
    one.execute("INSERT INTO sales (shop) VALUES (1)")
    one.execute("BEGIN; CREATE TABLE made (sale int REFERENCES sales); SELECT * FROM sales FOR KEY SHARE")
    with pytest.raises(LockTimeout):
        other.execute("SELECT * FROM sales FOR UPDATE NOWAIT")


def test_restarted_ids_do_not_come_from_the_coordinator(typed):
    one, _, impatient = typed
    fill = "INSERT INTO sales (shop) SELECT 1 FROM generate_series(1, 600)"
    one.execute(fill)
    one.execute(f"BEGIN; TRUNCATE sales RESTART IDENTITY; {fill}")
    impatient.execute("DELETE FROM shops WHERE id = 2")
    assert column(one, "COMMIT; INSERT INTO sales (shop) VALUES (1) RETURNING id") == [601]


def test_a_second_run_loses_no_step_of_a_new_sequence(typed):
    one, other, _ = typed
    one.execute(f"BEGIN; CREATE SEQUENCE numbers; {NEW_SHOP}")
    other.execute(f"BEGIN; {NEW_SHOP}; ROLLBACK")  # the next guess of an id is wrong
    assert column(one, "INSERT INTO shops (n) VALUES (nextval('numbers')) RETURNING n") == [1]
    assert column(one, "COMMIT; SELECT nextval('numbers')") == [2]


@pytest.mark.parametrize("count", [2, 300])
@pytest.mark.parametrize(
    ("definition", "name"),
    [
        ("CREATE SEQUENCE numbers", "numbers"),
        ("ALTER SEQUENCE earlier RESTART", "earlier"),
        ("CREATE TABLE made (id serial PRIMARY KEY)", "made_id_seq"),
        ("ALTER TABLE sales ADD m int", "sales_id_seq"),
    ],
)
def test_a_write_with_values_of_its_own_sequence_locks_only_rows(typed, definition, name, count):
    one, other, impatient = typed
    one.execute("CREATE SEQUENCE earlier; CREATE SEQUENCE shared")
    one.execute(f"BEGIN; {definition}; {NEW_SHOP}")
    other.execute(f"BEGIN; {NEW_SHOP}")
    fill = f"INSERT INTO shops (n) SELECT nextval('{name}') FROM generate_series(1, {count}) RETURNING n"
    with marks.expect("sql: a statement ran again"):
        assert column(one, fill) == [*range(1, count + 1)]
    impatient.execute(f"{ADD_OTHER}; SELECT nextval('shared'), nextval('shops_id_seq')")
    one.execute(f"UPDATE shops SET n = nextval('{name}') WHERE id = 1; COMMIT")
    other.commit()
    assert impatient.execute(f"SELECT nextval('{name}'), nextval('shared')").fetchone() == (count + 2, 2)
    assert column(impatient, "SELECT n FROM shops WHERE id < 3 ORDER BY id") == [count + 1, 12]


@pytest.mark.parametrize("definition", ["CREATE SEQUENCE made_id_seq", "CREATE TABLE made (id serial PRIMARY KEY)"])
def test_its_steps_in_returning_outlast_a_look_at_the_old_rows(typed, definition):
    one, *_ = typed
    update = "UPDATE shops SET n = 0 RETURNING nextval('made_id_seq'), (SELECT sum(n) FROM shops)"
    assert one.execute(f"BEGIN; {definition}; {update}").fetchall() == [(1, 3), (2, 3)]
    assert column(one, "COMMIT; SELECT nextval('made_id_seq')") == [3]


def test_the_lock_of_a_sequence_is_not_packed(typed, monkeypatch):
    monkeypatch.setattr(transaction, "PACK_KEY_COUNT", 1)
    *_, one = typed
    one.execute("CREATE SEQUENCE numbers")
    one.execute(f"BEGIN; ALTER SEQUENCE numbers RESTART 5; {ADD}; SAVEPOINT s; {ADD_OTHER}; ROLLBACK TO s")
    assert column(one, "SELECT nextval('numbers')") == [5]


@pytest.mark.slow
@pytest.mark.parametrize(
    "definition", ["CREATE TABLE made (n int)", "ALTER TABLE late ADD m int; ALTER TABLE shops ADD m int"]
)
def test_its_deferred_orphans_take_little_memory(typed, monkeypatch, definition):
    monkeypatch.setattr(watched_changes, "WATCHED_BYTES_MAX", -1)
    one, *_ = typed
    one.execute(f"{LATE}; INSERT INTO late SELECT generate_series(1, 5000), 1")
    one.execute(f"BEGIN; {definition}; DELETE FROM shops WHERE id = 2; SAVEPOINT s")
    tracemalloc.start()
    try:
        one.execute("DELETE FROM shops WHERE id = 1")
        assert tracemalloc.get_traced_memory()[1] < 100 * 5000
    finally:
        tracemalloc.stop()
    one.execute("UPDATE late SET id = 0 WHERE id = 1; SAVEPOINT t; INSERT INTO shops VALUES (1, 1)")
    one.execute("SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO t; DELETE FROM late WHERE id > 0")
    with pytest.raises(IntegrityError):
        one.execute("SET CONSTRAINTS ALL IMMEDIATE")
    assert column(one, "ROLLBACK TO s; COMMIT; SELECT count(*) FROM late") == [5000]


def test_or_rollback_ends_the_definition_too(site):
    one = site.begin()
    one.execute("CREATE TABLE made (n)")
    with pytest.raises(sqlite3.IntegrityError):
        one.executemany("INSERT OR ROLLBACK INTO t (name) VALUES (?)", [("x",), ("a",)])
    assert not one.in_transaction
    assert column(one, "SELECT count(*) FROM t UNION ALL SELECT 1 FROM sqlite_schema WHERE name = 'made'") == [3]
