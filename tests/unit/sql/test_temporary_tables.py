"""Temporary tables keep their constraints, and their rows follow the statement that also writes stored ones."""

import sqlite3

import pytest

import quorate.sql
from quorate.kernel import marks
from quorate.kernel.errors import Refused
from quorate.node.server.sql import recent_commits
from quorate.sql import LockTimeout, SerializationFailure
from tests.sim.sql.narrow_locks import narrow_locks  # noqa: F401  (a fixture)
from tests.sim.sql.small_limits import lower_limits
from tests.unit.sql.test_bystanders import ADD, typed  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
pytestmark = pytest.mark.slow

TABLES = [
    "CREATE TEMP TABLE carts (id INTEGER PRIMARY KEY)",
    "CREATE TEMP TABLE picks (cart INT REFERENCES carts DEFERRABLE INITIALLY DEFERRED)",
    "INSERT INTO carts VALUES (1)",
]
NAMES = """CREATE TEMP TABLE names (id INT, name TEXT);
    CREATE TEMP TRIGGER naming AFTER INSERT ON names
    BEGIN UPDATE t SET name = NEW.name, n = n + 1 WHERE id = NEW.id; END"""
RESET = "UPDATE t SET n = 0 WHERE id = 1"


def begin(site, script, level="read committed"):
    sql = site.open(level, isolation_level=None)
    sql.executescript(script)
    sql.execute("BEGIN")
    return sql


@pytest.mark.parametrize("write", ["SELECT 1", RESET, "CREATE TABLE made (n)", "PRAGMA user_version = 1"])
@pytest.mark.parametrize("violation", ["DELETE FROM carts", "DROP TABLE carts"])
def test_a_deferred_orphan_fails_the_commit_after_a_replay(site, violation, write):
    one = begin(site, ";".join(TABLES))
    one.execute("INSERT INTO picks VALUES (1)")
    one.execute(violation)
    site.plain.execute("UPDATE t SET n = n + 1")
    one.execute(write)
    with pytest.raises(sqlite3.IntegrityError):
        one.commit()
    assert one.execute("SELECT * FROM carts LEFT JOIN picks").fetchall() == [(1, None)]
    assert site.column("SELECT n FROM t") == [11, 21, 31]


@pytest.mark.parametrize("write", ["SELECT 1", RESET])
def test_an_orphan_fails_a_transaction_of_the_store(site, write):
    def commit(cart):
        with site.db.transaction() as tx:
            sql = quorate.sql.open(tx, site.name, isolation="read committed")
            for text in (*TABLES, f"INSERT INTO picks VALUES ({cart})", write):
                sql.execute(text)

    with pytest.raises(Refused, match="FOREIGN KEY"):
        commit(2)
    assert site.column("SELECT n FROM t") == [10, 20, 30]
    commit(1)


def test_a_statement_outside_of_a_transaction_leaves_no_orphan(typed):
    one, *_ = typed
    one.execute(f"{';'.join(TABLES)}; CREATE TEMP TABLE holds (cart int REFERENCES carts ON DELETE RESTRICT)")
    one.execute("INSERT INTO holds VALUES (1)")
    for text in (
        "INSERT INTO picks VALUES (2)",
        "INSERT INTO picks SELECT n FROM shops FOR SHARE",
        "DELETE FROM carts",
    ):
        with pytest.raises(sqlite3.IntegrityError):
            one.execute(text)
    assert one.execute("SELECT * FROM carts LEFT JOIN picks ON true").fetchall() == [(1, None)]


def test_a_duplicate_in_an_unseen_commit_undoes_both_kinds_of_rows(site):
    one = begin(site, NAMES, "repeatable read")
    one.execute("INSERT INTO names VALUES (1, 'x')")
    site.plain.execute("UPDATE t SET name = 'y' WHERE id = 3")
    with marks.expect("sql: a mixed run was checked on another version"), pytest.raises(sqlite3.IntegrityError):
        one.execute("INSERT INTO names VALUES (2, 'y')")
    one.commit()
    assert one.execute("SELECT * FROM names").fetchall() == [(1, "x")]
    assert site.column("SELECT name FROM t ORDER BY id") == ["x", "b", "y"]


