"""Scripts of typed connections, where PostgreSQL has no counterpart to compare with."""

import contextlib
import sqlite3

import pytest
import sqlalchemy as sa

import quorate.sql
import quorate.sync
from quorate.sql.typed.float_literals import FloatLiteral
from quorate.sqlbase.core import POSTGRESQL, SQLITE, split_script
from quorate.sqlbase.syntax.reader import Reader
from tests.costs import assert_linear

FAILING = "INSERT INTO t VALUES ('b'); INSERT INTO t VALUES ('b')"


@pytest.fixture
def db():
    with quorate.sync.open(":memory:") as opened:
        yield opened


@pytest.fixture
def sql(db):
    with contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql")) as opened:
        yield opened.execute("CREATE TABLE t (a text UNIQUE)").connection


def values(sql):
    return [value for (value,) in sql.execute("SELECT a FROM t ORDER BY a")]


def test_a_transaction_cannot_commit_half_of_a_script(sql):
    sql.execute("INSERT INTO t VALUES ('a')")
    with pytest.raises(sqlite3.IntegrityError):
        sql.execute(FAILING)
    sql.commit()
    assert values(sql) == ["a"]


@pytest.mark.parametrize("autocommit", [True, -1])
def test_a_transaction_of_the_store_gets_a_script_whole_or_not_at_all(db, sql, autocommit):
    with db.transaction() as tx:
        joined = quorate.sql.open(tx, "app", dialect="postgresql", autocommit=autocommit)
        joined.executescript("INSERT INTO t VALUES ('a'); COMMIT; INSERT INTO t VALUES ($$c;$$)")
        for script in (FAILING, f"{FAILING}; COMMIT"):
            with pytest.raises(sqlite3.IntegrityError):
                joined.execute(script)
    assert values(sql) == ["a", "c;"]


def test_without_autocommit_only_a_script_that_writes_rows_leaves_its_transaction_open(sql):
    sql.execute("CREATE TABLE u (a int); SELECT * FROM u")
    assert not sql.in_transaction
    sql.execute("SELECT 1; INSERT INTO t VALUES ('a')")
    sql.rollback()
    assert values(sql) == []


def test_pragmas_and_vacuum_run_before_and_after_the_transaction(sql):
    sql.executescript("PRAGMA synchronous = 1; INSERT INTO t VALUES ('a'); VACUUM")
    assert values(sql) == ["a"]


@pytest.mark.parametrize("end", ["SELECT '\0'", "SELECT B'1'", "SELECT X'1F'", "SELECT length(X'1F')"])
def test_a_zero_byte_or_a_bit_string_stops_the_whole_text(sql, end):
    sql._become_strict()
    with pytest.raises(sqlite3.Error, match=r"null character|bit string"):
        sql.execute(f"INSERT INTO t VALUES ('a'); COMMIT; {end}")
    assert values(sql) == []


def test_a_schema_stores_only_quotes_that_sqlite_and_earlier_clients_read(sql):
    sql.executescript(r"""CREATE TABLE u (a text DEFAULT U&'\0061' /* /* hidden */ */ || $$';$$);
        CREATE TRIGGER copies AFTER /* /* */ hidden */ INSERT ON u BEGIN
            INSERT INTO t SELECT CASE WHEN true THEN new.a || $$; END;$$ END; END;
        INSERT INTO u DEFAULT VALUES""")
    assert values(sql) == ["a';; END;"]
    stored = str(sql.execute("SELECT sql FROM sqlite_schema").fetchall())
    assert [part for part in ("$$", "U&", "hidden") if part in stored] == []


def test_a_stored_source_keeps_the_comments_of_its_release():
    assert Reader("a /* /* */ + -- \r b \n c").words[:4] == ["a", "+", "c", ""]


def test_the_shell_commits_each_statement(sql):
    sql.isolation_level = None
    lines = ["INSERT INTO t VALUES ($$a;\n", "$$); /* /* ;\n", "*/ DELETE FROM t;\n", "*/ SELECT $$;\n"]
    with pytest.raises(sqlite3.ProgrammingError, match=r"not closed\. Lines 1 and 2 took effect"):
        list(quorate.sql.DatabaseScript(quorate.sql.Shell(sql, list), "input").run(lines))
    assert values(sql) == ["a;\n"]


@pytest.mark.slow
@pytest.mark.parametrize("rules", [SQLITE, POSTGRESQL])
def test_a_statement_of_many_lines_is_read_once(rules):
    def read(lines):
        assert len(list(split_script(lines, rules))) == 1

    for start, line in [("'", ";\n"), ("", "/*;\n"), ("CREATE TRIGGER t BEGIN ", "a;\n"), ("''", "--;\n")]:
        assert_linear(read, lambda count, start=start, line=line: [start, *[line] * count], 20_000)


def test_a_float_literal_stays_a_float_only_in_columns_of_floats_or_without_a_type(sql):
    sql.execute("CREATE TABLE u (untyped, rough float8, whole int)")
    sql.executemany("INSERT INTO u VALUES (?, ?, ?)", [[FloatLiteral(2.5)] * 3, [None] * 3])
    assert sql.execute("SELECT * FROM u").fetchall() == [(2.5, 2.5, 3), (None, None, None)]


def test_sqlalchemy_computes_with_the_type_of_a_big_integer():
    engine = sa.create_engine("postgresql+quorate:///app?directory=:memory:", poolclass=sa.NullPool)
    with engine.connect() as connection:
        assert connection.scalar(sa.select(sa.literal(2**30, sa.BigInteger) * 4)) == 2**32
