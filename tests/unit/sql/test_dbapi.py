"""`quorate.sql.dbapi` beside `sqlite3`: the same program must give the same result. `make acceptance` runs CPython's tests."""

import enum
import sqlite3
import threading
from contextlib import closing
from decimal import Decimal

import apsw
import pytest

from quorate.sql import dbapi

PROGRAMS = []
program = PROGRAMS.append


def ours(path=":memory:", **options):
    return closing(dbapi.Connection(apsw.Connection(str(path)), **options))


def outcome(function, *args):
    try:
        return function(*args)
    except Exception as error:
        return type(error).__name__, str(error), getattr(error, "sqlite_errorname", None)


def state(cursor):
    return cursor.description, cursor.rowcount, cursor.lastrowid, cursor.connection.in_transaction


@program
def transactions_begin_before_writes_only(sql):
    for text in [
        "SELECT * FROM t",
        "CREATE TABLE u (a)",
        "INSERT INTO nowhere VALUES (1)",
        "/* a */ DELETE FROM t",
    ] * 2:
        yield outcome(lambda: state(sql.execute(text)))  # noqa: B023
        yield sql.in_transaction
        sql.rollback()


@program
def empty_results_have_the_current_columns(sql):
    for change in ["ADD COLUMN extra", "RENAME COLUMN name TO title", "DROP COLUMN extra"]:
        sql.execute(f"ALTER TABLE t {change}")
        yield [
            state(sql.execute(f"SELECT {columns} FROM t WHERE id = ?", [9])) for columns in ("*", "t.*, 2 * 3", "id")
        ]


@program
def a_statement_ends_with_its_last_row(sql):
    cursor = sql.execute("UPDATE t SET name = 'x' RETURNING id")
    yield state(cursor), cursor.fetchmany(2), state(cursor), cursor.fetchone(), state(cursor), cursor.fetchall()
    cursor = sql.execute("SELECT id FROM t")
    yield cursor.fetchmany(3), outcome(lambda: state(sql.execute("DROP TABLE t")))


@program
def nothing_runs_if_a_statement_or_its_parameters_are_refused(sql):
    for text, values in [
        ("DELETE FROM t; DELETE FROM t", ()),
        ("DELETE FROM t WHERE id = ?; -- a comment", (1, 2)),
        ("DELETE FROM t WHERE id = ?", (object(),)),
        ("DELETE FROM t WHERE id = ?", (2**63,)),
        ("DELETE FROM t WHERE id = :id", {"other": object()}),
        ("INSERT INTO t VALUES (1, ';')", ()),
        ("INSERT INTO t VALUES ('one', 'x')", ()),
    ]:
        yield outcome(sql.execute, text, values), sql.execute("SELECT count(*) FROM t").fetchone()


@program
def a_trigger_is_one_statement(sql):
    sql.execute("CREATE TRIGGER 'a;' AFTER DELETE ON t BEGIN SELECT ';'; INSERT INTO t VALUES (NULL, 'new'); END; -- ;")
    yield state(sql.executemany("DELETE FROM t WHERE id = ?", [(1,), (2,), (77,)])), sql.total_changes


@program
def factories_can_make_real_rows(sql):
    for factory in (sqlite3.Row, type("Sub", (sqlite3.Row,), {}), lambda cursor, row: sqlite3.Row(cursor, row)):
        sql.row_factory = factory
        cursor = sql.cursor()
        for text in ('SELECT id AS "a""b", name AS "c [x]" FROM t', "SELECT 1 AS other"):
            yield [(isinstance(row, sqlite3.Row), dict(row)) for row in cursor.execute(text)]


@program
def adapters_apply_to_subclasses_and_to_plain_types(sql):
    color = enum.StrEnum("Color", ["red"])
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sqlite3.adapters, (color, sqlite3.PrepareProtocol), lambda _: 7)
        patch.setitem(sqlite3.adapters, (bool, sqlite3.PrepareProtocol), str)
        yield sql.execute("SELECT ?, ?, ?", [1, color.red, bytearray(b"a")]).fetchall()
        yield sql.execute("SELECT :a, :b", {"a": None, "b": True}).fetchall()
        yield sql.execute("SELECT ?", [True]).fetchall()
    yield sql.execute("SELECT ?", [True]).fetchall()


