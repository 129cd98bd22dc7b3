"""Typed schemas beside other transactions and untyped connections. tests/contract compares them with PostgreSQL."""

import sqlite3
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest

from quorate.node.server.sql.replayer import Replayer
from quorate.sql import LockTimeout
from quorate.sql.concurrent import commits
from quorate.sql.concurrent.holder import LockHolder
from quorate.sqlbase.core import messages
from tests.unit.sql.test_row_locks import NAMES, Site, db  # noqa: F401  (a fixture)

# ruff: noqa: F811
SHOP = """
CREATE TABLE item (
    id bigserial PRIMARY KEY, name varchar(20) NOT NULL, body text, price numeric(8,2) CHECK (price * 2 >= 0),
    code numeric UNIQUE, words tsvector GENERATED ALWAYS AS (to_tsvector('english', name)) STORED);
CREATE INDEX ON item (name, price);
CREATE UNIQUE INDEX one_name ON item (lower(name));
CREATE INDEX search ON item USING gin (to_tsvector('english', body));
CREATE TABLE other (n int)"""
FIND = "SELECT name FROM item WHERE ts_match_vq(to_tsvector('english', body), to_tsquery('english', 'dog'))"
# A constraint on t (a, b), two rows that conflict in it, and one that does not.
CONFLICTS = {
    "nulls": ("a int, b int, UNIQUE NULLS NOT DISTINCT (a, b)", "1, NULL", "1, NULL", "2, NULL"),
    "scales": ("a int, b numeric UNIQUE", "1, '1.0'", "2, '1.00'", "2, '1.01'"),
    "deferrable": ("a int, b text, UNIQUE (b) DEFERRABLE", "1, 'x'", "2, 'x'", "1, 'X'"),
    "deferred": ("a int, b int, UNIQUE NULLS NOT DISTINCT (b) INITIALLY DEFERRED", "1, NULL", "2, NULL", "1, 0"),
    "arrays": ("a int, b int[], EXCLUDE USING gist (a WITH =, b WITH &&)", "1, '[1,2]'", "1, '[2]'", "2, '[2]'"),
    "ranges": ("a int, b int, EXCLUDE USING gist (int4range(a, b) WITH &&) WHERE (a > 0)", "1, 5", "4, 9", "0, 9"),
}


class TypedSite(Site):
    def __init__(self, db, pool):
        self.db, self.pool, self.name, self.opened = db, pool, next(NAMES), []
        self.plain, self.typed = (
            self.open(None, isolation_level=None),
            self.open(dialect="postgresql", isolation_level=None),
        )

    def rows(self, text, *parameters):
        return self.typed.execute(text, parameters).fetchall()


@pytest.fixture
def site(db):
    with ThreadPoolExecutor(2) as pool:
        yield (own := TypedSite(db, pool))
        for sql in own.opened:
            sql.rollback()
        assert own.column("PRAGMA integrity_check") == ["ok"]
        for sql in own.opened:
            sql.close()


@pytest.fixture
def counts(monkeypatch):
    def ask(holder, request):
        found["requests"] += 1
        found.update("wide locks" for key, mode in request.keys.items() if "\0" not in key and mode > messages.SHARE)
        return real_ask(holder, request)

    def maybe_add(replayer, written):
        found["replayed" if (is_added := real_add(replayer, written)) else "returned"] += 1
        return is_added

    found, real_ask, real_add = Counter(), LockHolder.ask, Replayer.maybe_add
    monkeypatch.setattr(LockHolder, "ask", ask)
    monkeypatch.setattr(Replayer, "maybe_add", maybe_add)
    return found


