"""Exclusion constraints, temporary tables and sequences stop the same writers as in PostgreSQL."""

import contextlib
import random
import sqlite3

import psycopg
import pytest

import quorate.sql
import quorate.sync
from quorate.sql.concurrent import cached_ids
from quorate.sql.typed import sequence_connection
from tests.searches import search
from tests.sim.sql.narrow_locks import narrow_locks  # noqa: F401  (a fixture)
from tests.sim.sql.small_limits import lower_limits

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture
def ours():
    with quorate.sync.open(":memory:") as db, contextlib.ExitStack() as stack:
        opened = [quorate.sql.open(db, "app", dialect="postgresql", isolation_level=None) for _ in range(2)]
        yield [stack.enter_context(contextlib.closing(one)) for one in opened]


@pytest.fixture
def compare(postgresql, ours):
    """Return a function that runs statements on both systems. Those that begin with `>` use a second connection."""

    def outcome(pair, text):
        try:
            cursor = pair[text.startswith(">")].execute(text.lstrip(">"))
        except (sqlite3.Error, psycopg.Error) as error:
            return error.sqlstate
        return cursor.fetchall() if cursor.description else None

    def run(*texts):
        found = []
        for text in texts:
            found.append(outcome([postgresql, second], text))
            assert outcome(ours, text) == found[-1], " | ".join(texts[: len(found)])
        return found

    with psycopg.connect(postgresql.info.dsn, autocommit=True) as second:
        second.execute(f"SET search_path = {postgresql.execute('SHOW search_path').fetchone()[0]}")
        run("> SET lock_timeout = '5s'")
        yield run
    postgresql.execute("ROLLBACK; DROP TABLE IF EXISTS stays, items, kids, scratch, orders, x")


TIMES = ["'1960-01-01'", "'2030-01-01 10:00'", "'2030-01-01 10:00:00.000001'", "'2030-01-01 11:00'", "'2031-05-05'"]
EXCLUSIONS = {
    "tstzrange(a, b)": ("timestamptz", TIMES),
    "tsrange(a, b, '[]')": ("timestamp", TIMES),
    "daterange(a, b, '[]')": ("date", ["'1999-12-31'", "'2000-01-01'", "'2000-01-02'", "'2030-01-01'"]),
    "int8range(a, b, '(]')": ("bigint", [-(2**62), -1, 0, 1, 64, 2**62]),
    "numrange(a, b)": ("numeric(6, 2)", [-2.5, -0.01, 0, 0.01, 10]),
    "(ARRAY[a, b])": ("int", [1, 2, 3, 4, 5]),
}


@pytest.mark.parametrize("part", EXCLUSIONS)
def test_a_writer_waits_only_for_a_row_that_overlaps(compare, postgresql, part):
    kind, values = EXCLUSIONS[part]
    postgresql.execute("CREATE EXTENSION IF NOT EXISTS btree_gist")
    if "ARRAY" in part:
        postgresql.execute("CREATE EXTENSION intarray")
    else:
        values = ["NULL", *values, "NULL"]
    rng = random.Random(part)
    compare("> SET lock_timeout = '20ms'")

    def insert():
        low = rng.randrange(len(values) - 1)
        high = min(low + rng.choice([0, 1, 1, 2]), len(values) - 1)
        return f"INSERT INTO stays VALUES (1, {values[low]}, {values[high]})"

    compare(f"CREATE TABLE stays (room int, a {kind}, b {kind}, EXCLUDE USING gist ({part} WITH &&, room WITH =))")
    found = {compare("BEGIN", insert(), "> " + insert(), "COMMIT", "DELETE FROM stays")[2] for _ in range(20)}
    postgresql.execute("DROP EXTENSION IF EXISTS intarray CASCADE")
    assert found == {None, "55P03"}


WITH_TEMPORARY = [
    "INSERT INTO scratch SELECT n FROM items",
    "INSERT INTO scratch VALUES (7)",
    "DELETE FROM scratch WHERE n % 2 = 0",
    "TRUNCATE scratch",
    "CREATE INDEX ON scratch (n)",
    "DROP TABLE scratch; CREATE TEMP TABLE scratch AS SELECT n FROM items",
    "UPDATE items SET n = n + (SELECT count(*) FROM scratch) WHERE id > 1",
    "SELECT count(*), sum(n), (SELECT sum(n) FROM items) FROM scratch",
    "SAVEPOINT s",
    "ROLLBACK TO s",
    "RELEASE s; SAVEPOINT s",
    *["> UPDATE items SET n = n + 1 WHERE id = 1"] * 3,
]


