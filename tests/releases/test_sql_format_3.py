"""A database gets SQL format 3 with its first function, and f88801c7 then refuses it."""

import itertools
import lzma
import sqlite3
from contextlib import closing

import msgspec
import pytest

import quorate.sql
import quorate.sync
from tests.contract.postgresql.test_moved_routines import SCHEMA, check_triggers
from tests.releases.test_row_locks import node  # noqa: F401  (a fixture)
from tests.releases.trees import FOURTH, HERE, ROOT, run_python, source_tree

# ruff: noqa: F811

pytestmark = [pytest.mark.real, pytest.mark.slow]

IMPORT = """
import sys, quorate.sql
try:
    quorate.sql.import_file(quorate.sql.open(sys.argv[1]), sys.argv[2])
except Exception as error:
    print(error)
"""


@pytest.fixture(scope="module")
def previous():
    return source_tree(FOURTH)


def test_a_connected_old_client_refuses_the_database_and_its_export(node, capfd, tmp_path):
    node.start(ROOT)
    sql = node.open(dialect="postgresql", isolation_level=None)
    sql.execute("CREATE TABLE a (n int); DO 'BEGIN INSERT INTO a VALUES (1); END'")
    sql.execute(f"BEGIN; {SCHEMA}; ROLLBACK")
    ask = node.old_client()
    assert ask("SELECT n FROM a") == "[(1,)]"
    sql.execute(SCHEMA)
    with pytest.raises(AssertionError, match="the client has failed"):
        ask("DELETE FROM a")
    assert "the database has format 3, but this version reads only 1 and 2" in capfd.readouterr().err
    quorate.sql.export_file(sql, tmp_path / "app.db")
    assert b"SQL format 3" in run_python(node.previous, "-c", IMPORT, f"{node.url}/copy", str(tmp_path / "app.db"))


def test_it_needs_a_cluster_to_which_no_old_node_can_return(node):
    node.start(node.previous)
    with pytest.raises(sqlite3.OperationalError, match="needs cluster format 5"):
        node.open(dialect="postgresql", isolation_level=None).execute(SCHEMA)
    node.upgrade()
    node.open(dialect="postgresql", isolation_level=None).execute(SCHEMA)


def test_an_import_needs_such_a_cluster_too(node, tmp_path):
    with (
        quorate.sync.open(":memory:") as db,
        closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as sql,
    ):
        quorate.sql.export_file(sql.execute(SCHEMA).connection, tmp_path / "app.db")
    node.start(node.previous)
    target = node.open(isolation_level=None)
    with pytest.raises(sqlite3.OperationalError, match="needs cluster format 5"):
        quorate.sql.import_file(target, tmp_path / "app.db")
    assert target.execute("SELECT * FROM sqlite_schema").fetchall() == []
    node.upgrade()
    quorate.sql.import_file(node.open(isolation_level=None), tmp_path / "app.db")


def test_a_stored_database_opens_with_its_triggers():
    """The fixture has all keys of a database after SCHEMA."""
    stored = msgspec.msgpack.decode(lzma.decompress((HERE / "sql-database-3.xz").read_bytes()))
    with quorate.sync.open(":memory:") as db:
        db.execute("MSET", *itertools.chain(*stored.items()))
        with closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as sql:
            check_triggers(lambda text: sql.execute(text).fetchall())
