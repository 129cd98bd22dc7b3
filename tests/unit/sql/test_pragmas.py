"""Pragmas and local files do what they do with an SQLite file, or say that they do not."""

import contextlib
import sqlite3
import tempfile

import apsw
import pytest
from sqlalchemy import create_engine, exc

import quorate.sql
from quorate.sql.databases import vfs
from quorate.sql.dbapi import rows as spooling
from quorate.sqlbase.core import changes
from tests.unit.sql.test_databases import db, name, rows, two  # noqa: F401  (fixtures)

# ruff: noqa: F811

pytestmark = pytest.mark.real
JOURNAL_MODES = ["delete", "truncate", "persist", "memory", "wal", "off"]
SETTINGS = [
    "analysis_limit=9",
    "application_id=9",
    "auto_vacuum=1",
    "automatic_index=0",
    "busy_timeout=90",
    "cache_size=9",
    "cache_spill=0",
    "cell_size_check=1",
    "checkpoint_fullfsync=1",
    "encoding=utf16le",
    "foreign_keys=yes",
    "fullfsync=1",
    "ignore_check_constraints=1",
    "journal_mode=memory",
    "journal_size_limit=9",
    "legacy_alter_table=1",
    "max_page_count=99",
    "page_size=8192",
    "read_uncommitted=1",
    "recursive_triggers=1",
    "reverse_unordered_selects=1",
    "secure_delete=fast",
    "synchronous=1",
    "temp_store=2",
    "threads=2",
    "trusted_schema=0",
    "user_version=9",
    "wal_autocheckpoint=9",
    "writable_schema=1",
]


@pytest.fixture(params=["engine", "joined"])
def connected(request, db, name):
    """Return a function that calls another with a connection of SQLAlchemy's own dialect for SQLite."""

    def run(work, suffix=""):
        with db.transaction() if request.param == "joined" else contextlib.nullcontext(db) as source:
            engine = create_engine("sqlite://", creator=lambda: quorate.sql.open(source, name + suffix))
            with engine.begin() as connection:
                return work(connection)

    return run


@pytest.mark.slow
def test_every_setting_after_a_query_has_the_effect_that_it_has_on_a_file(connected, tmp_path):
    def work(connection):
        connection.exec_driver_sql("SELECT * FROM sqlite_schema").all()
        connection.exec_driver_sql(f"PRAGMA {setting}").close()
        connection.exec_driver_sql("CREATE TABLE t (a)")
        return connection.exec_driver_sql(f"PRAGMA {pragma}").all()

    ours, theirs = {}, {}
    for setting in SETTINGS:
        pragma = setting.partition("=")[0]
        with (engine := create_engine(f"sqlite:///{tmp_path}/{pragma}")).begin() as connection:
            theirs[pragma] = work(connection)
        engine.dispose()
        try:
            ours[pragma] = connected(work, pragma)
        except exc.OperationalError as error:
            ours[pragma] = str(error.orig)
    assert ours == theirs


@pytest.mark.slow
@pytest.mark.parametrize("connected", ["joined"], indirect=True)
@pytest.mark.parametrize("first", ["SELECT * FROM t", "CREATE TABLE u (a)", "UPDATE t SET n = 1"])
def test_a_batch_migration_without_foreign_keys_keeps_child_rows(connected, two, first):
    from alembic.migration import MigrationContext
    from alembic.operations import Operations

    def migrate(connection):
        op = Operations(MigrationContext.configure(connection))
        for text in ("PRAGMA foreign_keys = ON", first, "PRAGMA foreign_keys = OFF"):
            connection.exec_driver_sql(text).close()
        with op.batch_alter_table("parent") as table:
            table.alter_column("n", nullable=False)
        op.execute("PRAGMA foreign_keys = ON")
        with pytest.raises(exc.IntegrityError):
            op.execute("INSERT INTO child VALUES (5)")

    two[0].executescript(
        """CREATE TABLE parent (id INTEGER PRIMARY KEY, n INT); INSERT INTO parent VALUES (1, 1);
        CREATE TABLE child (id INT REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1)"""
    )
    connected(migrate)
    assert rows(two[0], "SELECT * FROM child") == [(1,)]


def test_foreign_keys_in_a_transaction_of_the_application_stay_as_in_sqlite3_with_a_warning(two, caplog):
    two[0].executescript("BEGIN; PRAGMA foreign_keys = OFF")
    assert "foreign_keys" not in caplog.text
    two[0].execute("PRAGMA foreign_keys = ON")
    assert rows(two[0], "PRAGMA foreign_keys") == [(0,)]
    assert "ignores PRAGMA foreign_keys" in caplog.text


