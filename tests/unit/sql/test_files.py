"""Every sound SQLite file is imported, also under open connections, and a refusal names its cause."""

import shutil
import sqlite3
from contextlib import closing
from decimal import Decimal

import apsw
import pytest

import quorate.sql
from quorate.kernel.errors import UsageError
from tests.unit.sql.test_databases import db, name, rows, two  # noqa: F401  (fixtures)

# ruff: noqa: F811

pytestmark = pytest.mark.real
SCHEMAS = [
    "CREATE TABLE t (a, b AS (own(a)), c AS (upper(a, 1)))",
    "CREATE TABLE t (a TEXT, b TEXT NOT NULL AS (own(a)) UNIQUE) STRICT",
    "CREATE TABLE t (a, b AS (json_object(own(a), 1)))",
    "CREATE TABLE t (a CHECK (own(a) > ''), b AS (own(a)) STORED); CREATE INDEX i ON t (own(a)) WHERE own(a) > 'x'",
    "CREATE TABLE t (a COLLATE backwards PRIMARY KEY) WITHOUT ROWID",
    "CREATE TABLE t (a, b AS (a REGEXP 'x')); CREATE INDEX i ON t (a COLLATE backwards)",
    "CREATE TABLE t (a); CREATE VIEW v AS SELECT own(a) FROM t; CREATE VIEW w AS SELECT * FROM dropped",
    "CREATE TABLE t (a); CREATE VIRTUAL TABLE v USING fts5 (a, tokenize = own); INSERT INTO v VALUES ('x')",
    "CREATE TABLE t (a); CREATE VIRTUAL TABLE v USING fts4 (a, compress=own, uncompress=own); INSERT INTO v VALUES ('x')",
    "CREATE TABLE t (a); CREATE VIRTUAL TABLE v USING fts5 (a, content = t); CREATE VIRTUAL TABLE r USING rtree (i, x, y)",
    """CREATE TABLE t (a); PRAGMA writable_schema = 1;
    INSERT INTO sqlite_schema VALUES ('table', 'v', 'v', 0, 'CREATE VIRTUAL TABLE v USING vec0 (a float[3])')""",
]


def equipped(engine):
    for function, count in (("own", 1), ("upper", 2), ("regexp", 2)):
        engine.create_scalar_function(function, lambda first, *_: first, count, deterministic=True)
    engine.create_collation("backwards", lambda left, right: (left < right) - (left > right))
    engine.register_fts5_tokenizer("own", lambda *_: lambda text, *_: [text.decode()])
    return engine


def make_file(path, schema="CREATE TABLE t (a)"):
    with closing(equipped(apsw.Connection(str(path)))) as file:
        file.execute(f"PRAGMA synchronous = 0; {schema}; INSERT INTO t (a) VALUES ('x'), ('é')").fetchall()
    return path


@pytest.mark.parametrize("schema", SCHEMAS, ids=range(len(SCHEMAS)))
def test_a_file_that_needs_code_of_its_application_is_imported_unless_it_is_damaged(db, name, tmp_path, schema):
    path, sql = make_file(tmp_path / "in.db", schema), quorate.sql.open(db, name)
    quorate.sql.import_file(sql, path)
    quorate.sql.export_file(quorate.sql.open(db, name), tmp_path / "out.db")
    data = path.read_bytes()
    assert (tmp_path / "out.db").read_bytes()[100:] == data[100:]
    path.write_bytes(data[:4096] + b"\xff" * 4096 + data[8192:])
    with pytest.raises(UsageError, match="is damaged"):
        quorate.sql.import_file(sql, path, replace=True)


def test_bytes_after_the_last_page_and_reserved_bytes_in_each_are_no_damage(two, tmp_path):
    with closing(apsw.Connection(str(path := make_file(tmp_path / "in.db")))) as file:
        file.reserve_bytes("main", 8)
        file.execute("VACUUM")
    path.write_bytes(path.read_bytes() + b"\n")
    quorate.sql.import_file(two[0], path, replace=True)
    for sql in two:
        sql.execute("INSERT INTO t VALUES (randomblob(9000))")
        assert rows(sql, "PRAGMA integrity_check") == [("ok",)]


