"""Each SQL error is both that of `quorate.sql` and that of `sqlite3`, whichever engine raises it."""

import io
import pickle
import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

import quorate.sync
from quorate import sql
from quorate.kernel.stored_names import Unpickler

ENGINES = {
    "turn": lambda db: sql.open(db, "turn"),
    "rows": lambda db: sql.open(db, "rows", isolation="read committed"),
    "typed": lambda db: sql.open(db, "typed", dialect="postgresql"),
    "tables": lambda db: sql.connect(db.ranges("tables")),
}


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:", keyspaces={"tables": {"placement": {"by": "range"}}}) as opened:
        yield opened


def fails_with(name, function, *args):
    with pytest.raises(getattr(sql, name)) as caught:
        function(*args)
    assert isinstance(caught.value, getattr(sqlite3, name))
    assert caught.value.__cause__ is not caught.value
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (type(copy), copy.args, vars(copy)) == (caught.type, caught.value.args, vars(caught.value))


@pytest.mark.real
@pytest.mark.parametrize("engine", ENGINES)
def test_both_modules_catch_the_errors_of_every_engine(db, engine):
    with closing(ENGINES[engine](db)) as connection:
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        fails_with("IntegrityError", connection.execute, "INSERT INTO t VALUES (1), (1)")
        connection.rollback()
        fails_with("ProgrammingError", connection.execute, "SELECT ?", (1, 2))
        fails_with("DatabaseError", connection.execute, "SELECT * FROM missing")
    fails_with("Error", connection.execute, "SELECT 1")


@pytest.mark.real
def test_a_script_keeps_the_class_of_its_error(db):
    with closing(sql.open(db, "script", isolation_level=None)) as connection:
        script = sql.DatabaseScript(sql.Shell(connection, list), "script")
        fails_with("IntegrityError", list, script.run(["CREATE TABLE t (a NOT NULL); INSERT INTO t VALUES (NULL);"]))


def test_no_source_creates_a_bare_error_of_sqlite3():
    """An error that only goes to `sys.unraisablehook` cannot be caught, and the tests of CPython compare its class."""
    source, created = Path(sql.__file__).parents[1], re.compile(r"(?<!report\(callback, )sqlite3\.\w*Error\(")
    files = [*source.glob("sql*/**/*.py"), *source.glob("django/**/*.py")]
    assert [file.name for file in files if created.search(file.read_text("utf-8"))] == []


@pytest.mark.parametrize("module", ["errors", "databases.errors"])
@pytest.mark.parametrize("name", ["CommitUnknown", "SerializationFailure"])
def test_old_pickles_name_the_same_errors(module, name):
    assert Unpickler(io.BytesIO(f"cquorate.sql.{module}\n{name}\n.".encode())).load() is getattr(sql, name)
