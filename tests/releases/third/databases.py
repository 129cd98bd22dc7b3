"""SQL databases."""

import contextlib
import math
import sqlite3
import tempfile
from pathlib import Path
from typing import Any

import quorate.sql
import quorate.sync
from tests.releases.stored import Checks, Site
from tests.releases.third.common import TEXT, batches, error_of, open_sql, pattern

VALUES = [None, 0, -(2**63), 2**63 - 1, 0.1, -1e308, 5e-324, math.inf, "", TEXT, "a\0b", "007", b"", b"\0\xff"]
SCHEMA = """
CREATE TABLE P_values (id INTEGER PRIMARY KEY, value);
CREATE TABLE P_users (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT COLLATE NOCASE UNIQUE, profile TEXT,
    city TEXT AS (profile ->> 'city') STORED);
CREATE TABLE P_orders (id INTEGER PRIMARY KEY, user INT REFERENCES P_users ON DELETE CASCADE,
    cents INT CHECK (cents > 0), note TEXT) STRICT;
CREATE INDEX P_by_cents ON P_orders (cents DESC);
CREATE INDEX P_by_note ON P_orders (lower(note)) WHERE cents > 1900;
CREATE TABLE P_totals (user INT PRIMARY KEY, cents INT) WITHOUT ROWID;
CREATE TRIGGER P_add AFTER INSERT ON P_orders BEGIN
    INSERT INTO P_totals VALUES (new.user, new.cents) ON CONFLICT DO UPDATE SET cents = cents + new.cents;
END;
CREATE VIEW P_report AS SELECT name, cents FROM P_totals JOIN P_users ON id = user;
CREATE VIRTUAL TABLE P_search USING fts5(body);
CREATE VIRTUAL TABLE P_areas USING rtree(id, low, high);
CREATE TABLE P_dropped (data);
INSERT INTO P_users (name, profile) VALUES ('Ada', '{"city": "Köln"}'), ('Bob', '{}'), ('gone', '{}');
DELETE FROM P_users WHERE name = 'gone';
INSERT INTO P_search VALUES ('grüner Tee aus Köln'), ('black tea'), ('café au lait');
INSERT INTO P_areas VALUES (1, 0, 10), (2, 20, 30);
"""
PAGE_SIZES = {"checkpoint": 1024, "log": 16_384}


def sql_values(p: str) -> list[Any]:
    return [*VALUES, pattern(p, 1_200_000)]  # more blocks than one page of the index has


def write_sql(site: Site) -> None:
    p = site.phase
    with open_sql(site.db, "shop") as sql:
        sql.executescript(f"BEGIN; {SCHEMA.replace('P_', p + '_')} COMMIT;")
        with sql:
            sql.executemany(f"INSERT INTO {p}_values VALUES (?, ?)", enumerate(sql_values(p)))
            sql.execute(f"INSERT INTO {p}_dropped VALUES (?)", [pattern("dropped", 100_000)])
        for numbers in batches(list(range(1, 2001)), 100):
            with sql:
                rows = [(n, 1 + n % 2, n, f"Note {n}") for n in numbers]
                sql.executemany(f"INSERT INTO {p}_orders VALUES (?, ?, ?, ?)", rows)
        sql.execute(f"DROP TABLE {p}_dropped")
        sql.execute("PRAGMA user_version = 7")
        sql.execute(f"DELETE FROM {p}_orders")
        sql.rollback()
    with open_sql(site.db, f"{p}-dropped") as sql:
        sql.execute("CREATE TABLE gone (id)")
    quorate.sql.drop(site.db, f"{p}-dropped")
    with open_sql(site.db.ranges("shop"), p) as sql:
        sql.execute(f"PRAGMA page_size = {PAGE_SIZES[p]}")
        sql.execute("PRAGMA auto_vacuum = FULL")
        sql.execute("CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT UNIQUE)")
        with sql:
            sql.executemany("INSERT INTO notes VALUES (?, ?)", [(n, f"{TEXT} {n}") for n in range(1000)])
        with sql:
            sql.execute("DELETE FROM notes WHERE id >= 500")  # the file shrinks