def test_the_journal_of_an_unfinished_transaction_is_named(two, tmp_path):
    with closing(sqlite3.connect(make_file(tmp_path / "in.db"))) as file:
        file.executescript("PRAGMA cache_size = 1; BEGIN; UPDATE t SET a = randomblob(90000)")
        for suffix in ("", "-journal"):
            shutil.copy(tmp_path / f"in.db{suffix}", tmp_path / f"copy.db{suffix}")
    with pytest.raises(UsageError, match="db-journal has an unfinished transaction"):
        quorate.sql.import_file(two[0], tmp_path / "copy.db", replace=True)


@pytest.mark.parametrize("begin", ["", "BEGIN", "BEGIN IMMEDIATE"])
@pytest.mark.parametrize("was_empty", [False, True])
def test_open_connections_follow_a_change_of_encoding_and_page_size(db, name, tmp_path, begin, was_empty):
    both = [quorate.sql.open(db, name) for _ in range(2)]
    both[0].execute("" if was_empty else "CREATE TABLE t (a)")
    for sql in both:
        sql.executescript("SELECT * FROM sqlite_schema; PRAGMA foreign_keys = 1; PRAGMA recursive_triggers = 1")
        sql.create_function("own", 1, str.upper)
    for encoding, page_bytes in (("utf16le", 512), ("utf16be", 65536), ("utf8", 1024)):
        schema = f"PRAGMA encoding = {encoding}; PRAGMA page_size = {page_bytes}; CREATE TABLE t (a)"
        quorate.sql.import_file(both[0], make_file(tmp_path / encoding, schema), replace=True)
        for sql in both:
            sql.execute(begin)
            sql.execute("INSERT INTO t VALUES (?)", ["ü"])
            assert rows(sql, "SELECT own(a) FROM t") == [("X",), ("É",), ("Ü",)]
            sql.rollback()
            assert rows(sql, "SELECT * FROM pragma_foreign_keys, pragma_recursive_triggers") == [(1, 1)]


def test_a_connection_with_temporary_tables_is_told_about_the_new_encoding(two, tmp_path):
    two[1].execute("CREATE TEMP TABLE copy AS SELECT * FROM t")
    path = make_file(tmp_path / "in.db", "PRAGMA encoding = utf16le; CREATE TABLE t (a)")
    quorate.sql.import_file(two[0], path, replace=True)
    with pytest.raises(sqlite3.OperationalError, match="another text encoding; open a new connection"):
        rows(two[1])


@pytest.mark.slow
def test_the_decimals_of_an_attached_export_keep_their_digits(db, name, tmp_path):
    amounts = [(Decimal("1.234567890123456789"),), (Decimal("250000.000000000000000001"),), (None,)]
    with closing(quorate.sql.open(db, name, dialect="postgresql", autocommit=True)) as sql:
        sql.execute(
            "CREATE TABLE wallets (id serial PRIMARY KEY, balance numeric(30, 18), wait interval DEFAULT '1 h')"
        )
        sql.executemany("INSERT INTO wallets (balance) VALUES (?)", amounts)
        quorate.sql.export_file(sql, path := tmp_path / "before.db")
        sql.execute("DELETE FROM wallets")
        sql.execute(f"ATTACH '{path}' AS old")
        sql.execute("INSERT INTO wallets SELECT id, balance FROM (SELECT * FROM old.wallets) AS taken")
        assert sql.execute("SELECT balance FROM wallets ORDER BY id").fetchall() == amounts
        assert sql.execute("SELECT id, wait FROM old.wallets WHERE balance > 250000").fetchall() == [(2, 3600)]
        sql.execute("UPDATE old.wallets SET balance = balance * 0 + 2.5 WHERE id = 1")
        assert sql.execute("SELECT balance FROM old.wallets WHERE id = 1").fetchall() == [(Decimal("2.5"),)]