@pytest.mark.parametrize("level", ["read committed", "serializable"])
def test_writers_of_different_rows_do_not_wait_and_the_node_replays_them(site, counts, level):
    site.rows(SHOP)
    site.rows("INSERT INTO item (name, body) SELECT 'old ' || n, 'dog' FROM generate_series(1, 300) AS n")
    writers = [site.begin(level, dialect="postgresql", timeout=0) for _ in range(4)]
    counts.clear()
    for number, sql in enumerate(writers, 1):
        row = [f"Äpfel {number}", "running dogs " + " ".join(f"word{n}" for n in range(200)), Decimal("0.1"), number]
        sql.execute("INSERT INTO item (name, body, price, code) VALUES (?, ?, ?, ?)", row)
        sql.execute("UPDATE item SET name = upper(name), body = 'cats', price = 10.0 / 3 WHERE id = ?", [number])
        sql.execute("DELETE FROM item WHERE id = ?", [10 + number])
    for sql in writers:
        sql.commit()
    assert counts == {"requests": 4 * 4, "replayed": 4}
    assert len(site.rows(FIND)) == 296
    assert "quorate_terms_0_search" in str(site.rows(f"EXPLAIN {FIND}"))
    assert site.column("SELECT count(*) FROM quorate_terms_0_search WHERE term = 'dog'") == [296]


@pytest.mark.parametrize(("key", "length"), [("regexp_replace(a, 'x+', '')", 1), ("lower(a)", 100_000)])
def test_the_node_returns_rows_whose_functions_may_take_long(site, counts, key, length):
    site.rows(f"CREATE TABLE t (a text, b text GENERATED ALWAYS AS ({key}) STORED); CREATE INDEX ON t ({key})")
    site.rows("INSERT INTO t VALUES (?)", "y" * length)
    assert (counts["replayed"], site.rows("SELECT length(a) FROM t")) == (0, [(length,)])
    site.rows("CREATE TABLE u (a text CHECK (a ~ 'y'), at timestamptz DEFAULT now() CHECK (at < now() + '1 h'))")
    site.rows("INSERT INTO u VALUES ('y')")
    assert (counts["returned"], counts["replayed"]) == (1, 1)


@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
@pytest.mark.parametrize("case", CONFLICTS)
def test_a_conflicting_row_waits_for_the_open_transaction(site, case, level):
    definition, *rows = CONFLICTS[case]
    first, second, third = (f"INSERT INTO t VALUES ({row})" for row in rows)
    site.rows(f"CREATE TABLE t ({definition})")
    (a := site.begin()).execute(first)
    site.open(timeout=0, isolation_level=None).execute(third)
    waiter = site.waiting(b := site.begin(level), second)
    a.commit()
    assert (waiter.exception() is None) == (case == "deferred")
    with pytest.raises(sqlite3.IntegrityError), b:
        waiter.result()
    with pytest.raises(sqlite3.IntegrityError):
        site.plain.execute(second)
    a.execute("DELETE FROM t")
    waiter = site.waiting(b := site.begin(), second)
    a.commit()
    waiter.result()
    b.commit()
    assert site.column("SELECT count(*) FROM t") == [1]


def test_a_large_log_checks_its_deferred_constraints(site, monkeypatch):
    monkeypatch.setattr(commits, "BRANCH_ROW_COUNT", 1)
    monkeypatch.setattr(messages, "ROW_COUNT_MAX", 1)
    site.rows("CREATE TABLE t (a int UNIQUE INITIALLY DEFERRED)")
    (sql := site.begin("repeatable read")).execute("SELECT * FROM t")
    site.rows("INSERT INTO t VALUES (1)")
    sql.execute("INSERT INTO t VALUES (1), (2)")
    with pytest.raises(sqlite3.IntegrityError):
        sql.commit()


