"""`quorate sql --import` and `--export` with a real PostgreSQL, and the exported files of such databases."""

import contextlib
import sqlite3
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import psycopg
import pytest

from quorate import sql
from quorate.sql.moving import rows, table_loads
from tests.contract.postgresql.server import new_database
from tests.unit.cli.test_sql_databases import db, shell  # noqa: F401  (fixtures)

# ruff: noqa: F811

pytestmark = [pytest.mark.real, pytest.mark.slow]
SHOP = Path(__file__).with_name("moved.sql").read_text()
NUMBERS = """CREATE TABLE a AS SELECT 1 AS n; CREATE TABLE t (id serial PRIMARY KEY, word text);
CREATE INDEX by_word ON t (word); INSERT INTO t (word) SELECT md5(n::text) FROM generate_series(1, 100) n"""


@pytest.fixture
def source(postgresql, postgresql_url):
    """Run statements in an emptied database, and return its URL."""
    postgresql.execute("DROP SCHEMA IF EXISTS public, other CASCADE; CREATE SCHEMA public")
    return lambda text: postgresql.execute(text) and postgresql_url


@pytest.fixture
def ours(db, shell):
    with contextlib.closing(sql.open(db, "app", dialect="postgresql", isolation_level=None)) as connection:
        yield lambda text: connection.execute(text).fetchall()


def check(result):
    if result.exit_code:
        raise AssertionError(result.output) from result.exception
    return result


def content(url):
    """Return all rows, and the schema as PostgreSQL prints it."""
    with psycopg.connect(url) as server:
        names = server.execute("SELECT table_name FROM information_schema.tables WHERE table_schema = 'public'")
        queries = [f'SELECT t::text FROM "{name}" t' for (name,) in names] + [
            "SELECT sequencename, increment_by, last_value FROM pg_sequences",
            "SELECT indexdef FROM pg_indexes WHERE schemaname = 'public'",
            "SELECT conname, contype, condeferred, convalidated FROM pg_constraint WHERE oid > 16383",
            "SELECT description FROM pg_description WHERE objsubid > 0",
            """SELECT table_name, column_name, udt_name, character_maximum_length, numeric_scale, column_default,
            is_nullable, collation_name, identity_generation, generation_expression
            FROM information_schema.columns WHERE table_schema = 'public'""",
        ]
        return sorted(f"{query[:30]}: {row}" for query in queries for row in server.execute(query))


def test_a_database_returns_whole_through_us_and_a_file(shell, source, ours, tmp_path):
    check(shell("--import", url := source(SHOP)))
    schema = ours("SELECT name, sql FROM sqlite_schema ORDER BY 1")
    check(shell("--export", file := tmp_path / "shop.db"))
    check(shell("--import", file, "--replace"))
    assert ours("SELECT name, sql FROM sqlite_schema ORDER BY 1") == schema
    with new_database() as other:
        check(shell("--export", other))
        assert content(other) == content(url)
        assert "has rows in Customers, kinds" in shell("--export", other).stderr
        check(shell("--export", other, "--replace"))
        assert content(other) == content(url)

    assert ours("SELECT wide, placed, details FROM orders WHERE id = 1") == [
        (Decimal("12345678901234567890.0123456789"), datetime(2024, 3, 1, 10, 0, 0, 123456, UTC), "null")
    ]
    assert ours("SELECT id FROM orders WHERE note LIKE '%een tea%'") == [(1,)]
    assert ours("INSERT INTO orders DEFAULT VALUES RETURNING id, number, ticket") == [(5, 18, 120)]
    assert ours("INSERT INTO unused DEFAULT VALUES RETURNING id") == [(1,)]
    with pytest.raises(sqlite3.IntegrityError, match="exclusion"):
        ours("INSERT INTO stays VALUES (1, '2024-01-04', '2024-01-06')")
    with contextlib.closing(sqlite3.connect(file)) as stock:
        assert stock.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        for key in ("wide", "took"):
            assert stock.execute(f"SELECT id FROM orders ORDER BY {key}").fetchall() == [(3,), (2,), (1,)]
        assert stock.execute("SELECT sum(wide) FROM orders WHERE wide < 10 AND note < 'a'").fetchall() == [(-0.5,)]
        assert stock.execute("SELECT id FROM notes").fetchall() == [(2,), (1,)]