@pytest.mark.parametrize("first", ["SELECT 1", "CREATE TABLE made (n)"])
@pytest.mark.parametrize("conflict", ["", RESET])
def test_a_large_statement_may_take_longer_than_the_coordinator_remembers(site, monkeypatch, first, conflict):
    def during():
        site.plain.executescript("INSERT INTO child (t) VALUES (NULL);" * 4 + next(conflicts, ""))

    lower_limits(monkeypatch)
    monkeypatch.setattr(recent_commits, "KEY_COUNT_MAX", 1)
    conflicts = iter([conflict])
    one = begin(site, NAMES)
    one.create_function("during", 0, during)
    one.execute(first)
    one.execute("INSERT INTO names VALUES (1, during()), (2, 'x'), (3, 'y')")
    one.commit()
    assert one.execute("SELECT id FROM names").fetchall() == [(1,), (2,), (3,)]
    assert site.column("SELECT n FROM t") == [1 if conflict else 11, 21, 31]


def test_a_copy_locks_only_its_rows_and_counts_them(typed):
    one, _, impatient = typed
    one.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO notes VALUES (1), (2)")
    impatient.execute("INSERT INTO shops (n) VALUES (3)")
    one.execute("CREATE TEMP TABLE copied AS SELECT * FROM shops FOR UPDATE")
    assert one._typed.selected_count == 2
    impatient.execute("DELETE FROM shops WHERE n = 3")
    with pytest.raises(LockTimeout):
        impatient.execute(ADD)


def test_a_locking_clause_reaches_through_a_temporary_view(typed):
    one, _, impatient = typed
    one.execute("CREATE TEMP VIEW shown AS SELECT * FROM shops")
    one.execute("BEGIN; SELECT * FROM shown, notes FOR UPDATE OF notes")
    impatient.execute(ADD)
    one.execute("SELECT * FROM shown FOR UPDATE")
    with pytest.raises(LockTimeout):
        impatient.execute(ADD)


def test_set_constraints_takes_no_snapshot(typed):
    one, other, _ = typed
    one.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SET CONSTRAINTS ALL DEFERRED")
    other.execute(ADD)
    assert one.execute(f"{ADD} RETURNING n").fetchall() == [(3,)]


@pytest.fixture(params=["sqlite", "postgresql"])
def pair(request, site):
    """Return two connections. The second one does not wait."""
    site.name += "_pair"
    one, other = (site.open(dialect=request.param, isolation_level=None, timeout=span_s) for span_s in (60, 0))
    for table in ("shops", "notes"):
        one.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, n INT)")
        one.execute(f"INSERT INTO {table} VALUES (1, 1), (2, 2)")
    return one, other


def run(sql, *texts):
    return [sql.execute(text).fetchall() for text in texts][-1]


NOTE = "UPDATE notes SET n = n + 1 WHERE id = 1"
COPY = "CREATE TEMP TABLE copied AS SELECT * FROM shops"
MAKE = "CREATE TABLE made (n INT)"


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("first", [(COPY, MAKE), (MAKE, COPY), (COPY, "CREATE TABLE weather (temp REAL)")])
def test_definitions_beside_temporary_tables_stop_no_other_writer(pair, level, first, end):
    one, other = pair
    trigger = "CREATE TEMP TRIGGER adding AFTER DELETE ON copied BEGIN INSERT INTO shops VALUES (3, OLD.n); END"
    one.execute(f"BEGIN ISOLATION LEVEL {level}")
    for text in (*first, trigger, "DELETE FROM copied WHERE id = 2", "SELECT * FROM copied", end):
        run(one, text)
        other.execute(NOTE)
    assert run(other, "SELECT n FROM notes WHERE id = 1") == [(7,)]
    assert run(other, "SELECT n FROM shops WHERE id = 3") == [(2,)] * (end == "COMMIT")
    assert bool(run(one, "PRAGMA table_info(copied)")) == (end == "COMMIT")


def test_a_rollback_across_a_definition_keeps_its_reads_and_restores_temporary_rows(pair):
    one, other = pair
    run(one, "CREATE TEMP TABLE steps (n INT)", "BEGIN ISOLATION LEVEL REPEATABLE READ", "INSERT INTO steps VALUES (1)")
    run(one, ADD, "SAVEPOINT a", "INSERT INTO steps VALUES (2)", ADD, "SAVEPOINT b")
    for name, step_count in (("b", 2), ("a", 1)):
        run(one, "INSERT INTO steps VALUES (3)", MAKE)
        other.execute(NOTE)
        run(one, "SELECT * FROM shops", "INSERT INTO steps VALUES (4)")
        with marks.expect("sql: a branch began again for temporary tables"):
            one.execute(f"ROLLBACK TO {name}")
        with pytest.raises(LockTimeout):
            other.execute("DELETE FROM shops WHERE id = 2")
        other.execute(NOTE)
        assert run(one, "SELECT count(*) FROM steps") == [(step_count,)]
    assert run(one, MAKE, "COMMIT", "SELECT * FROM steps") == [(1,)]
    assert run(other, "SELECT shops.n, notes.n FROM shops JOIN notes USING (id) WHERE id = 1") == [(2, 5)]