def test_untyped_connections_cannot_store_what_does_not_fit(site):
    cases = {
        "smallint": (-32768, 32768, 1.5, "x"),
        "bigint": (2**63 - 1, 1e19),
        "varchar(2)": ("éé", "abc"),
        "numeric(15,2)": (9999999999999.99, 1e13, 0.1 + 0.2, "x"),
        "numeric(18,16)": ("-99.0000000000000001", "100", "0.00000000000000001", "1e5", "1.2.3", ""),
        "bool": (1, 2, "true"),
        "timestamptz": ("2020-01-01 10:00:00.500000", "2020-01-01T10:00:00", "2020-01-01 10:00:00.000000"),
        "interval": ("1 day", 86400, "1970-01-02 00:00:00"),
        "uuid": ("a" * 32, "A" * 32, "a"),
        "jsonb": ("{}", "{"),
    }
    site.rows(f"CREATE TABLE t ({', '.join(f'c{n} {kind}' for n, kind in enumerate(cases))}, at date DEFAULT now())")
    for number, (right, *others) in enumerate(cases.values()):
        site.plain.execute(insert := f"INSERT INTO t (c{number}) VALUES (?)", [right])
        for wrong in others:
            with pytest.raises(sqlite3.IntegrityError, match="quorate_fits"):
                site.plain.execute(insert, [wrong])
    assert len(site.rows("SELECT * FROM t WHERE at <= now()")) == len(cases)


def test_common_alterations_write_no_rows_and_lock_only_their_table(site):
    site.rows(SHOP)
    site.rows("INSERT INTO item (name) SELECT 'item ' || n FROM generate_series(1, 1100) AS n")
    sql, other, written = site.begin(dialect="postgresql"), site.open(timeout=0, isolation_level=None), Counter()
    sql.engine.preupdate_hook(lambda update: written.update([update.table_name]), id="test")
    sql.execute("CREATE INDEX CONCURRENTLY ON item (upper(name))")
    other.execute("INSERT INTO item (name) VALUES ('meanwhile')")
    sql.execute("SELECT 1 FROM item LIMIT 1")
    written.clear()
    for action in (
        "ADD n int DEFAULT 7 NOT NULL",
        "ALTER n DROP DEFAULT",
        "ALTER n TYPE bigint USING n::bigint",
        "ALTER name TYPE varchar(90), ALTER name DROP NOT NULL, ALTER price TYPE numeric(12,2)",
        "ADD CONSTRAINT f FOREIGN KEY (n) REFERENCES item DEFERRABLE INITIALLY DEFERRED",
        "ADD CHECK (n > 0), DROP CONSTRAINT f, DROP CONSTRAINT item_code_key",
        "RENAME body TO text",
    ):
        sql.execute(f"ALTER TABLE item {action}")
        other.execute("INSERT INTO other VALUES (1)")
        assert written.keys() <= {"other", "sqlite_master"}, action
    with pytest.raises(LockTimeout):
        other.execute("DELETE FROM item WHERE id = 1")
    sql.commit()
    assert site.rows("SELECT sum(n), (SELECT count(*) FROM other) FROM item") == [(7 * 1101, 7)]


def test_views_triggers_and_indexes_follow_renames_and_copies(site):
    site.rows(f"""{SHOP}; CREATE TABLE log (price numeric, name text);
        CREATE VIEW parts AS SELECT item.price / 4 AS part, log.price FROM item JOIN log USING (name);
        CREATE TRIGGER logs AFTER INSERT ON item WHEN new.price > 9 BEGIN
            INSERT INTO log (price, name) VALUES (new.price * 3, new.name); END""")
    site.plain.executescript("""CREATE UNIQUE INDEX by_body ON item (body); CREATE VIEW names AS SELECT name FROM item;
        CREATE TRIGGER counts AFTER INSERT ON item BEGIN INSERT INTO other VALUES (new.id); END;
        INSERT INTO item (id, name) VALUES (50, ''); DELETE FROM item;
        ALTER TABLE item RENAME body TO text; ALTER TABLE item ADD extra""")
    site.rows("ALTER TABLE item RENAME price TO cost; ALTER TABLE item RENAME TO thing")
    site.rows("ALTER TABLE thing ALTER cost TYPE numeric(30,2)")
    site.rows("INSERT INTO thing (name, text, cost) VALUES ('a', 'dogs', 10000000000000000.10)")
    assert site.rows("SELECT * FROM parts, names") == [
        (Decimal("2500000000000000.025"), Decimal("30000000000000000.3"), "a")
    ]
    assert site.column("SELECT n FROM other") == [50, 51]
    assert site.rows(FIND.replace("item", "thing").replace("body", "text")) == [("a",)]
    with pytest.raises(sqlite3.IntegrityError, match="by_body"):
        site.rows("INSERT INTO thing (name, text) VALUES ('b', 'dogs')")


