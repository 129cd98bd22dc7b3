"""An undo brings rows back unchanged, keeps later work, and gives no id twice."""

import signal
import sqlite3
from contextlib import ExitStack, closing
from decimal import Decimal
from itertools import count

import pytest
from typer.testing import CliRunner

import quorate.sync
from quorate import sql
from quorate.cli import app
from quorate.kernel.errors import Conflict, QuorateError
from quorate.sql import _undo
from tests.contract.conftest import ADMIN_PASSWORD, RealCluster

pytestmark = [pytest.mark.real, pytest.mark.slow]

NUMBERS = count()
ORDERS = """
CREATE TABLE orders (id bigserial PRIMARY KEY, customer text UNIQUE, invoice serial);
CREATE TABLE lines (id bigserial PRIMARY KEY, order_id bigint REFERENCES orders ON DELETE CASCADE);
INSERT INTO orders (customer) VALUES ('ann'), ('bob'), ('cy');
INSERT INTO lines (order_id) VALUES (1), (2), (3)
"""
NEW_ORDER = "INSERT INTO orders (customer) VALUES (NULL) RETURNING id, invoice"
THINGS = """
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE SEQUENCE tickets;
CREATE TABLE things (
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(), wide numeric(38, 18), free numeric, price numeric(8, 2),
    big bigint, ratio float8, at timestamptz, span interval, raw bytea, doc jsonb, spelled json, tags text[], mood mood,
    twice numeric GENERATED ALWAYS AS (wide * 2) STORED, number int GENERATED ALWAYS AS IDENTITY,
    ticket int DEFAULT nextval('tickets') UNIQUE DEFERRABLE
);
ALTER SEQUENCE tickets OWNED BY things.ticket;
CREATE INDEX by_tags ON things USING gin (tags);
INSERT INTO things (wide, free, price, big, ratio, at, span, raw, doc, spelled, tags, mood) VALUES (
    12345678901234567890.123456789012345678, 1.50, 19.99, 9223372036854775807, 0.1, '2026-05-01 12:00:00.000001Z',
    '1 month 2 days', '\\x00ff', '{"a": 1.10}', '{"b":1,  "a":2}', '{red,green}', 'glad'
);
INSERT INTO things DEFAULT VALUES
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    tables = '[keyspaces.wide]\nplacement = { by = "range" }\n'
    cluster = RealCluster(tmp_path_factory.mktemp("undo"), 1, extra=tables)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


class Shop:
    def __init__(self, cluster, stack):
        self.name = f"shop{next(NUMBERS)}"
        self.copy = f"{self.name}-before"
        self.db = stack.enter_context(quorate.sync.connect(cluster.url, timeout=60))
        self._stack = stack
        self._env = {"QUORATE_AT": cluster.at, "QUORATE_ADMIN_PASSWORD": ADMIN_PASSWORD}

    def open(self, name, **options):
        return self._stack.enter_context(closing(sql.open(self.db, name, isolation_level=None, **options)))

    def begin(self, script, dialect="postgresql"):
        self.sql = self.open(self.name, dialect=dialect)
        self.sql.executescript(script)
        self.backup(f"copy --database {self.name} --to {self.copy}")

    def __call__(self, statement):
        return self.sql.execute(statement).fetchall()

    def backup(self, line, *words):
        return CliRunner().invoke(app, ["backup", *line.split(), *words], env=self._env, catch_exceptions=False).stdout

    def undo(self, line, *words):
        return self.backup(f"undo --database {self.name} --from {self.copy} --yes {line}", *words)

    def replace(self):
        return self.backup(f"copy --database {self.copy} --to {self.name} --replace")

    def refuses(self, text, line, *words):
        before = list(self.open(self.name).iterdump())
        with pytest.raises(QuorateError, match=text):
            self.undo(line, *words)
        assert list(self.open(self.name).iterdump()) == before


@pytest.fixture
def shop(cluster):
    with ExitStack() as stack:
        stack.callback(signal.signal, signal.SIGTERM, signal.getsignal(signal.SIGTERM))
        yield Shop(cluster, stack)


def test_a_replacement_keeps_all_positions_and_counts_the_commits(shop):
    shop.begin(f"{ORDERS}; CREATE SEQUENCE down INCREMENT -2")
    shop("INSERT INTO lines DEFAULT VALUES")
    shop("DELETE FROM lines")
    assert "later commits discarded: 2\n" in shop.replace()
    assert shop("SELECT nextval('down'), nextval('orders_invoice_seq')") == [(-1, 4)]
    assert shop(NEW_ORDER) == [(4, 5)]
    shop("ALTER TABLE lines RENAME TO items")
    shop.open(shop.copy).execute("DELETE FROM lines")
    assert "later commits discarded: unknown" in shop.undo("--whole --lock")
    assert shop("SELECT nextval('down'), nextval('orders_invoice_seq')") == [(-3, 6)]
    assert shop(NEW_ORDER) == [(5, 7)]
    assert shop("INSERT INTO lines DEFAULT VALUES RETURNING id") == [(5,)]
    sql.drop(shop.db, shop.copy)
    assert shop.db.get(f"quorate:sql:{{{shop.copy}}}:origin") is None


@pytest.mark.parametrize("key", ["PRIMARY KEY", "primary key asc on conflict fail", "NOT NULL, PRIMARY KEY (id)"])
@pytest.mark.parametrize("how", ["--whole", "--table t --remove-later"])
def test_plain_rowids_do_not_repeat_either(shop, key, how):
    shop.begin(f"CREATE TABLE t (id INTEGER {key})", "sqlite")
    shop("INSERT INTO t DEFAULT VALUES")
    assert "now has AUTOINCREMENT" in shop.undo(how)
    shop("INSERT INTO t DEFAULT VALUES")
    assert (shop("SELECT * FROM t"), shop("PRAGMA integrity_check")) == ([(2,)], [("ok",)])


def test_a_migration_that_is_undone_and_repeated_gives_new_ids(shop):
    shop.begin("CREATE TABLE other (n int)")
    migration = "CREATE TABLE refunds (id bigint PRIMARY KEY GENERATED BY DEFAULT AS IDENTITY)"
    shop(f"{migration}; INSERT INTO refunds DEFAULT VALUES")
    assert "refunds is gone" in shop.replace()
    shop.replace()
    assert shop(f"{migration}; INSERT INTO refunds DEFAULT VALUES RETURNING id") == [(2,)]


def test_no_id_is_given_between_reading_the_positions_and_the_replacement(shop, monkeypatch):
    shop.begin(ORDERS)
    other = shop.open(shop.name, timeout=0)
    advance_to = sql.undo.databases.advance_to
    tries = []

    def advance(*arguments):
        with pytest.raises(sqlite3.OperationalError, match="locked") as caught:
            other.execute("INSERT INTO lines DEFAULT VALUES")
        tries.append(caught)
        return advance_to(*arguments)

    monkeypatch.setattr(sql.undo.databases, "advance_to", advance)
    shop.replace()
    assert len(tries) == 1


@pytest.mark.parametrize(
    "mistake",
    [
        "DELETE FROM things",
        "TRUNCATE things RESTART IDENTITY",
        "DROP TABLE things; DROP TYPE mood",
        "UPDATE things SET free = 1.5 WHERE big > 0",
        "UPDATE things SET wide = wide + 1e-18, tags = '{blue}', ticket = 3 - ticket",
    ],
)
def test_every_value_comes_back_with_its_terms_and_sequences(shop, mistake):
    shop.begin(THINGS)
    before = shop("SELECT *, spelled::text, doc::text FROM things ORDER BY id")
    shop(mistake)
    shop.undo("--table things")
    assert repr(shop("SELECT *, spelled::text, doc::text FROM things ORDER BY id")) == repr(before)
    wide = Decimal("12345678901234567890.123456789012345678")
    assert shop("SELECT wide FROM things WHERE tags @> '{red}' AND mood = 'glad'::mood") == [(wide,)]
    assert shop("INSERT INTO things DEFAULT VALUES RETURNING number, ticket") == [(3, 3)]
    assert "nothing to undo" in shop.undo("--table things --where", f"wide = {wide} AND at < now() + '9 years'")
    schema = "SELECT name, sql FROM sqlite_schema ORDER BY name"
    assert shop.open(shop.name).execute(schema).fetchall() == shop.open(shop.copy).execute(schema).fetchall()


def test_a_preview_changes_nothing_and_later_orders_stay(shop):
    shop.begin(ORDERS)
    shop("DELETE FROM orders WHERE id = 1; UPDATE orders SET customer = upper(customer)")
    shop(NEW_ORDER)
    shown = shop.backup(f"undo --database {shop.name} --from {shop.copy} --table Orders")
    for part in ("1 to add, 2 to change, 0 to remove", "'BOB' -> 'bob'", "stay: 1", "--table lines", "later commits:"):
        assert part in shown
    customers = "SELECT array_agg(customer ORDER BY id) FROM orders"
    assert shop(customers) == [(["BOB", "CY", None],)]
    shop.undo("--table orders --where", "customer = 'CY'")
    assert shop(customers) == [(["BOB", "cy", None],)]
    shop.refuses("--table orders", "--table lines")
    of_ann = "EXISTS (SELECT 1 FROM orders o WHERE o.id = lines.order_id AND customer ILIKE 'Ann')"
    shop.undo("--keep-changed --table lines --table orders --where", of_ann, "--where", "true")
    assert (shop(customers), shop("SELECT count(*) FROM lines")) == ([(["ann", "BOB", "cy", None],)], [(3,)])
    shop("INSERT INTO lines (order_id) VALUES (4)")
    shop.refuses("--table lines", "--table orders --remove-later")
    shop.undo("--table orders --table lines --remove-later --lock")
    assert (shop(customers), shop(NEW_ORDER)) == ([(["ann", "bob", "cy"],)], [(5, 5)])


def test_a_changed_schema_loses_no_value_silently(shop):
    shop.begin(ORDERS)
    shop("ALTER TABLE orders ADD note text NOT NULL DEFAULT 'none'; ALTER TABLE orders ALTER note DROP DEFAULT")
    shop("DELETE FROM orders WHERE id > 1; UPDATE orders SET customer = 'x', note = 'later'")
    shop.refuses("no value for orders.note", "--table orders")
    shop("ALTER TABLE orders ALTER note SET DEFAULT 'none'")
    shop.undo("--table orders --where id<3")
    assert shop("SELECT customer, note FROM orders ORDER BY id") == [("ann", "later"), ("bob", "none")]
    shop("ALTER TABLE orders ALTER customer TYPE jsonb USING to_jsonb(customer)")
    shop.refuses("was text", "--table orders")
    shop("ALTER TABLE orders RENAME customer TO buyer")
    shop.refuses("dropped or renamed", "--table orders")
    assert "nothing to undo" in shop.undo("--table orders --skip-column customer --where id<3")


def test_only_checks_that_were_added_since_can_refuse_a_row(shop):
    shop.begin(f"{ORDERS}; ALTER TABLE orders ADD CHECK (id > 1) NOT VALID")
    shop("DELETE FROM orders")
    assert "rows undone: 3;" in shop.undo("--table orders")
    shop("DELETE FROM orders WHERE id = 3; ALTER TABLE orders ADD CHECK (id < 3)")
    shop.refuses("cannot come back: CHECK", "--table orders")


def test_only_triggers_that_maintain_an_index_run(shop):
    shop.begin(
        """CREATE TABLE t (id INTEGER PRIMARY KEY, body, size AS (length(body)), stamp);
        CREATE VIRTUAL TABLE words USING fts5(body);
        CREATE TRIGGER a AFTER INSERT ON t BEGIN INSERT INTO words (rowid, body) VALUES (new.id, new.body); END;
        CREATE TRIGGER b AFTER DELETE ON t BEGIN DELETE FROM words WHERE rowid = old.id; END;
        CREATE TRIGGER c AFTER INSERT ON t BEGIN UPDATE t SET stamp = random() WHERE id = new.id; END;
        INSERT INTO t (body) VALUES ('tea')""",
        "sqlite",
    )
    before = shop("SELECT * FROM t")
    shop("DELETE FROM t")
    assert "triggers do not run: c\n" in shop.undo("--table t")
    assert (shop("SELECT * FROM t"), shop("SELECT rowid FROM words('tea')")) == (before, [(1,)])
    shop("INSERT INTO t (body) VALUES ('milk')")
    assert shop("SELECT count(stamp) FROM t") == [(2,)]


def test_untyped_tables_with_any_key_or_none(shop):
    shop.begin(
        """CREATE TABLE bag (v); INSERT INTO bag VALUES (1), (1), (1.0), ('1'), (x'31'), (NULL);
        CREATE TABLE pairs (a COLLATE nocase, b, v UNIQUE ON CONFLICT REPLACE, PRIMARY KEY (b, a)) WITHOUT ROWID;
        INSERT INTO pairs VALUES ('a', 1, 1), ('b', 1, 2)""",
        "sqlite",
    )
    shop.sql.executescript("DELETE FROM bag; INSERT INTO bag VALUES (7), (1); UPDATE pairs SET a = upper(a), v = v + 2")
    shop("INSERT INTO pairs VALUES ('c', 1, 2)")
    shop.refuses("cannot come back: UNIQUE", "--table bag --table pairs")
    shop("DELETE FROM pairs WHERE a = 'c'")
    shop.undo("--table bag --table pairs")
    assert shop("SELECT group_concat(quote(v)) FROM bag") == [("7,1,1,1.0,'1',X'31',NULL",)]
    assert shop("SELECT * FROM pairs ORDER BY a") == [("a", 1, 1), ("b", 1, 2)]


@pytest.mark.parametrize(
    "write", ["UPDATE orders SET invoice = 9", "DELETE FROM orders", "ALTER TABLE orders ADD x int"]
)
def test_a_write_after_the_preview_is_never_lost(shop, write):
    shop.begin(ORDERS)
    present = shop.open(shop.name, timeout=60)
    shop("UPDATE orders SET customer = upper(customer)")
    with _undo.planned(shop.open(shop.copy), present, {"orders": "id = 1"}, _undo.UndoOptions(True)) as plans:
        shop(NEW_ORDER)
        _undo.apply_plans(present, plans)
    assert shop("SELECT customer FROM orders ORDER BY id") == [("ann",), ("BOB",), ("CY",), (None,)]
    with _undo.planned(shop.open(shop.copy), present, {"orders": ""}, _undo.UndoOptions()) as plans:
        shop(write)
        before = shop("SELECT * FROM orders")
        with pytest.raises(Conflict, match="since the preview"):
            _undo.apply_plans(present, plans)
    assert shop("SELECT * FROM orders") == before


def test_mistyped_options_change_nothing(shop):
    shop.begin(ORDERS)
    shop("DELETE FROM orders")
    shop.refuses("--table, or --whole", "")
    shop.refuses("not an ordinary table", "--table order")
    shop.refuses("one --where", "--table orders --where", "")
    shop.refuses("semicolon", "--table orders --where", "true; DELETE FROM lines")
    shop.refuses("boolean", "--table orders --where 5")
    shop.refuses("nothing", "--table orders --where nothing=1")
    shop.refuses("had the column", "--table orders --skip-column nothing")


def test_a_replaced_queue_gives_no_job_id_twice(shop, tmp_path):
    shop.db.queue("saved").put("old")
    shop.backup(f"create {tmp_path}")
    mail = shop.db.queue("mail")
    last = [mail.put(number) for number in range(3)][-1]
    shop.backup(f"copy {tmp_path} --backup 1 --queue saved --to mail --replace")
    assert mail.put("new") == last + 1


def test_rows_come_from_a_repository_and_a_restore_can_skip_ids(shop, tmp_path):
    shop.begin(f"{ORDERS}; CREATE TABLE few (id smallserial PRIMARY KEY)")
    with closing(sql.open(shop.db.ranges("wide"), "far", dialect="postgresql", isolation_level=None)) as far:
        far.execute(ORDERS)
        shop.backup(f"create {tmp_path}/backups")
        far.execute("DELETE FROM orders")
        shown = shop.backup(f"undo {tmp_path}/backups --database far --keyspace wide --backup 1 --table orders --yes")
        assert "later commits: 1;" in shown
        assert far.execute("SELECT count(*) FROM orders").fetchall() == [(3,)]
    for skipped, warning in ((0, "numbers may repeat"), (100_000, "few have no room")):
        directory = tmp_path / str(skipped)
        shown = shop.backup(f"restore {tmp_path}/backups --embedded --dir {directory} --skip-ids {skipped}")
        assert warning in shown
        assert "look for dead letters with ChordError" in shown
        with quorate.sync.open(directory, keyspaces={"wide": {"placement": {"by": "range"}}}) as db:
            for place in ((db, shop.name), (db.ranges("wide"), "far")):
                with closing(sql.open(*place, dialect="postgresql")) as restored:
                    assert restored.execute(NEW_ORDER).fetchall() == [(4 + skipped, 4 + skipped)]


def test_a_table_returns_with_its_extensions_but_a_materialized_view_does_not(shop):
    shop.begin("""CREATE EXTENSION citext; CREATE EXTENSION hstore; CREATE TABLE t (mail citext PRIMARY KEY, tags hstore);
        INSERT INTO t VALUES ('Ann', 'a=>1'); CREATE MATERIALIZED VIEW m AS SELECT * FROM t""")
    shop("DROP TABLE t CASCADE; DROP EXTENSION hstore")
    shop.undo("--table t")
    assert shop("ALTER TABLE t ADD more hstore; SELECT tags -> 'a' FROM t WHERE mail = 'ANN'") == [("1",)]
    with pytest.raises(QuorateError, match="is a materialized view"):
        shop.undo("--table m")


@pytest.mark.parametrize(
    ("mistake", "is_named"),
    [
        ("TRUNCATE orders RESTART IDENTITY CASCADE; INSERT INTO orders (customer) VALUES ('dan')", True),
        ("UPDATE orders SET customer = 'dan' WHERE id = 1", False),
    ],
)
def test_the_preview_says_if_a_later_row_may_have_an_earlier_id(shop, mistake, is_named):
    shop.begin(ORDERS)
    shop.sql.executescript(mistake)
    assert ("its ids have restarted" in shop.undo("--table orders")) == is_named
