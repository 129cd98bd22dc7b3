"""Queries need few round trips, and fetch little that they do not read."""

import contextlib
import random
import sqlite3
from typing import NamedTuple

import pytest

import quorate.sql
import quorate.sync
from quorate.sql.databases.page_cache import CachedPages, PageCache, Renewals
from quorate.sql.databases.pages import Pages
from quorate.sql.databases.read_ahead import ReadAhead
from quorate.sql.databases.sessions import Session
from quorate.sql.databases.store import Store
from quorate.sqlbase.core import BLOCK_BYTES, Head, page_name
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]


def table(row_count, body_bytes, *, key="i", before="", options=""):
    """Return a script for a table whose column k has the numbers of the rows in another order."""
    return f"""
        CREATE TABLE t (id INTEGER PRIMARY KEY, k INT, body TEXT) {options}; CREATE INDEX by_k ON t (k); {before};
        WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < {row_count - 1})
        INSERT INTO t SELECT {key}, shuffled(i, {row_count}), printf('%0{body_bytes}d', i) FROM n;
    """


SCATTERED = "i * 2654435761 % 4294967296 - 2147483648"
TWIN = "CREATE TABLE u (body); CREATE TRIGGER twin AFTER INSERT ON t BEGIN INSERT INTO u VALUES (zeroblob(2000)); END"
HOLES = "CREATE TABLE u (n); INSERT INTO u SELECT zeroblob(3000) FROM t; DROP TABLE t; DELETE FROM u WHERE rowid % 3;"
SHAPES = {
    "plain": table(10_000, 1000),
    "ranges": table(10_000, 1000),
    "fragmented": table(10_000, 900, key=SCATTERED),
    "overflow": table(1_200, 9000, key=SCATTERED),
    "interleaved": table(5_000, 1000, before=TWIN),
    "narrow": table(100_000, 80),
    "clustered": table(10_000, 500, key=SCATTERED, options="WITHOUT ROWID"),
    "reused": table(3_000, 1) + HOLES + table(1_000, 9000),
    "blobs": table(5, 2_000_000),
    "small-pages": "PRAGMA page_size = 1024;" + table(10_000, 450),
    "large-pages": "PRAGMA page_size = 16384;" + table(10_000, 1000),
    "large": table(100_000, 1000),
}
ROWS = "SELECT id, substr(body, -6) FROM t "


class Cost(NamedTuple):
    trip_count: int
    fetched_count: int
    read_count: int


class Reader:
    """A connection with a cache of its own, as in another process."""

    def __init__(self, db, name, cache_bytes=64 << 20):
        store = Store(db._inner, "shop" * (name == "ranges"), name, PageCache(cache_bytes))
        session, keys = Session(db._loop, store, 5), store.pages.keys
        self.requests, self.read = [], set()
        keys.get = lambda key, get=keys.get: self.requests.append(0) or get(key)
        keys.get_many = lambda names, get=keys.get_many: self.requests.append(len(names)) or get(names)
        session.block = lambda head, number, block=session.block: self.read.add(number) or block(head, number)
        self.sql = quorate.sql.Database(session, isolation_level=None)

    def cost(self, query, model):
        self.requests.clear()
        self.read.clear()
        assert self.sql.execute(query).fetchall() == model.execute(query).fetchall()
        return Cost(len(self.requests), sum(self.requests), len(self.read))


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:", keyspaces={"shop": {"placement": {"by": "range"}}}) as opened:
        yield opened


def fill(sql, script):
    orders = {}

    def shuffled(number, count):
        return (orders.get(count) or orders.setdefault(count, random.Random(1).sample(range(count), count)))[number]

    sql.create_function("shuffled", 2, shuffled)
    sql.executescript(script)
    return sql


@contextlib.contextmanager
def filled(db, shape):
    """Fill a database, and yield the same in sqlite3."""
    source = db.ranges("shop") if shape == "ranges" else db
    fill(quorate.sql.open(source, shape), SHAPES[shape]).close()
    with contextlib.closing(fill(sqlite3.connect(":memory:"), SHAPES[shape])) as model:
        yield model
    quorate.sql.drop(source, shape)


@pytest.mark.parametrize("shape", search([shape for shape in SHAPES if shape != "large"], quick_count=4))
def test_a_cold_query_of_ten_megabytes_needs_at_most_100_round_trips(db, shape):
    with filled(db, shape) as model:
        for order in ("ASC", "DESC"):
            scan = Reader(db, shape).cost(f"{ROWS} ORDER BY id {order}", model)
            assert scan.trip_count <= 100
            assert scan.fetched_count <= 1.6 * scan.read_count
            lookups = Reader(db, shape).cost(f"{ROWS} WHERE k < 1000 ORDER BY k {order}", model)
            assert lookups.trip_count <= 100
            assert lookups.fetched_count <= 4 * lookups.read_count
        assert Reader(db, shape).cost("SELECT sum(k) FROM t", model).trip_count <= 50
        point = Reader(db, shape).cost(f"{ROWS} WHERE k = 3", model)
        assert point.fetched_count <= 3 * point.read_count


