"""An open definition locks only what it changes."""

import pytest

from quorate.kernel import marks
from quorate.sql import DataError, Deadlock, LockTimeout
from quorate.sql.concurrent import branches
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.typed.schema import definitions
from tests.sim.sql.narrow_locks import narrow_locks  # noqa: F401  (a fixture)
from tests.sim.sql.test_planted_bugs import plant
from tests.unit.sql.test_branches import assert_no_page_is_missing_or_left
from tests.unit.sql.test_bystanders import ADD, queued, typed  # noqa: F401  (a fixture)
from tests.unit.sql.test_large_writes import _smaller_limits  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
NEXT = "SELECT nextval('numbers')"
IMPORT = "INSERT INTO notes SELECT generate_series(1, 600)"


def before_merge(monkeypatch, work):
    """Call a function when the next branch begins to commit."""

    def finish(*arguments):
        monkeypatch.setattr(branches.Branch, "finish", real)
        work()
        return real(*arguments)

    real = branches.Branch.finish
    monkeypatch.setattr(branches.Branch, "finish", finish)


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("text", ["CREATE SEQUENCE new", "DROP SEQUENCE old", "ALTER TABLE shops ADD m serial"])
def test_other_sequences_go_on_and_keep_their_steps(typed, text, end):
    one, _, impatient = typed
    one.execute("CREATE SEQUENCE numbers; CREATE SEQUENCE old")
    one.execute(f"BEGIN; {text}")
    assert [sql.execute(NEXT).fetchone() for sql in (impatient, one, impatient)] == [(1,), (2,), (3,)]
    assert one.execute(f"{end}; {NEXT}").fetchone() == (4,)


def test_a_definition_of_a_sequence_sees_the_one_that_it_has_waited_for(site, typed):
    one, other, _ = typed
    one.execute(f"BEGIN; CREATE SEQUENCE numbers INCREMENT 5; {NEXT}")
    waiting = queued(site, other, f"CREATE SEQUENCE IF NOT EXISTS numbers; {NEXT}", 1)
    one.execute("COMMIT")
    assert waiting.result().fetchone() == (6,)


@pytest.mark.slow
def test_nextval_does_not_outwait_a_transaction_that_needs_the_database(site, typed):
    one, other, _ = typed
    one.execute("CREATE SEQUENCE numbers")
    one.execute(f"BEGIN; {ADD}")
    other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO notes VALUES (1)")
    waiting = queued(site, other, "PRAGMA user_version = 1", 1)
    assert one.execute(NEXT).fetchone() == (1,)
    assert not waiting.done()
    one.execute("COMMIT")
    waiting.result()
    assert other.execute(f"COMMIT; {NEXT}").fetchone() == (2,)


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_a_large_commit_passes_a_definition_that_ends_meanwhile(site, typed, monkeypatch, end):
    def end_definition():
        ends.append(queued(site, one, end, 1) if end == "COMMIT" else site.pool.submit(one.execute, end))
        other.execute(ADD)

    one, other, impatient = typed
    ends = []
    one.execute("BEGIN; CREATE TABLE new (n int)")
    with marks.expect("sql: a large commit passed an open definition"):
        impatient.execute(IMPORT)
    assert one.execute("SELECT count(*) FROM notes").fetchone() == (600,)
    before_merge(monkeypatch, end_definition)
    impatient.execute(IMPORT)
    ends[0].result()
    found = other.execute("SELECT count(*), (SELECT sum(n) FROM shops), to_regclass('new') IS NOT NULL FROM notes")
    assert found.fetchone() == (1_200, 4, end == "COMMIT")
    assert_no_page_is_missing_or_left(other)