def test_a_definition_fails_above_read_committed_if_a_copy_is_outdated(pair):
    one, other = pair
    run(one, "BEGIN ISOLATION LEVEL REPEATABLE READ", COPY)
    other.execute(ADD)
    with pytest.raises(SerializationFailure):
        one.execute(MAKE)


@pytest.mark.parametrize("first", ["SELECT 1", MAKE])
@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
def test_the_inserts_of_temporary_triggers_do_not_wait_for_ids(site, level, first):
    script = """CREATE TEMP TABLE wishes (t INT);
        CREATE TEMP TRIGGER wishing AFTER INSERT ON wishes BEGIN INSERT INTO child (t) VALUES (NEW.t); END"""
    one = begin(site, script)
    other = begin(site, script, level)
    one.execute(first)
    one.execute("INSERT INTO wishes VALUES (1)")
    other.execute("INSERT INTO wishes VALUES (2), (3)")
    one.execute("INSERT INTO wishes VALUES (3), (2), (1)")
    seen = [*run(one, "SELECT * FROM child"), *run(other, "SELECT * FROM child")]
    assert run(other, "COMMIT", "SELECT * FROM wishes") == [(2,), (3,)]
    assert run(one, "COMMIT", "SELECT * FROM wishes") == [(1,), (3,), (2,), (1,)]
    assert run(site.plain, "SELECT * FROM child") == sorted(seen) == [*enumerate([1, 2, 3, 3, 2, 1], 1)]


@pytest.mark.parametrize("new_id", ["last_insert_rowid()", "(SELECT max(id) FROM child)", "(SELECT id FROM newest)"])
def test_an_id_that_a_temporary_trigger_has_seen_stays(site, new_id):
    script = f"""CREATE TEMP TABLE wishes (id INT); CREATE TEMP VIEW newest AS SELECT max(id) AS id FROM child;
        CREATE TEMP TRIGGER wishing AFTER INSERT ON wishes
        BEGIN INSERT INTO child (t) VALUES (1); UPDATE wishes SET id = {new_id}; END"""
    run(site.plain, "BEGIN", "INSERT INTO child (t) VALUES (1)", "ROLLBACK")
    one = begin(site, script)
    assert run(one, "INSERT INTO wishes VALUES (0)", "COMMIT", "SELECT count(*) FROM wishes NATURAL JOIN child") == [
        (1,)
    ]


@pytest.mark.parametrize(
    "view",
    [
        "SELECT * FROM shops WHERE random() IS NOT NULL ORDER BY id",
        "SELECT id, 1 / n AS n FROM shops WHERE n > 0 ORDER BY id",
        "WITH known AS (SELECT id FROM notes) SELECT id, n FROM shops JOIN known USING (id)",
        "SELECT id, n FROM notes JOIN (SELECT id, random() AS luck FROM shops) AS s USING (id)",
    ],
)
def test_a_queue_on_a_view_locks_only_the_row_that_it_takes(pair, view):
    one, other = pair
    one.execute(f"CREATE VIEW due AS {view}")
    lock = "LIMIT 1 FOR UPDATE OF due SKIP LOCKED"
    for query, row in {
        f"SELECT * FROM due {lock}": (1, 1),
        f"SELECT due.*, 7 FROM due {lock}": (1, 1, 7),
        f"SELECT notes.n + 1, due.* FROM due JOIN notes USING (id) ORDER BY 1 {lock}": (2, 1, 1),
        f"UPDATE notes SET n = 5 WHERE id = (SELECT id FROM due {lock}) RETURNING id": (1,),
    }.items():
        assert run(one, "BEGIN", query) == [row]
        assert run(other, "SELECT id FROM shops FOR UPDATE SKIP LOCKED") == [(2,)], query
        one.execute("ROLLBACK")


def test_a_view_with_a_typed_aggregate_cannot_be_locked(typed):
    one, *_ = typed
    one.execute("CREATE VIEW total AS SELECT sum(n::numeric) AS n FROM shops")
    with pytest.raises(sqlite3.NotSupportedError, match="aggregates"):
        one.execute("SELECT * FROM total FOR UPDATE")


