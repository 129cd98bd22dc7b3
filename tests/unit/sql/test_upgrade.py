"""Tables of the old backends and of plain SQLite through typed connections, and SQL format 2."""

import sqlite3
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import pytest

import quorate.sql
from quorate.sql.typed.schema.upgrade import untyped_columns, upgrade
from quorate.sqlbase.core import Layout
from tests.unit.sql.test_typed_schemas import SHOP, TypedSite, db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811, DTZ001
# The declaration, the hint, a stored value, what it means, and a greater value.
OLD_COLUMNS = [
    ("decimal", "numeric(8,2)", 9, Decimal("9.00"), Decimal("10.10")),
    ("decimal", "numeric(30,2)", 9.5, Decimal("9.50"), Decimal("10.10")),
    ("NUMERIC(8, 3)", None, 0.1, Decimal("0.100"), Decimal("0.101")),
    ("datetime", "timestamptz", "2020-01-01 10:00:00", *(datetime(2020, 1, 1, 10, 0, 0, n, UTC) for n in (0, 1))),
    ("DATETIME", "timestamp", "2020-01-01 10:00:00.000000", *(datetime(2020, 1, 1, 10, 0, 0, n) for n in (0, 1))),
    ("time", "time", "10:00:00.500", time(10, 0, 0, 500_000), time(11)),
    ("TIME", None, "10:00:00.000000", time(10), time(11)),
    ("DATETIME", "interval", "1970-01-10 00:00:00.000000", timedelta(9), timedelta(10, 0, 5)),
    ("bigint", "interval", 9_000_000, timedelta(0, 9), timedelta(10)),
    ("char(32)", "uuid", f"{1:032}", UUID(int=1), UUID(int=255)),
    ("char(39)", "inet", "9.0.0.1", "9.0.0.1", "10.0.0.1"),
    ('text CHECK ((JSON_VALID("a") OR "a" IS NULL))', None, '{"b":1,"a":9}', '{"a": 9, "b": 1}', '{"a": 10, "b": 1}'),
    ("JSON", "jsonb", "9", "9", "10"),
    ("integer", "bigint", 2**40, 2**40, 2**41),
    ("bool", None, 0, False, True),
    ("varchar(5)", None, "é", "é", "F"),
]


def format_of(site):
    return site.db.execute("GET", Layout(site.name).head)[0]


@pytest.mark.parametrize("case", OLD_COLUMNS, ids=lambda case: f"{case[0][:12]} as {case[1]}")
def test_an_old_column_has_the_same_meaning_before_and_after_the_upgrade(site, case):
    declared, hint, stored, value, greater = case
    site.plain.executescript(f"CREATE TABLE t (a {declared} DEFAULT {stored!r} UNIQUE); INSERT INTO t DEFAULT VALUES")
    site.typed._type_hints = lambda *_: hint
    for number, changed in ((1, ["t"]), (2, [])):
        site.rows("INSERT INTO t VALUES (?)", greater)
        assert repr(site.rows("SELECT a FROM t ORDER BY a")) == repr([(value,), (greater,)])
        assert site.rows("DELETE FROM t WHERE a > ? RETURNING a", value) == [(greater,)]
        assert site.rows("SELECT count(*) FROM t WHERE a = ?", value) == [(1,)]
        assert not site.rows("INSERT INTO t DEFAULT VALUES ON CONFLICT (a) DO NOTHING RETURNING 1")
        assert (format_of(site), upgrade(site.typed)) == (number, changed)
        site.typed._type_hints = None
    assert not untyped_columns(site.typed._catalog())


def test_format_1_takes_only_definitions_that_plain_sqlite_can_use(site, tmp_path):
    site.plain.execute("CREATE TABLE old (a)")
    site.rows("""CREATE TABLE t (id serial PRIMARY KEY, name varchar(5) UNIQUE CHECK (name <> ''), n int CHECK (n >= 0),
        price numeric(30,2) DEFAULT 1 UNIQUE, at timestamptz, doc jsonb DEFAULT '{}'); CREATE INDEX ON t (name text_pattern_ops);
        ALTER TABLE t ALTER id TYPE bigint, ADD UNIQUE NULLS NOT DISTINCT (n, name);
        INSERT INTO t (name, price) VALUES ('B', 9), ('a', 10)""")
    needy = [
        "CREATE INDEX ON t (lower(name))",
        "ALTER TABLE t ADD UNIQUE (n) DEFERRABLE",
        "ALTER TABLE t ADD u numeric UNIQUE",
        "ALTER TABLE t ALTER at SET DEFAULT now()",
    ]
    for text in needy:
        with pytest.raises(sqlite3.OperationalError, match="quorate sql URL --upgrade"):
            site.rows(text)
    site.plain.backup(stock := sqlite3.connect(":memory:"))
    assert stock.execute("INSERT INTO t (name, doc) VALUES ('c', '1') RETURNING id, price").fetchall() == [(3, "1.00")]
    stock.close()
    assert (format_of(site), site.rows("SELECT min(name), min(price) FROM t")) == (1, [("a", 9)])
    assert upgrade(site.typed) == ["t"]
    site.rows(";".join(needy))
    assert "TEMP B-TREE" not in str(site.rows("EXPLAIN SELECT * FROM t ORDER BY name"))