def test_a_large_commit_that_has_to_repeat_its_queries_still_stores_its_log(typed, monkeypatch):
    one, other, impatient = typed
    one.execute("BEGIN; CREATE TABLE new (n int)")
    before_merge(monkeypatch, lambda: other.execute(ADD))
    impatient.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT count(*) FROM shops; {IMPORT}; COMMIT")
    assert one.execute("COMMIT; SELECT count(*) FROM notes").fetchone() == (600,)
    assert other.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def test_nowait_and_skip_locked_lock_rows_after_a_definition(typed):
    one, other, impatient = typed
    other.execute(f"BEGIN; {ADD}")
    one.execute("BEGIN; TRUNCATE notes; SAVEPOINT s")
    with pytest.raises(LockTimeout, match="NOWAIT"):
        one.execute("SELECT * FROM shops FOR UPDATE NOWAIT")
    assert one.execute("SELECT * FROM shops ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED").fetchall() == [(2, 2)]
    assert impatient.execute("SELECT id FROM shops FOR UPDATE SKIP LOCKED").fetchall() == []
    one.execute("ROLLBACK TO s")
    assert impatient.execute("SELECT id FROM shops FOR UPDATE SKIP LOCKED").fetchall() == [(2,)]


def test_a_session_of_postgresql_copies_a_table_without_a_lock(typed):
    one, _, impatient = typed
    impatient._become_strict()
    one.execute(f"BEGIN; {ADD}")
    impatient.execute("BEGIN; CREATE TABLE copied AS SELECT n FROM shops; INSERT INTO copied SELECT n FROM shops")
    one.execute("COMMIT")
    assert impatient.execute("COMMIT; SELECT sum(n), (SELECT sum(n) FROM shops) FROM copied").fetchone() == (6, 4)


def test_the_deadlock_of_a_migration_does_not_make_another_one_lock_the_database(site, typed):
    one, migration, impatient = typed
    one.execute(f"BEGIN; {ADD}")
    migration.execute("BEGIN; TRUNCATE notes")
    waiting = queued(site, one, "INSERT INTO notes VALUES (1)", 1)
    with pytest.raises(Deadlock):
        migration.execute("ALTER TABLE shops ADD m int")
    migration.execute("ROLLBACK")
    assert waiting.result().rowcount == 1
    impatient.execute("CREATE TABLE new (n int)")


@pytest.mark.parametrize(
    "text",
    ["SAVEPOINT s; CREATE TABLE new (n int); ROLLBACK TO s", "DROP TABLE IF EXISTS new; DROP TYPE IF EXISTS new"],
)
def test_a_definition_without_an_effect_leaves_a_transaction_that_locks_rows(typed, text):
    one, _, impatient = typed
    one.execute(f"BEGIN; INSERT INTO sales (shop) VALUES (1); {text}; {ADD}")
    impatient.execute("UPDATE shops SET n = 7 WHERE id = 2; TRUNCATE notes")
    with pytest.raises(LockTimeout):
        impatient.execute(ADD)
    assert one.execute("COMMIT; SELECT sum(n) FROM shops, sales").fetchone() == (9,)


BUGS = {
    "SAVEPOINT s; TRUNCATE sales; ROLLBACK TO s": (RowTransaction.roll_back_to, "self._resume_log()", "return"),
    "DROP TABLE IF EXISTS new": (definitions._drop, "not _existing(editor, kind, names, table)", "False"),
}


@pytest.mark.parametrize("text", BUGS)
def test_a_planted_bug_leaves_a_migration_instead(typed, monkeypatch, text):
    plant(monkeypatch, *BUGS[text])
    with pytest.raises(LockTimeout):
        test_a_definition_without_an_effect_leaves_a_transaction_that_locks_rows(typed, text)


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_an_aborted_migration_has_no_locks(typed, level):
    one, other, _ = typed
    one._become_strict()
    with pytest.raises(DataError):
        one.execute(f"BEGIN ISOLATION LEVEL {level}; {ADD}; CREATE TABLE new (n int); SELECT 1 / 0")
    other.execute(f"SET lock_timeout = '20s'; {ADD}; CREATE TABLE new (m int)")
    assert one.execute("ROLLBACK; SELECT sum(n), sum(m) FROM shops LEFT JOIN new ON true").fetchone() == (4, None)


def test_two_connections_create_the_same_temporary_table_with_a_sequence(typed):
    one, other, impatient = typed
    text = "CREATE TEMP TABLE own (n serial); INSERT INTO own DEFAULT VALUES RETURNING n"
    one.execute(f"BEGIN; {text}")
    assert impatient.execute(text).fetchall() == [(1,)]
    one.execute("COMMIT")
    assert other.execute("SELECT * FROM pg_sequences WHERE sequencename LIKE 'own%'").fetchall() == []