def test_terms_stay_right_after_vacuum_in_a_table_without_a_key(site):
    site.rows("CREATE TABLE item (name text, body text); CREATE INDEX ON item USING gin (to_tsvector('english', body))")
    site.rows("INSERT INTO item VALUES ('a', 'cat'), ('b', 'dog'); DELETE FROM item WHERE name = 'a'; VACUUM")
    assert site.rows(FIND) == [("b",)]


def test_new_text_columns_can_have_the_order_of_bytes(site):
    site.typed = site.open(dialect="postgresql", collation="C", isolation_level=None)
    site.rows("""CREATE COLLATION own (provider = icu, locale = 'en-US'); CREATE TABLE t (a text, b text COLLATE own);
        INSERT INTO t VALUES ('a', 'a'), ('B', 'B')""")
    assert site.rows("SELECT min(a), min(b) FROM t") == [("B", "a")]


def test_what_cannot_be_done_is_refused_by_name(site):
    site.rows("CREATE TABLE t (a int, b text)")
    for text, name in {
        "CREATE EXTENSION IF NOT EXISTS postgis": "postgis",
        'CREATE EXTENSION "vector"': "vector",
        "ALTER TABLE t ADD c daterange": "daterange",
        'ALTER TABLE t ADD c text COLLATE "sv-x-icu"': "sv-x-icu",
        "CREATE COLLATION c (provider = icu, locale = 'und-u-ks-level2', deterministic = false)": "deterministic",
        "CREATE OR REPLACE PROCEDURE f() AS $$ BEGIN END $$ LANGUAGE plpgsql": "stored procedure",
        "CREATE TRIGGER g INSTEAD OF INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()": "INSTEAD OF",
        "ALTER TABLE t ADD EXCLUDE USING gist (int4range(a, a) WITH -|-)": r"-\|-",
        "ALTER TABLE t ADD PRIMARY KEY (a) DEFERRABLE": "deferrable primary key",
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY": "ROW LEVEL SECURITY",
        "CREATE INDEX ON t USING hnsw (b)": "hnsw",
    }.items():
        with pytest.raises(sqlite3.NotSupportedError, match=name):
            site.rows(text)


def test_a_definition_with_an_unknown_function_fails_at_once(site):
    site.rows("CREATE TABLE t (a int)")
    for action in (
        "ADD CHECK (missing(a)) NOT VALID",
        "ALTER a SET DEFAULT missing(random())",
        "ADD CHECK (count(a) > 0) NOT VALID",
    ):
        with pytest.raises(sqlite3.Error, match=r"missing|count"):
            site.rows(f"ALTER TABLE t {action}")
    assert site.rows("INSERT INTO t DEFAULT VALUES RETURNING a") == [(None,)]


def test_typed_triggers_and_views_use_virtual_tables(site):
    site.rows("""CREATE TABLE t (a text); CREATE VIRTUAL TABLE words USING fts5(a); CREATE VIEW v AS SELECT * FROM words;
        CREATE TRIGGER copies AFTER INSERT ON t BEGIN
            SELECT RAISE(ABORT, 'empty') WHERE new.a = ''; INSERT INTO words VALUES (upper(new.a)); END""")
    with pytest.raises(sqlite3.IntegrityError, match="empty"):
        site.rows("INSERT INTO t VALUES ('ä'); COMMIT; INSERT INTO t VALUES ('')")
    assert site.rows("ALTER TABLE words RENAME TO others; SELECT * FROM v") == [("Ä",)]
