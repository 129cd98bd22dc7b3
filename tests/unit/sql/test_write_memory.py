"""The memory of a write does not grow with its rows, whatever follows from them."""

import contextlib
import gc
import sys

import pytest

import quorate.sql
from quorate.sql.concurrent import key_uses, large_runs, runs, spooled, transaction, writes
from quorate.sql.typed import driver
from quorate.sql.typed.routines import triggered_writes
from tests.searches import search
from tests.unit.sql.test_row_locks import db  # noqa: F401  (a fixture)

# ruff: noqa: F811
pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE a (id int PRIMARY KEY, n int, note text); CREATE TABLE log (id serial PRIMARY KEY, n int);
    CREATE TABLE b (a int PRIMARY KEY REFERENCES a ON DELETE CASCADE ON UPDATE CASCADE);
    INSERT INTO a SELECT i, 0, 'note ' || i FROM generate_series(1, {}) i; INSERT INTO b SELECT id FROM a;
    CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log (n) VALUES (1); RETURN NEW; END';
    CREATE FUNCTION copy() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log (n) SELECT n FROM fresh; RETURN NULL; END'"""
TRIGGER = "CREATE TRIGGER t {} FOR EACH ROW EXECUTE FUNCTION {}()".format
UPDATE = "UPDATE a SET n = 1"
UPSERT = "INSERT INTO a SELECT * FROM a ON CONFLICT (id) DO"
# Name → a definition, and a statement.
WRITES = {
    "after": (TRIGGER("AFTER UPDATE ON a", "pass"), f"{UPDATE} RETURNING *"),
    "upsert": ("", f"{UPSERT} UPDATE SET n = 1 RETURNING *"),
    "snapshot": (TRIGGER("AFTER UPDATE ON a", "pass"), f"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; {UPDATE}"),
    "before": (TRIGGER("BEFORE INSERT ON log", "pass"), "INSERT INTO log (n) SELECT id FROM a"),
    "audit": (TRIGGER("AFTER UPDATE ON a", "audit"), UPDATE),
    "deferred": (
        "CREATE CONSTRAINT TRIGGER t AFTER UPDATE ON a INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pass()",
        UPDATE,
    ),
    "transition": ("CREATE TRIGGER t AFTER UPDATE ON a REFERENCING NEW TABLE fresh EXECUTE FUNCTION copy()", UPDATE),
    "stored": (
        "CREATE TRIGGER t AFTER DELETE ON a BEGIN INSERT INTO log (n) SELECT count(*) FROM b WHERE a = old.id; END",
        "DELETE FROM a",
    ),
    "cascade": ("", "UPDATE a SET id = -id"),
    "cascade with a trigger": (TRIGGER("AFTER DELETE ON b", "pass"), "DELETE FROM a"),
    "second query": ("", f"{UPDATE} FROM b WHERE a = id RETURNING b.a, (SELECT n FROM a o WHERE o.id = b.a)"),
    "skipped": ("", f"{UPSERT} NOTHING"),
    "upsert with a trigger": (TRIGGER("BEFORE UPDATE ON a", "pass"), f"{UPSERT} UPDATE SET n = 1"),
    "exclusion": (
        "ALTER TABLE log ADD EXCLUDE (n WITH =)",
        "INSERT INTO log (n) SELECT id FROM a ON CONFLICT DO NOTHING",
    ),
    "locks at once": ("", "SELECT * FROM a FOR UPDATE NOWAIT"),
    "locks": ("", "SELECT * FROM a FOR UPDATE"),
}


def peak_object_count(db, name, row_count):
    definition, write = WRITES[name]
    database = f"{name.replace(' ', '_')}{row_count}"
    with contextlib.closing(quorate.sql.open(db, database, dialect="postgresql", autocommit=True)) as sql:
        sql.execute(f"{SCHEMA.format(row_count)}; {definition}")
        sql.execute("BEGIN")
        gc.collect()
        counts = [sys.getallocatedblocks()] * 2

        def look():
            gc.collect()  # empties the free lists too
            counts[1] = max(counts[1], sys.getallocatedblocks())
            return False

        sql.engine.set_progress_handler(look, 20 * row_count, id=look)
        cursor = sql.execute(write)
        look()
        assert max(cursor.rowcount, sum(1 for _ in cursor)) == (0 if name == "skipped" else row_count)
        if name in ("audit", "transition", "stored"):
            assert sql.execute("SELECT count(*) FROM log").fetchone() == (row_count,)
        return counts[1] - counts[0]


@pytest.mark.parametrize("name", search(list(WRITES), quick_count=2))
def test_rows_do_not_stay_in_memory(db, monkeypatch, name):
    monkeypatch.setattr(spooled, "MEMORY_BYTES_MAX", 40_000)
    monkeypatch.setattr("quorate.node.server.sql.packed_locks._BUCKET_COUNT", 64)
    monkeypatch.setattr("quorate.sqlbase.core.row_log._CHECKED_COUNT_MAX", 100)
    for module, limit in (
        (large_runs, "ROW_COUNT_MIN"),
        (large_runs, "PART_ROW_COUNT"),
        (transaction, "PACK_KEY_COUNT"),
        (key_uses, "PART_KEY_COUNT"),
        (runs, "PART_KEY_COUNT"),
        (triggered_writes, "_BATCH_COUNT"),
        (writes, "_IN_MEMORY_COUNT_MAX"),
        (driver, "_ITEM_COUNT"),
    ):
        monkeypatch.setattr(module, limit, 100)
    # With such small limits, the lists of chunks and packs grow noticeably. A row in memory would be four objects.
    assert peak_object_count(db, name, 500) + 2 * 2_000 > peak_object_count(db, name, 2_500)