@pytest.mark.parametrize(("pragma", "value"), [("page_size", 512), ("auto_vacuum", 2), ("encoding", "UTF-16be")])
def test_a_new_connection_reports_the_settings_of_the_database(db, name, pragma, value):
    quorate.sql.open(db, name).executescript(f"PRAGMA {pragma} = '{value}'; CREATE TABLE t (a)")
    for text in (f"PRAGMA {pragma}", f'pragma main."{pragma}";', f"SELECT * FROM pragma_{pragma}"):
        assert rows(quorate.sql.open(db, name), text) == [(value,)]


@pytest.mark.parametrize("value", ["2500.0", "'+2500'", "0x9C4"])
def test_writers_wait_for_the_busy_timeout_that_sqlite_reports(two, value):
    assert rows(two[0], f"PRAGMA busy_timeout = {value}") == [(2500,)] == [(two[0]._file.session.timeout_s * 1000,)]


@pytest.mark.parametrize("mode", JOURNAL_MODES)
def test_a_failed_statement_leaves_nothing_in_any_journal_mode(two, mode):
    sql, other = two
    assert rows(sql, f"PRAGMA journal_mode = {mode}") == rows(sql, "PRAGMA journal_mode")
    sql.execute("BEGIN")
    with pytest.raises(sqlite3.IntegrityError):
        sql.execute("INSERT INTO t VALUES (3, 0), (1, 0)")
    sql.commit()
    assert rows(other) == [(1, 0), (2, 0)]


@pytest.mark.parametrize("setting", [*(f"old.journal_mode = {mode}" for mode in JOURNAL_MODES), "synchronous = 0"])
@pytest.mark.parametrize("has_rows", [False, True])
def test_a_failed_commit_with_an_attached_file_changes_nothing(db, name, two, tmp_path, setting, has_rows):
    sql = two[0]
    sql.executescript(f"ATTACH '{tmp_path}/a.db' AS old; CREATE TABLE old.inbox AS SELECT 1; PRAGMA {setting}")
    sql.executescript("BEGIN; DELETE FROM inbox")
    (full := db.queue(name, capacity=1)).put(1)
    with pytest.raises(sqlite3.DatabaseError, match=r"atomically|did not commit"), sql:
        sql.execute("DELETE FROM t WHERE ?", [has_rows])
        full.put_in(sql, 2)
    with contextlib.closing(apsw.Connection(f"{tmp_path}/a.db")) as local:
        assert rows(local, "SELECT * FROM inbox") == rows(sql, "SELECT * FROM inbox") == [(1,)]
    assert (len(rows(sql)), full.counts().ready) == (2, 1)


def test_a_transaction_that_locks_both_may_write_either_the_database_or_a_file_in_wal_mode(two, tmp_path):
    two[0].executescript(
        f"""ATTACH '{tmp_path}/a.db' AS old; PRAGMA journal_mode = WAL;
        BEGIN IMMEDIATE; CREATE TABLE old.copy AS SELECT * FROM t; COMMIT;
        BEGIN IMMEDIATE; INSERT INTO t SELECT id + 2, n FROM copy; COMMIT"""
    )
    assert len(rows(two[1])) == 4


@pytest.mark.parametrize("mode", JOURNAL_MODES)
def test_a_failed_commit_takes_back_temporary_tables_and_those_in_memory(db, name, two, mode):
    sql, full, places = two[0], db.queue(name, capacity=1), ("temp", "memory", "unnamed", "main")
    full.put(1)
    sql.executescript("ATTACH ':memory:' AS memory; ATTACH '' AS unnamed")
    sql.executescript("".join(f"CREATE TABLE {place}.u AS SELECT 1;" for place in places))
    sql.executescript(f"PRAGMA journal_mode = {mode}; BEGIN;" + "".join(f"DELETE FROM {one}.u;" for one in places))
    with pytest.raises(sqlite3.OperationalError, match="did not commit"), sql:
        full.put_in(sql, 2)
    assert [rows(sql, f"SELECT * FROM {place}.u") for place in places] == [[(1,)]] * 4


@pytest.mark.parametrize(
    ("module", "limit"),
    [(changes, "MEMORY_BLOCK_COUNT_MAX"), (vfs, "_JOURNAL_MEMORY_BYTES"), (spooling, "_SPOOL_MEMORY_BYTES")],
)
def test_a_failed_temporary_write_names_its_directory(two, monkeypatch, tmp_path, module, limit):
    sql, other = two
    _cursor = sql.execute("SELECT id FROM t")
    other.execute("UPDATE t SET n = 1")
    monkeypatch.setattr(module, limit, 1)
    monkeypatch.setattr(tempfile, "tempdir", f"{tmp_path}/missing")
    with pytest.raises(sqlite3.OperationalError, match=f"temporary file in {tmp_path}/missing on this machine"):
        sql.execute("UPDATE t SET n = randomblob(20000)")
    assert rows(other) == [(1, 1), (2, 1)]