def test_rows_go_into_the_tables_of_a_migration(shell, source, ours):
    history = "CREATE TABLE django_migrations (app text, name text); INSERT INTO django_migrations VALUES ('a', '1');"
    url = source(history + NUMBERS)
    ours(history + "CREATE TABLE t (word varchar(32), id bigserial PRIMARY KEY, more int DEFAULT 7)")
    ours(
        "CREATE TABLE log (id int REFERENCES t); CREATE TRIGGER logs AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.id); END"
    )
    assert "definition of t, which has no index by_word" in check(shell("--import", url)).stderr
    assert ours("INSERT INTO t DEFAULT VALUES; SELECT sum(more), (SELECT sum(id) FROM log) FROM t") == [(707, 101)]
    assert "has rows in a, t; give --replace" in shell("--import", url).stderr
    assert "rows of log refer to rows that t lacks" in str(shell("--import", url, "--replace").exception)
    ours("INSERT INTO django_migrations VALUES ('a', '2')")
    assert "only the target has had the migration a.2" in shell("--import", url).stderr


def test_what_cannot_come_is_listed_before_any_change(shell, source, ours):
    url = source("""CREATE DOMAIN short AS varchar(3) CHECK (VALUE <> '');
        CREATE FUNCTION hex(int) RETURNS int IMMUTABLE RETURN 1;
        CREATE TABLE t (id int PRIMARY KEY, span int4range, s short, n int DEFAULT hex(1) CHECK (hex(n) = 1), z float8);
        CREATE INDEX by_own ON t (hex(id)); CREATE VIEW v AS SELECT hex(id) FROM t;
        CREATE SCHEMA other; CREATE MATERIALIZED VIEW other.kept AS SELECT 1; CREATE TABLE other.far (n int);
        CREATE TABLE parts (n int) PARTITION BY LIST (n); CREATE TABLE part PARTITION OF parts (UNIQUE (n)) DEFAULT;
        CREATE UNIQUE INDEX local ON part (abs(n));
        CREATE INDEX whole ON parts (n); INSERT INTO parts VALUES (3); INSERT INTO t VALUES (1, '[1,5)', 'a', 2, '-0')""")
    result = shell("--import", url)
    lines = [line for line in result.stderr.splitlines() if not line.startswith("checking ")]
    assert [line.split(":")[0].removeprefix("cannot copy ") for line in lines] == [
        "constraint part_n_key on table part",
        "index local",
        "materialized view other.kept",
        "table other.far",
        "type short",
        "the type int4range of column span of t",
        "default of column n of t",
        "index by_own",
        "constraint t_n_check of t",
        "view v",
    ]
    assert "--partial" in str(result.exception)
    assert ours("SELECT name FROM sqlite_schema") == []
    check(shell("--import", url, "--partial"))
    assert ours("SELECT * FROM t, parts") == [(1, "[1,5)", "a", 2, 0.0, 3)]


def test_values_that_would_change_stop_the_import(shell, source, ours):
    url = source("""CREATE TABLE t AS SELECT 'NaN'::float8 a, '{NaN}'::numeric[] b, '[0:0]={1}'::int[] c,
        '0044-03-15 BC'::date d, 1.005 e, 'long' f, 40000 g, NULL::int h""")
    ours(
        "CREATE TABLE t (a float8, b numeric[], c int[], d date, e numeric(5,2), f varchar(3), g int2, h int NOT NULL, i int NOT NULL)"
    )
    assert sorted(line.split()[1] for line in shell("--import", url, "--partial").stderr.splitlines()) == [*"abcdefghi"]
    assert ours("SELECT * FROM t") == []