def check_sql(site: Site) -> Checks:
    p = site.phase
    names = list(quorate.sql.names(site.db))
    yield "names", ("shop" in names, f"{p}-dropped" in names), (True, False)
    with open_sql(site.db, "shop") as sql:

        def rows(query: str) -> list[Any]:
            return list(sql.execute(query.replace("P_", f"{p}_")).fetchall())

        yield "integrity", rows("PRAGMA integrity_check"), [("ok",)]
        for (found,), value in zip(rows("SELECT value FROM P_values ORDER BY id"), sql_values(p), strict=True):
            yield f"value {value!r:.20}", (type(found), found), (type(value), value)
        orders = [(n, 1 + n % 2, n, f"Note {n}") for n in range(1, 2001)]
        yield "rows", rows("SELECT * FROM P_orders ORDER BY id"), orders
        for index, where in (("by_cents", "cents = 1999"), ("by_note", "lower(note) = 'note 1999' AND cents > 1900")):
            yield f"index {index}", rows(f"SELECT id FROM P_orders INDEXED BY P_{index} WHERE {where}"), [(1999,)]
        yield "generated column", rows("SELECT city FROM P_users WHERE name = 'ADA'"), [("Köln",)]
        yield "view", rows("SELECT * FROM P_report ORDER BY name"), [("Ada", 1_001_000), ("Bob", 1_000_000)]
        yield "full text", rows("SELECT rowid FROM P_search WHERE body MATCH 'koln OR cafe' ORDER BY 1"), [(1,), (3,)]
        yield "R-tree", rows("SELECT id FROM P_areas WHERE low <= 25 AND high >= 25"), [(2,)]
        yield "dropped table", rows("SELECT name FROM sqlite_master WHERE name = 'P_dropped'"), []
        yield "user_version", rows("PRAGMA user_version"), [(7,)]
        rows("PRAGMA foreign_keys = ON")
        with sql:
            yield "unique", error_of(rows, "INSERT INTO P_users (name) VALUES ('bob')"), "IntegrityError"
            yield "check", error_of(rows, "INSERT INTO P_orders VALUES (0, 1, 0, '')"), "IntegrityError"
            yield "autoincrement", rows("INSERT INTO P_users (name) VALUES ('Cy') RETURNING id"), [(4,)]
            rows("INSERT INTO P_orders VALUES (0, 1, 5, '')")
            rows("DELETE FROM P_users WHERE name = 'Bob'")
            rows("INSERT INTO P_search VALUES ('Köln again')")
        yield "trigger", rows("SELECT * FROM P_report"), [("Ada", 1_001_005)]
        yield "foreign key", rows("SELECT count(*) FROM P_orders"), [(1001,)]
        yield "more full text", rows("SELECT rowid FROM P_search WHERE body MATCH 'köln' ORDER BY 1"), [(1,), (4,)]
    with tempfile.TemporaryDirectory() as scratch, open_sql(site.db, "shop") as sql:
        quorate.sql.export_file(sql, file := Path(scratch) / "shop.db")
        with contextlib.closing(sqlite3.connect(file)) as plain:
            yield "export", plain.execute(f"SELECT sum(cents) FROM {p}_orders").fetchall(), [(1_001_005,)]
    with open_sql(site.db.ranges("shop"), p) as sql:
        with sql:
            sql.execute("INSERT INTO notes VALUES (500, ?)", [f"{TEXT} 500"])
        yield "in ranges", sql.execute("SELECT * FROM notes").fetchall(), [(n, f"{TEXT} {n}") for n in range(501)]
        yield "integrity in ranges", sql.execute("PRAGMA integrity_check").fetchall(), [("ok",)]
        yield "page size", sql.execute("PRAGMA page_size").fetchall(), [(PAGE_SIZES[p],)]