def test_a_view_that_groups_can_be_locked_only_if_it_is_temporary(pair):
    one, other = pair
    run(one, "CREATE VIEW total AS SELECT sum(n) AS n FROM shops", "CREATE TEMP VIEW own AS SELECT * FROM total")
    with pytest.raises(sqlite3.NotSupportedError, match="aggregates"):
        one.execute("SELECT * FROM total FOR UPDATE")
    assert run(one, "BEGIN", "SELECT * FROM own FOR UPDATE") == [(3,)]
    with pytest.raises(LockTimeout):
        other.execute(ADD)


def test_a_common_table_does_not_replace_the_table_of_a_locked_view(site):
    site.plain.execute("CREATE VIEW shown AS SELECT id, n + 1, t.id FROM t")
    assert run(site.plain, "SELECT * FROM main.shown WHERE id = 1 FOR UPDATE") == [(1, 11, 1)]
    with pytest.raises(sqlite3.NotSupportedError, match="beside the common or temporary table t"):
        site.plain.execute("WITH t (id, n) AS (VALUES (0, 0)) SELECT * FROM shown FOR UPDATE")


def test_a_star_keeps_the_odd_column_names_of_a_locked_view(site):
    site.plain.execute('CREATE VIEW shown (n, "n + 1", "order") AS SELECT n, 0, id FROM t')
    assert run(site.plain, "SELECT shown.*, 7 FROM shown WHERE n = 10 FOR UPDATE") == [(10, 0, 1, 7)]


STAGING = [
    "CREATE INDEX ON staged (n)",
    "CREATE UNIQUE INDEX own ON staged (id); DROP INDEX own",
    "ANALYZE staged",
    "TRUNCATE staged RESTART IDENTITY",
    "ALTER TABLE staged ADD later bigserial",
    "ALTER TABLE staged ADD PRIMARY KEY (id)",
    "ALTER TABLE staged ALTER id TYPE bigint, ALTER n SET NOT NULL",
    "ALTER TABLE staged ADD CONSTRAINT own CHECK (n > 0) NOT VALID; ALTER TABLE staged VALIDATE CONSTRAINT own",
    "ALTER TABLE staged DROP id",
    "ALTER TABLE staged RENAME n TO m; ALTER TABLE staged RENAME TO other",
    "ALTER SEQUENCE staged_id_seq RESTART 7 CACHE 5; SELECT setval('staged_id_seq', 9)",
    "ALTER SEQUENCE staged_id_seq RENAME TO own",
    "COMMENT ON TABLE staged IS 'own'",
    "LOCK TABLE staged",
    "CREATE TEMP VIEW own AS SELECT * FROM staged; DROP VIEW own",
    "CREATE TEMP TABLE own (id serial PRIMARY KEY); ALTER TABLE staged ADD c int REFERENCES own; DROP TABLE own CASCADE",
    "ALTER TABLE staged ALTER id DROP DEFAULT",
    "CREATE TEMP TABLE own (id serial PRIMARY KEY); DROP SEQUENCE own_id_seq CASCADE",
    "DROP TABLE staged",
    "DROP TABLE IF EXISTS absent",
]


@pytest.mark.parametrize("text", STAGING)
def test_work_on_a_staging_table_stops_nobody(typed, text):
    one, _, impatient = typed
    create = "CREATE TEMP TABLE staged (id serial, n int); INSERT INTO staged (n) SELECT n FROM shops"
    for sql in (one, impatient):
        sql.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {create}; {text}")
    assert run(impatient, f"{ADD} RETURNING n") == [(2,)]
    for sql in (impatient, one):
        sql.execute("COMMIT")


def test_a_temporary_sequence_gives_no_value_to_a_permanent_table(typed):
    one, other, _ = typed
    one.execute("CREATE TEMP TABLE a_b (c serial); INSERT INTO a_b DEFAULT VALUES")
    other.execute("CREATE TABLE a (b_c serial)")
    with pytest.raises(sqlite3.NotSupportedError, match="both a temporary table and the permanent"):
        one.execute("INSERT INTO a DEFAULT VALUES")
    one.execute("DROP TABLE a_b; CREATE TEMP TABLE a_b (c serial); INSERT INTO a_b DEFAULT VALUES")
    assert run(one, "INSERT INTO a DEFAULT VALUES RETURNING *") == [(1,)]
