"""A CSV import stops no more writers than DELETE or TRUNCATE with COPY does in PostgreSQL."""

from contextlib import ExitStack, closing

import pytest

import quorate.sql
from quorate.sql import LockTimeout, csv_import
from quorate.sql.csv_replacements import TableReplacement
from quorate.sql.databases.errors import deadlock
from tests.unit.cli.test_sql_databases import db, shell  # noqa: F401  (fixtures)
from tests.unit.cli.test_sql_replacements import INSERT, KEYS, output

# ruff: noqa: F811
pytestmark = [pytest.mark.real, pytest.mark.slow]

PLAIN, COUNTED, TYPED, _ = KEYS


@pytest.fixture
def connect(db, shell):
    """Create the tables, and return a connection that does not wait. Another one has a write open."""

    def run(dialect, key):
        tables = f"CREATE TABLE t (id {key}, name text); CREATE TABLE other (id {key}, n int)"
        output(shell(f"{tables}; {INSERT}; {INSERT}; INSERT INTO other (n) VALUES (1), (2)", "--dialect", dialect))
        options = {"dialect": dialect, "isolation": "read committed", "isolation_level": None, "timeout": 0}
        busy, sql = (stack.enter_context(closing(quorate.sql.open(db, "app", **options))) for _ in range(2))
        busy.execute("BEGIN")
        busy.execute("UPDATE other SET n = 0 WHERE id = 1")
        return sql

    with ExitStack() as stack:
        yield run


@pytest.fixture
def load(shell, tmp_path):
    def run(text, *options):
        (path := tmp_path / "t.csv").write_text(text)
        return shell("--import", path, *options)

    return run


def once_after(monkeypatch, owner, name, action):
    def call(*arguments, **options):
        monkeypatch.setattr(owner, name, original)
        result = original(*arguments, **options)
        action()
        return result

    original = getattr(owner, name)
    monkeypatch.setattr(owner, name, call)


@pytest.mark.parametrize(
    ("key", "text", "option", "stops_inserts", "ids"),
    [
        (PLAIN, "name\nx", "--table=t", False, [1, 2, 3, 4, 5]),
        (PLAIN, "name\nx", "--table=new", False, [1, 2, 3, 4]),
        (TYPED, "name\nx", "--table=new", False, [1, 2, 3, 4]),
        (TYPED, "name\nx", "--replace", False, [3, 4, 5]),
        (COUNTED, "id\n1", "--replace", False, [1, 3, 4]),
        (PLAIN, "id\n2", "--replace", False, [2, 3, 4]),
        (PLAIN, "id\n1", "--replace", True, [1, 3]),
        (PLAIN, "name\nx", "--replace", True, [3, 4]),
        (TYPED, "id\n7", "--replace", True, [7, 8]),
    ],
)
def test_other_writers_go_on(connect, load, monkeypatch, key, text, option, stops_inserts, ids):
    def write():
        assert sql.execute("SELECT id FROM t").fetchall() == [(1,), (2,)]
        sql.execute("DELETE FROM other WHERE id = 2")
        with pytest.raises(LockTimeout) if stops_inserts else ExitStack():
            sql.execute(INSERT)

    sql = connect(*key)
    once_after(monkeypatch, csv_import, "_insert_rows", write)
    assert "other" not in output(load(text, option))
    sql.execute(INSERT)
    assert [number for (number,) in sql.execute("SELECT id FROM t ORDER BY id")] == ids
    assert sql.execute("SELECT id FROM other").fetchall() == [(1,)]


def test_an_id_that_is_given_just_before_the_delete_stays_used(connect, load, monkeypatch):
    sql = connect(*PLAIN)
    once_after(monkeypatch, TableReplacement, "_needs_table", lambda: sql.execute(INSERT))
    assert "AUTOINCREMENT," in output(load("id\n2", "--replace"))
    assert sql.execute(INSERT).fetchall() == [(4,)]


def test_two_replacements_of_an_empty_table_exclude_each_other(connect, load, monkeypatch, tmp_path):
    def replace():
        with pytest.raises(LockTimeout):
            csv_import.import_csv(sql, tmp_path / "t.csv", "t", replace=True)

    sql = connect(*TYPED)
    sql.execute("DELETE FROM t")
    once_after(monkeypatch, csv_import, "_insert_rows", replace)
    output(load("name\nx", "--replace"))


def test_a_deadlock_makes_it_begin_again(connect, load, monkeypatch):
    def fail():
        raise deadlock("another writer")

    sql = connect(*TYPED)
    once_after(monkeypatch, csv_import, "_insert_rows", fail)
    output(load("name\na\nb", "--replace"))
    assert sql.execute("SELECT name FROM t").fetchall() == [("a",), ("b",)]


@pytest.mark.parametrize("rule", ["ABORT", "FAIL", "ROLLBACK"])
@pytest.mark.parametrize("number", [1, 2])
def test_a_refused_row_is_named_and_changes_nothing(connect, load, rule, number):
    sql = connect("sqlite", f"INTEGER PRIMARY KEY ON CONFLICT {rule}")
    result = load(f"id\n{number}\n{number}", "--replace")
    assert "line 3" in f"{result.output} {result.exception}"
    assert sql.execute("SELECT * FROM t").fetchall() == [(1, "x"), (2, "x")]


def test_a_cluster_without_row_locks_still_imports(shell, load, monkeypatch):
    monkeypatch.setattr("quorate.node.server.sql.desk.FORMAT", 1_000)
    output(load("n\n1"))
    output(load("n\n2", "--replace"))
    assert output(shell("SELECT n FROM t")) == ["n", "2"]
