"""Definitions, temporary tables and advisory locks neither stop nor fail transactions that PostgreSQL lets through."""

import time

import pytest

from quorate.sql import Deadlock, LockTimeout, SerializationFailure, StatementTimeout
from quorate.sql.typed import advisory_locks
from tests.sim.sql.narrow_locks import narrow_locks  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE shops (id serial PRIMARY KEY, n int); INSERT INTO shops (n) VALUES (1), (2);
    CREATE TABLE sales (id serial PRIMARY KEY, shop int REFERENCES shops ON UPDATE CASCADE); CREATE TABLE notes (n int)"""
FUNCTION = "CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN {}; END'".format
TRIGGER = f"{FUNCTION('NEW')}; CREATE TRIGGER t BEFORE UPDATE ON shops FOR EACH ROW EXECUTE FUNCTION f()"
ADD = "UPDATE shops SET n = n + 1 WHERE id = 1"


@pytest.fixture
def typed(site):
    """Return three connections. The last one does not wait."""
    site.name += "_typed"
    opened = [site.open(dialect="postgresql", isolation_level=None, timeout=span_s) for span_s in (60, 60, 0)]
    opened[0].execute(SCHEMA)
    return opened


def queued(site, sql, text, count):
    """Start a statement, and return its future once this many requests wait."""
    future = site.pool.submit(sql.execute, text)
    while sum(map(len, site.coordinator.locks.queues.copy().values())) < count:
        assert not future.done(), "it waits"
        time.sleep(0.002)
    return future


@pytest.mark.parametrize("victim", [0, 1])
def test_a_second_migration_stops_no_writer_and_its_errors_name_the_cause(site, typed, victim):
    one, other, impatient = typed
    one.execute("BEGIN; CREATE TABLE made (n int)")
    with pytest.raises(LockTimeout, match=r"the schema .* one at a time"):
        impatient.execute("CREATE TABLE more (n int)")
    assert not site.coordinator.locks.queues
    other.execute(f"BEGIN; {ADD}")
    requests = [(one, ADD), (other, "ALTER TABLE notes ADD c int")]
    loser, text = requests.pop(victim)
    waiting = queued(site, *requests[0], 1)
    assert impatient.execute("INSERT INTO notes VALUES (1)").rowcount == 1
    with pytest.raises(Deadlock, match="the schema one at a time"):
        loser.execute(text)
    waiting.result(20).execute("COMMIT")
    assert impatient.execute("SELECT n FROM shops WHERE id = 1").fetchall() == [(2,)]


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_the_first_temporary_table_survives_other_commits(typed, end):
    one, other, _ = typed
    one.execute("BEGIN; CREATE TEMP TABLE total AS SELECT sum(n) FROM shops")
    other.execute(ADD)
    one.execute(ADD)
    assert one.execute("SELECT * FROM total").fetchall() == [(3,)]
    one.execute(end)
    assert bool(one.execute("PRAGMA table_info(total)").fetchall()) == (end == "COMMIT")


@pytest.mark.parametrize(
    "text",
    [
        "CREATE TABLE copied AS SELECT * FROM shops",
        "CREATE MATERIALIZED VIEW copied AS SELECT * FROM shops",
        "ALTER TABLE shops VALIDATE CONSTRAINT positive",
        "DROP INDEX CONCURRENTLY by_n",
        "SELECT setval('sales_id_seq', 70)",
    ],
)
def test_a_statement_does_not_wait_for_an_open_writer(typed, text):
    one, _, impatient = typed
    one.execute("ALTER TABLE shops ADD CONSTRAINT positive CHECK (n > 0) NOT VALID; CREATE INDEX by_n ON shops (n)")
    one.execute(f"BEGIN; {ADD}")
    impatient.execute(text)
    assert one.execute("INSERT INTO sales (shop) VALUES (1) RETURNING id").fetchone()[0] == (71 if "70" in text else 1)
    one.execute("COMMIT")
    assert impatient.execute("SELECT sum(n) FROM shops").fetchall() == [(4,)]


def test_an_undone_definition_keeps_only_the_earlier_locks(typed):
    one, _, impatient = typed
    one.execute("BEGIN; UPDATE shops SET n = 7 WHERE id = 2; SAVEPOINT s; ALTER TABLE shops ADD m int; ROLLBACK TO s")
    impatient.execute(ADD)
    with pytest.raises(LockTimeout):
        impatient.execute("DELETE FROM shops")
    one.execute(f"{ADD}; COMMIT")
    assert impatient.execute("SELECT * FROM shops ORDER BY id").fetchall() == [(1, 3), (2, 7)]


@pytest.mark.parametrize("is_queued_first", [True, False])
def test_a_writer_passes_a_waiting_migration_instead_of_a_deadlock(site, typed, is_queued_first):
    early, late, migration = typed
    migration.execute("SET lock_timeout = '60s'")
    early.execute("BEGIN; INSERT INTO notes VALUES (1)")
    late.execute(f"BEGIN; {ADD}")
    altered = queued(site, migration, "ALTER TABLE notes ADD m int", 1)
    steps = [(early, f"{ADD}; COMMIT"), (late, "INSERT INTO notes VALUES (2); COMMIT")]
    first, (sql, text) = reversed(steps) if is_queued_first else steps
    waiting = queued(site, *first, 2)
    sql.execute(text)
    waiting.result()
    altered.result()
    assert sql.execute("SELECT * FROM notes ORDER BY n").fetchall() == [(1, None), (2, None)]


@pytest.mark.parametrize("held", ["pg_advisory_xact_lock", "pg_advisory_lock_shared"])
def test_a_deadlock_between_an_advisory_lock_and_a_row_is_found(site, typed, monkeypatch, held):
    monkeypatch.setattr(advisory_locks, "_DEADLOCK_LOOK_NS", 0)
    one, other, _ = typed
    other._become_strict()
    one.execute(f"BEGIN; SELECT {held}(1)")
    other.execute(f"BEGIN; {ADD}; SELECT pg_advisory_xact_lock(2)")
    waiting = queued(site, one, ADD, 1)
    with pytest.raises(Deadlock):
        other.execute("SELECT pg_advisory_xact_lock(1)")
    assert waiting.result().rowcount == 1
    assert one.execute("SELECT pg_try_advisory_xact_lock(2)").fetchall() == [(True,)]


def test_a_wait_for_an_advisory_lock_leaves_nothing_behind(site, typed, monkeypatch):
    monkeypatch.setattr(advisory_locks, "_DEADLOCK_LOOK_NS", 0)
    one, _, impatient = typed
    one.execute("BEGIN; SELECT pg_advisory_xact_lock(1); INSERT INTO notes VALUES (1)")
    impatient.execute(f"BEGIN; {ADD}")
    with pytest.raises(LockTimeout):
        impatient.execute("SELECT pg_advisory_xact_lock(1)")
    waiting = queued(site, one, ADD, 1)
    impatient.execute("COMMIT")
    assert waiting.result().rowcount == 1


def test_a_snapshot_does_not_write_with_a_replaced_function(typed):
    one, other, _ = typed
    other.execute(TRIGGER)
    one.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM notes")
    other.execute(FUNCTION("NULL"))
    with pytest.raises(SerializationFailure, match="function"):
        one.execute(ADD)


def test_a_triggered_change_of_a_key_waits_without_its_row(site, typed):
    one, other, _ = typed
    other.execute(TRIGGER)
    one.execute("BEGIN; INSERT INTO sales (shop) VALUES (1)")
    waiting = queued(site, other, "UPDATE shops SET id = 9 WHERE id = 1 RETURNING n", 1)
    one.execute(f"{ADD}; COMMIT")
    assert waiting.result().fetchall() == [(2,)]


@pytest.mark.parametrize("text", ["ALTER TABLE shops ADD m int", "LOCK shops IN EXCLUSIVE MODE"])
def test_a_waiting_migration_does_not_fail_the_inserter_of_a_child(site, typed, text):
    one, migration, impatient = typed
    one.execute("BEGIN; INSERT INTO sales (shop) VALUES (1)")
    migration.execute("BEGIN")
    waiting = queued(site, migration, text, 1)
    one.execute(f"{ADD}; COMMIT")
    waiting.result()
    site.coordinator.check_invariants()
    with pytest.raises(LockTimeout):
        impatient.execute(ADD)


def test_nextval_does_not_outwait_a_migration_that_waits_for_its_caller(site, typed):
    one, migration, _ = typed
    one.execute("CREATE SEQUENCE numbers")
    one.execute(f"BEGIN; {ADD}")
    waiting = queued(site, migration, "BEGIN; ALTER SEQUENCE numbers RESTART; ALTER TABLE shops ADD m int", 1)
    with pytest.raises(Deadlock, match="sequence"):
        one.execute("INSERT INTO notes VALUES (nextval('numbers'))")
    waiting.result()
    one.execute("ROLLBACK; SET statement_timeout = 100")
    with pytest.raises(StatementTimeout):
        one.execute("SELECT nextval('numbers')")