@program
def converters_get_the_digits_of_sqlite3(sql):
    sql.execute("CREATE TABLE prices (price money(5, 2))")
    sql.executemany("INSERT INTO prices VALUES (?)", [(0.1 + 0.2,), (3,), (1e20,), (None,), ("",)])
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sqlite3.converters, "MONEY", lambda data: repr(Decimal(data.decode())))
        yield sql.execute('SELECT price, 2.5 AS "other [money]" FROM prices').fetchall()


@program
def blobs_are_files_and_sequences(sql):
    sql.execute("UPDATE t SET name = CAST('0123456789' AS BLOB)")
    with sql.blobopen("t", "name", 1) as blob:
        blob[1:8:3] = b"abc"
        yield blob.read(3), blob[-1], blob[2:9:2], blob.tell(), outcome(blob.write, b"x" * 8), blob.read()


@program
def a_copy_goes_to_a_real_connection(sql):
    with closing(sqlite3.connect(":memory:")) as target:
        sql.backup(target)
        yield list(target.iterdump()), list(sql.iterdump())


@pytest.mark.parametrize("run", PROGRAMS, ids=lambda run: run.__name__)
@pytest.mark.parametrize("detect_types", [0, sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES])
def test_a_program_gives_the_results_of_sqlite3(run, detect_types):
    if run.__name__.startswith("converters") and not detect_types:
        detect_types = sqlite3.PARSE_DECLTYPES
    results = []
    for opened in (closing(sqlite3.connect(":memory:", detect_types=detect_types)), ours(detect_types=detect_types)):
        with opened as sql:
            sql.executescript(
                "CREATE TABLE t (id INTEGER PRIMARY KEY, name); INSERT INTO t (name) VALUES (1), (2), (3)"
            )
            # Before Python 3.12, the message for a missing name has only its number.
            results.append(repr(list(run(sql))).replace("binding parameter :id", "binding 1"))
    assert results[1] == results[0]


def test_without_autocommit_a_transaction_is_always_open():
    with ours(autocommit=False) as sql:
        sql.executescript("CREATE TABLE t (a)")
        sql.rollback()
        assert sql.in_transaction
        sql.execute("CREATE TABLE t (a)")
        sql.autocommit = True
        sql.execute("INSERT INTO t VALUES (1)")
        assert not sql.in_transaction


def test_a_write_with_returning_reports_its_failed_commit_without_a_fetch():
    with ours(isolation_level=None) as sql:
        sql.execute("CREATE TABLE t (a)")
        sql.engine.set_commit_hook(lambda: True)
        with pytest.raises(sqlite3.IntegrityError):
            sql.execute("INSERT INTO t VALUES (1) RETURNING a")


def test_the_error_of_a_function_is_the_cause():
    with ours() as sql:
        sql.create_function("fail", 0, lambda: 1 / 0)
        with pytest.raises(sqlite3.OperationalError, match="user-defined function raised exception") as caught:
            sql.execute("SELECT fail()")
        assert isinstance(caught.value.__cause__, ZeroDivisionError)


def test_threads_that_share_a_connection_take_turns():
    with ours(check_same_thread=False) as sql:
        is_inside, results = threading.Event(), []
        other = threading.Thread(target=lambda: is_inside.wait() and results.append(sql.execute("SELECT 2").fetchone()))
        sql.create_function("hold", 0, lambda: (is_inside.set(), other.join(0.05), results.append((1,)))[0])
        other.start()
        sql.execute("SELECT hold()")
        other.join()
        assert results == [(1,), (2,)]


def test_rows_that_are_read_ahead_keep_their_values_and_their_error(monkeypatch):
    monkeypatch.setattr("quorate.sql.dbapi.rows._SPOOL_MEMORY_BYTES", 10)
    with ours() as sql:
        cursor = sql.execute(
            "SELECT column1, json(column2) FROM (VALUES (1, 1), (2.5, 2), (x'00', 3), (NULL, 4), (5, '{'))"
        )
        with pytest.raises(apsw.SQLError):
            cursor._buffer()
        assert cursor.fetchmany(3) == [(1, "1"), (2.5, "2"), (b"\0", "3")]
        with pytest.raises(sqlite3.OperationalError, match="malformed JSON"):
            cursor.fetchall()