def on_chunks(monkeypatch, action):
    """Commit every few rows, and call a function with the number of rows that were read for insertion."""

    def read(codec, lines):
        seen.extend(lines)
        action(len(seen))
        return original(codec, lines)

    seen, original = [], rows.RowCodec.rows
    monkeypatch.setattr(table_loads, "FIRST_ROW_COUNT", 20)
    monkeypatch.setattr(rows.RowCodec, "rows", read)
    return seen


@pytest.mark.parametrize(("changed_id", "copied_count"), [(99, 40), (2, 100)])
def test_a_resumed_import_keeps_only_unchanged_rows(
    shell, source, ours, postgresql, monkeypatch, changed_id, copied_count
):
    def interrupt(count):
        if count == 91:
            raise KeyboardInterrupt

    seen = on_chunks(monkeypatch, interrupt)
    url = source(NUMBERS)
    assert "stopped in t, and the database is incomplete" in shell("--import", url).stderr
    assert "has not finished" in str(shell("--export", url).exception)
    check(shell("--import", source(f"UPDATE t SET word = 'new' WHERE id = {changed_id}")))
    assert len(seen) - 91 == copied_count
    assert ours("SELECT * FROM t ORDER BY word") == postgresql.execute("SELECT * FROM t ORDER BY word").fetchall()
    assert ours("SELECT name FROM sqlite_schema ORDER BY 1") == [("a",), ("by_word",), ("sqlite_sequence",), ("t",)]


def test_all_tables_come_from_one_snapshot(shell, source, ours, monkeypatch):
    on_chunks(monkeypatch, lambda _: source("DELETE FROM t"))
    check(shell("--import", source(NUMBERS)))
    assert ours("SELECT count(*) FROM t") == [(100,)]


def test_verification_finds_a_changed_value(shell, source, ours, monkeypatch):
    url = source(NUMBERS)
    with monkeypatch.context() as planted:
        planted.setitem(rows._QUICK_READERS, "text", lambda text: text.replace("c4ca", "c4cb"))
        assert "the copy of t differs" in str(shell("--import", url).exception)
    check(shell("--import", url))
    ours("ALTER TABLE a ALTER n TYPE numeric; UPDATE a SET n = 1.5")
    before = content(source("ALTER TABLE a ALTER n TYPE numeric(5)"))
    assert "the copy of a differs" in str(shell("--export", url, "--replace").exception)
    assert content(url) == before


def test_tables_of_sqlite_and_the_old_backends_can_leave(shell, source, postgresql):
    check(shell("""CREATE TABLE old (id integer PRIMARY KEY AUTOINCREMENT, key char(32), took bigint, price decimal);
        INSERT INTO old VALUES (7, 'a0eebc999c0b4ef8bb6d6bb9bd380a11', 1500000, 2.5);
        CREATE TABLE loose (a, b TEXT COLLATE nocase, c bool DEFAULT 1, d datetime);
        INSERT INTO loose VALUES (1, 'x', 0, '2024-01-01 10:00:00'); CREATE VIRTUAL TABLE words USING fts5 (a)"""))  # fmt: skip
    url = source("CREATE TABLE old (id serial, key uuid, took interval, price numeric(5, 2))")
    listed = [line.split(":")[0] for line in shell("--export", url).stderr.splitlines()]
    assert listed == ["cannot copy words", "cannot copy collation of column b of loose"]
    check(shell("--export", url, "--partial"))
    assert postgresql.execute("SELECT old::text, loose::text, nextval('old_id_seq') FROM old, loose").fetchall() == [
        ("(7,a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11,00:00:01.5,2.50)", '(1,x,f,"2024-01-01 10:00:00+00")', 8)
    ]


@pytest.mark.parametrize("password", ["secret", "x%secret", "x@secret"])
def test_an_error_does_not_show_the_password(shell, postgresql_url, password):
    result = shell("--import", postgresql_url.replace("://postgres@", f"+psycopg2://unknown:{password}@"))
    assert "PostgreSQL" in str(result.exception)
    assert "secret" not in str(result.exception) + result.output
