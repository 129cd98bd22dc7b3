"""An import keeps the order of text, the time zone and the next id, or says that it does not."""

import contextlib

import psycopg
import pytest

from tests.contract.postgresql.server import installation
from tests.contract.postgresql.test_moving import check, ours, source  # noqa: F401  (fixtures)
from tests.unit.cli.test_sql_databases import db, shell  # noqa: F401  (fixtures)

# ruff: noqa: F811

pytestmark = [pytest.mark.real, pytest.mark.slow]
WORDS = """CREATE TABLE t (word text UNIQUE, code char(3), other text COLLATE "en-US-x-icu");
INSERT INTO t SELECT w, w, w FROM unnest('{a,B,z,ä,_b}'::text[]) w"""


@contextlib.contextmanager
def database_with(locale, url):
    query = installation().control.query
    query(f"CREATE DATABASE localized TEMPLATE template0 {locale}")
    try:
        with psycopg.connect(f"{url}&dbname=localized", autocommit=True) as server:
            server.execute(WORDS)
            yield server, f"{url}&dbname=localized"
    finally:
        query("DROP DATABASE localized WITH (FORCE)")


def test_the_order_of_bytes_is_kept_or_named(shell, ours, postgresql_url):
    with database_with("LOCALE 'C'", postgresql_url) as (server, url):
        assert "upper('éi') is 'éI'" in check(shell("--import", url)).stderr
        for key in ("word", "code", "other", "word || 'x'"):
            query = f"SELECT word, {key} < 'a' FROM t ORDER BY {key}"
            assert ours(query) == server.execute(query).fetchall()
        ours("DROP TABLE t; CREATE TABLE t (word text, code char(3), other text)")
        assert (
            "cannot keep the order of column word of t: PostgreSQL sorts 'B' before '_b'"
            in shell("--import", url).stderr
        )


def test_the_order_of_another_language_is_named_in_both_directions(shell, ours, postgresql_url):
    with database_with("LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE'", postgresql_url) as (_, url):
        refused = shell("--import", url)
        assert "word of t: PostgreSQL sorts 'z' before 'ä'" in refused.stderr
        assert "column other" not in refused.stderr
        assert ours("SELECT name FROM sqlite_schema") == []
        check(shell("--import", url, "--partial"))
        assert "'z' before 'ä'" in check(shell("--export", url, "--replace")).stderr


def test_accepting_differences_accepts_no_loss(shell, ours, postgresql_url):
    with database_with("LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE'", postgresql_url) as (server, url):
        arguments = ["--import", url + "&options=-cTimeZone%3DAsia/Tokyo", "--accept-differences"]
        server.execute("ALTER TABLE t ADD at timestamptz; CREATE VIEW lost AS SELECT point(1, 2)")
        assert "give --partial" in str(shell(*arguments).exception)
        server.execute("DROP VIEW lost")
        listed = check(shell(*arguments)).stderr
        assert "cannot keep the order of column word" in listed
        assert "cannot keep the time zone" in listed
        assert ours("SELECT count(*) FROM t") == [(5,)]


@pytest.mark.parametrize("table", ["quorate_tickets", "quorate_receipts"])
def test_the_order_of_tickets_does_not_stop_an_import(shell, ours, postgresql_url, table):
    with database_with("LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE'", postgresql_url) as (server, url):
        server.execute(f"ALTER TABLE t RENAME TO {table}")
        check(shell("--import", url))
        assert ours(f"SELECT count(*) FROM {table}") == [(5,)]


def test_an_enum_that_becomes_text_is_named(shell, source, ours):
    url = source("CREATE TYPE size AS ENUM ('S', 'L'); CREATE TABLE t AS SELECT unnest('{S,L}'::size[]) a")
    ours("CREATE TABLE t (a text)")
    assert "sorts 'S' before 'L'" in shell("--import", url).stderr


@pytest.mark.parametrize(
    ("table", "is_loss"),
    [
        ("t (at timestamptz)", True),
        ("t (day date DEFAULT current_date)", True),
        ("t (day date)", False),
        ("django_migrations (applied timestamptz)", False),
    ],
)
def test_a_time_zone_stops_the_import_if_a_column_depends_on_it(shell, source, table, is_loss):
    options = "&options=-cTimeZone%3DAsia/Tokyo%20-cdefault_transaction_isolation%3Dserializable"
    result = shell("--import", source(f"CREATE TABLE {table}") + options)
    assert "the time zone Asia/Tokyo" in result.stderr
    assert "default_transaction_isolation is 'serializable'" in result.stderr
    assert ("--accept-differences" in str(result.exception), result.exit_code != 0) == (is_loss, is_loss)


@pytest.mark.parametrize(("key", "is_migrated"), [("serial", False), ("int GENERATED ALWAYS AS IDENTITY", True)])
def test_ids_continue_at_the_position_of_the_source(shell, source, ours, postgresql, key, is_migrated):
    tables = f"CREATE TABLE t (id {key} PRIMARY KEY); CREATE TABLE child (t int REFERENCES t);"
    insert = "INSERT INTO t DEFAULT VALUES RETURNING id;"
    url = source(f"""{tables} {insert} INSERT INTO t OVERRIDING SYSTEM VALUE VALUES (2147483647);
        INSERT INTO child SELECT id FROM t""")
    if is_migrated:
        ours(tables)
    for _ in range(2):
        check(shell("--import", url, "--replace"))
        assert ours(insert) == postgresql.execute(insert).fetchall()
    check(shell("--export", url, "--replace"))
    assert postgresql.execute(insert).fetchall() == [(4,)]
    ours("ALTER TABLE t ALTER id TYPE bigint")
    assert ours(insert) == [(4,)]
    ours("SELECT setval(pg_get_serial_sequence('t', 'id'), 2147483647)")
    assert ours(insert) == [(2**31,)]


def test_a_sequence_whose_next_id_is_taken_continues_after_the_rows(shell, source, ours):
    url = source("CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    assert "new ids of t continue after 2" in check(shell("--import", url)).stderr
    assert ours("INSERT INTO t DEFAULT VALUES RETURNING id") == [(3,)]


def test_a_key_that_is_not_valid_does_not_excuse_another_one(shell, source, ours):
    url = source("CREATE TABLE child AS SELECT 1 a, 1 b")
    ours("""CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE child (a int REFERENCES t, b int);
        ALTER TABLE child ADD FOREIGN KEY (b) REFERENCES t NOT VALID""")
    assert "rows of child refer to rows that t lacks" in str(shell("--import", url).exception)


def test_a_replacement_gives_no_number_twice(shell, source, ours):
    url = source("CREATE TABLE t (id serial PRIMARY KEY, invoice serial); INSERT INTO t DEFAULT VALUES")
    for number in (2, 3):
        check(shell("--import", url, "--replace"))
        assert ours("INSERT INTO t DEFAULT VALUES RETURNING id, invoice") == [(number, number)]