def test_a_table_that_exceeds_the_cache_is_read_in_few_round_trips_and_only_where_needed(db):
    with filled(db, "large") as model:
        for rest in ("k BETWEEN 5000 AND 5999", "k < 7000 ORDER BY k DESC LIMIT 1000", "k < 2000 AND k % 2"):
            cost = Reader(db, "large").cost(f"{ROWS} WHERE {rest}", model)
            assert cost.trip_count <= 100
            assert cost.fetched_count <= 2.5 * cost.read_count
        assert Reader(db, "large").cost(f"{ROWS} WHERE id = 54321", model).fetched_count <= 8
        assert Reader(db, "large").cost(f"{ROWS} ORDER BY id DESC LIMIT 20", model).fetched_count <= 25
        scattered = Reader(db, "large").cost(f"{ROWS} WHERE id IN {tuple(range(0, 100_000, 499))}", model)
        assert scattered.fetched_count <= 1.5 * scattered.read_count
        reader = Reader(db, "large")
        for _ in range(2):
            assert reader.cost("SELECT sum(length(body)) FROM t", model).trip_count <= 120


@pytest.mark.parametrize("changed_count", search([100, 40], quick_count=1))
def test_a_repeated_join_beside_a_writer_needs_at_most_6_round_trips(db, changed_count):
    name, rng = f"join{changed_count}", random.Random(1)
    script = table(20_000, 200) + "CREATE TABLE c AS SELECT k FROM t WHERE k % 5 = 0"
    writer, reader = fill(quorate.sql.open(db, name, isolation_level=None), script), Reader(db, name)
    join = "SELECT sum(body) FROM c CROSS JOIN t USING (k)"
    reader.cost(join, writer)
    for _ in range(4):
        for key in rng.sample(range(20_000), changed_count):
            writer.execute("UPDATE t SET body = printf('%0200d', body + 1) WHERE id = ?", [key])
        cost = reader.cost(join, writer)
        assert cost.trip_count <= 6
        assert cost.fetched_count <= changed_count + 20


def test_pages_that_change_far_more_often_than_they_are_read_are_not_fetched_ahead(db):
    writer, reader = fill(quorate.sql.open(db, "churn", isolation_level=None), table(800, 1000)), Reader(db, "churn")
    reader.cost(ROWS, writer)
    counts, rng = [], random.Random(1)
    for _ in range(80):
        writer.execute(f"UPDATE t SET body = printf('%01000d', body + 1) WHERE id IN {(*rng.sample(range(800), 63),)}")
        counts.append(reader.cost(f"{ROWS} WHERE id = {rng.randrange(800)}", writer).fetched_count)
    assert sum(counts[40:]) <= 40 * 8


def test_versions_of_a_busy_page_do_not_push_other_pages_out_of_the_cache(db):
    script = table(600, 1000) + "CREATE TABLE busy AS SELECT 0 AS n"
    writer, reader = fill(quorate.sql.open(db, "busy", isolation_level=None), script), Reader(db, "busy", 1 << 20)
    reader.cost(ROWS, writer)
    for _ in range(300):
        writer.execute("UPDATE busy SET n = n + 1")
        reader.sql.execute("SELECT n FROM busy").fetchall()
    assert reader.cost(ROWS, writer).fetched_count == 0


def test_the_cache_keeps_its_size_and_separates_databases():
    shared = PageCache(64 * BLOCK_BYTES)
    one, other = CachedPages(shared, b"one"), CachedPages(shared, b"other")
    other.put(kept := page_name(0, 1, b"kept"), b"page")
    for number in range(1000):
        one.put(page_name(0, number // 3, b"%d" % number), b"")
        assert other.get(kept) == b"page"
    assert len(shared.latest) + len(shared.replaced) <= 65


def test_blocks_that_only_look_like_trees_are_returned_as_they_are():
    class Stored(Pages):
        def __init__(self):
            self.cache, self.renewals = CachedPages(PageCache(), b""), Renewals()

        def blocks(self, _head, numbers, *_counts):
            for number in numbers:
                self.cache.put(page_name(0, number, head.recent[number]), blocks[number])
            return blocks

    def noise():
        header = bytes([rng.choice([0, 2, 5, 10, 13]), 0, 0, rng.choice([0, 0, 0, 99]), rng.randrange(20), 0, 0, 0])
        words = [rng.choice([rng.randrange(0, 256, 4), rng.randrange(200), rng.getrandbits(32)]) for _ in range(64)]
        return (header + b"".join(word.to_bytes(4) for word in words) * 16)[:BLOCK_BYTES]

    for rng in map(random.Random, range(20)):
        blocks = {number: noise() for number in range(200)}
        head = Head(size_bytes=200 * BLOCK_BYTES, recent=dict.fromkeys(blocks, b"some tag"))
        ahead = ReadAhead(Stored(), lambda result: result)
        assert all(ahead.block(head, number) == blocks[number] for number in rng.choices(range(200), k=300))