def test_an_upgrade_happens_wholly_or_not_at_all(site):
    site.plain.executescript("""
        CREATE TABLE a (id integer PRIMARY KEY AUTOINCREMENT, name text, span bigint CHECK (span > 1000), at datetime);
        CREATE UNIQUE INDEX one ON a ((LOWER("name"))); CREATE VIEW v AS SELECT at, span, 1 + 1 FROM a;
        CREATE VIRTUAL TABLE words USING fts5(text); CREATE TABLE b (code varchar(2), a integer REFERENCES a ON DELETE CASCADE);
        INSERT INTO a VALUES (1, 'É', 2000, '2020-01-01 00:00:00.500'), (9, 'é', NULL, NULL); INSERT INTO b VALUES ('abc', 1)""")
    site.typed._type_hints = lambda _table, name: {"id": "int", "span": "interval", "at": "timestamptz"}.get(name)
    for table, repair in (("a", "DELETE FROM a WHERE id = 9"), ("b", "UPDATE b SET code = 'ab'")):
        with pytest.raises(sqlite3.DatabaseError, match=f'nothing was upgraded, because a row of "{table}"'):
            upgrade(site.typed)
        site.rows(repair)
        assert format_of(site) == 1
    assert upgrade(site.typed) == ["a", "b"]
    at = datetime(2020, 1, 1, 0, 0, 0, 500_000, UTC)
    assert site.rows("SELECT v.* FROM v, b WHERE at = ?", at) == [(at, timedelta(0, 0, 2000), 2)]
    assert site.rows("INSERT INTO a (name) VALUES ('x') RETURNING id") == [(10,)]
    assert "a.span" in untyped_columns(site.typed._catalog())


def test_an_alteration_keeps_every_clause_of_sqlite(site):
    site.plain.executescript("""CREATE TABLE [a b] ( -- note, (
        `id` INTEGER PRIMARY KEY DESC, 'n' UNSIGNED BIG INT NOT NULL ON CONFLICT IGNORE DEFAULT -1 CHECK ([n] <> 5),
        name TEXT COLLATE NOCASE CONSTRAINT one UNIQUE ON CONFLICT REPLACE /* ) */, twice AS (n * 2),
        up REFERENCES [a b] ON DELETE SET DEFAULT NOT DEFERRABLE DEFAULT NULL, UNIQUE (n DESC, up) CHECK (n < 9));
        CREATE TABLE c (a TEXT, b INT, PRIMARY KEY (b, a COLLATE NOCASE)) STRICT, WITHOUT ROWID;
        INSERT INTO [a b] (id, name) VALUES (7, 'x'); INSERT INTO c VALUES ('a', 1)""")
    for action in ("ADD x int DEFAULT 1", "ALTER x TYPE text", "DROP x"):
        site.rows(f'ALTER TABLE "a b" {action}; ALTER TABLE c {action}')
        assert site.column("PRAGMA integrity_check") == ["ok"]
        assert site.column("SELECT id FROM [a b] WHERE id = 7 AND name = 'X'") == [7]
    site.plain.execute("INSERT INTO [a b] (id, n, name) VALUES (8, 2, 'X'), (9, NULL, 'y')")
    assert site.rows('SELECT * FROM "a b", c') == [(8, 2, "X", 4, None, "a", 1)]
    for text in ("UPDATE [a b] SET n = 5", "UPDATE [a b] SET n = 9", "INSERT INTO c VALUES ('A', 1)"):
        with pytest.raises(sqlite3.IntegrityError):
            site.plain.execute(text)


def test_copies_keep_the_format_and_a_rollback_takes_it_back(site, tmp_path):
    site.rows(f"BEGIN; {SHOP}; ROLLBACK; PRAGMA user_version = 1")
    assert format_of(site) == 1
    site.rows(f"{SHOP}; INSERT INTO item (name) VALUES ('Ä')")
    site.plain.execute("VACUUM")
    site.plain.execute("VACUUM INTO ?", [str(tmp_path / "copy.db")])
    copies = [TypedSite(site.db, None) for _ in range(3)]
    site.plain.backup(copies[0].plain)
    quorate.sql.import_file(copies[1].plain, tmp_path / "copy.db")
    copies[2].plain.executescript("\n".join(site.plain.iterdump()))
    for one in (site, *copies):
        site.opened += one.opened * (one is not site)
        assert format_of(one) == 2
        with pytest.raises(sqlite3.IntegrityError):
            one.plain.execute("INSERT INTO item (name) VALUES ('ä')")
        with pytest.raises(sqlite3.NotSupportedError, match="marks SQL format 2"):
            one.open(None).execute("PRAGMA application_id = 0")


def test_an_old_generated_column_can_get_a_typed_expression(site):
    site.plain.execute("CREATE TABLE t (a decimal DEFAULT (CAST('10' AS NUMERIC)), b decimal AS (a / 4))")
    site.typed._type_hints = lambda *_: "numeric(8,2)"
    assert site.rows("INSERT INTO t DEFAULT VALUES RETURNING b") == [(2,)]
    assert (upgrade(site.typed), untyped_columns(site.typed._catalog())) == (["t"], ["t.b"])
    assert site.rows("ALTER TABLE t ALTER b SET EXPRESSION AS (a / 4); SELECT b FROM t") == [(Decimal("2.50"),)]