@pytest.mark.parametrize("seed", search(range(12), quick_count=2))
def test_temporary_tables_follow_their_transaction_and_stop_no_writer(compare, monkeypatch, seed):
    if seed % 2:
        lower_limits(monkeypatch)
    rng = random.Random(seed)
    compare(
        "CREATE TABLE items (id int PRIMARY KEY, n int); INSERT INTO items SELECT generate_series(1, 4), 0",
        "CREATE TABLE kids (up int REFERENCES items DEFERRABLE INITIALLY DEFERRED)",
        "BEGIN; CREATE TEMP TABLE scratch (n int)",
        "> UPDATE items SET n = 1",
        "COMMIT",
    )
    ends = [[], [], ["ROLLBACK; BEGIN"], ["INSERT INTO kids VALUES (404)"], ["CREATE TABLE x (y int)", "ROLLBACK TO s"]]
    for _ in range(12):
        begin = f"BEGIN ISOLATION LEVEL {rng.choice(['READ COMMITTED'] * 3 + ['REPEATABLE READ'])}"
        end = rng.choice(ends if "COMMITTED" in begin else ends[:-1])
        compare(begin, "SELECT 1 FROM items", "SAVEPOINT s", *rng.choices(WITH_TEMPORARY, k=12), *end, "COMMIT")
        compare("SELECT * FROM scratch ORDER BY 1", "SELECT * FROM items ORDER BY 1", rng.choice(WITH_TEMPORARY[:8]))


ORDERS = "CREATE TABLE orders (id int GENERATED BY DEFAULT AS IDENTITY {} PRIMARY KEY, n int)".format
ADD = "INSERT INTO orders (n) VALUES (1) RETURNING id"
NEXT = "SELECT nextval('orders_id_seq')"


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_nextval_of_a_key_stops_no_writer_and_is_not_undone(compare, level):
    own = "INSERT INTO orders VALUES (nextval('orders_id_seq'), 1) RETURNING id"
    compare(ORDERS(""), f"BEGIN ISOLATION LEVEL {level}", NEXT, f"> {ADD}", own, f"> {NEXT}", ADD, NEXT, "ROLLBACK")
    assert compare("VACUUM", ADD, "BEGIN; CREATE TABLE x (y int)", NEXT, f"> {ADD}", "COMMIT", ADD)[-1] == [(10,)]


def test_each_connection_takes_values_from_its_own_cache(compare):
    compare(ORDERS("(CACHE 3)"), "CREATE SEQUENCE s INCREMENT -2 CACHE 4", "CREATE SEQUENCE t MAXVALUE 3 CACHE 9")
    compare(*[ADD, f"> {ADD}"] * 5, *["SELECT nextval('s')", "> SELECT nextval('s')"] * 6)
    compare(*["SELECT nextval('t')"] * 4, "SELECT setval('s', -100)", "SELECT nextval('s')")
    compare("> ALTER SEQUENCE s RESTART", "> SELECT nextval('s')", "SELECT nextval('s')", "ALTER SEQUENCE s CACHE 0")
    compare("> TRUNCATE orders RESTART IDENTITY", f"> {ADD}", ADD, ADD)
    for change in ("ALTER TABLE orders ALTER id SET CACHE 5", "ALTER SEQUENCE orders_id_seq CACHE 1"):
        compare(change, "TRUNCATE orders RESTART IDENTITY", ADD, f"> {ADD}", ADD)


@pytest.mark.parametrize(
    "event",
    ["VACUUM", "SELECT setval('orders_id_seq', 1)", "INSERT INTO orders VALUES (3, 0)", "ALTER TABLE orders ADD x int"],
)
def test_a_cached_id_is_not_given_twice(ours, event):
    one, other = ours
    one.execute(f"{ORDERS('(CACHE 10)')}; {ADD}")
    one.execute(ADD)
    other.execute(event)
    ids = []
    for sql in [other, one] * 4:
        ids += sql.execute(ADD).fetchone()
        sql.execute("DELETE FROM orders WHERE n = 1")
    assert len(set(ids)) == 8


def test_a_forked_process_takes_no_cached_value(ours, monkeypatch):
    sql = ours[0]
    sql.execute(f"{ORDERS('(CACHE 10)')}; CREATE SEQUENCE s CACHE 10")
    add = "INSERT INTO orders (n) VALUES (nextval('s')) RETURNING *"
    assert [sql.execute(add).fetchone() for _ in range(2)] == [(1, 1), (2, 2)]
    for module in (cached_ids, sequence_connection):
        monkeypatch.setattr(module, "fork_count", lambda: -1)
    assert sql.execute(add).fetchone() == (11, 11)
