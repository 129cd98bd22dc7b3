"""Queries of tables that exceed a cache. An embedded store has no cache on disk."""

import apsw
import pytest

import quorate.sql
import quorate.sync
from tests.unit.sql.test_reads import Reader, fill, table

pytestmark = [pytest.mark.real, pytest.mark.slow]

CHILDREN = """
    CREATE TABLE child (id INTEGER PRIMARY KEY, note TEXT, price REAL, parent INT, day INT);
    INSERT INTO child SELECT id, printf('%0*d', id % 90, 0), 0.5, k, id * 7919 % 1000 FROM t;
    CREATE INDEX by_day ON child (day);
"""
JOIN = "SELECT sum(length(body)) FROM child CROSS JOIN t ON t.id = parent"
SCAN = "SELECT sum(length(body)) FROM t"


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:") as opened:
        fill(quorate.sql.open(opened, "shop"), table(10_000, 1000) + CHILDREN).close()
        yield opened


@pytest.fixture
def connect(db):
    opened = []

    def connect():
        opened.append(quorate.sql.open(db, "shop", isolation="read committed", cache_bytes=32 << 20))
        return opened[-1]

    yield connect
    for sql in opened:
        sql.close()


def held_mib(sql):
    return sql.engine.status(apsw.SQLITE_DBSTATUS_CACHE_USED)[0] / 2**20


def test_a_join_reads_each_page_once_and_a_write_has_the_small_cache(connect):
    sql = connect()
    assert sql.execute(JOIN).fetchall() == [(10_000_000,)]
    assert sql.engine.status(apsw.SQLITE_DBSTATUS_CACHE_MISS)[0] < 3_500
    sql.execute("UPDATE t SET k = k WHERE id = 1")
    assert held_mib(sql) < 3


@pytest.mark.parametrize(("begin", "shared_mib"), [("SELECT 1", 16), ("BEGIN", 32)])
def test_idle_connections_share_one_limit(connect, begin, shared_mib):
    connections = [connect() for _ in range(12)]
    for sql in connections:
        sql.execute(begin)
        sql.execute(SCAN).fetchall()
    assert 10 < sum(map(held_mib, connections)) < shared_mib + 2 * len(connections)


def test_the_size_that_an_application_sets_stays(connect):
    sql = connect()
    sql.execute(SCAN).fetchall()
    assert sql.execute("PRAGMA cache_size").fetchall() == [(-2000,)]
    sql.execute("PRAGMA cache_size = 10")
    sql.execute(SCAN).fetchall()
    assert held_mib(sql) < 1


def test_a_connection_can_close_during_a_query_and_leaves_its_share(connect):
    connect().execute(SCAN).fetchall()
    sql = connect()
    rows = sql.execute("SELECT body FROM t")
    rows.fetchmany(8_000)
    sql.close()
    assert len(sql._file.session.store.pages.cache.shared.engine_bytes) == 1


@pytest.mark.parametrize("order", ["ASC", "DESC"])
def test_a_repeated_scan_fetches_little_more_than_what_exceeds_the_cache(db, connect, order):
    reader, model = Reader(db, "shop", 8 << 20), connect()
    costs = [reader.cost(f"SELECT length(body) FROM t ORDER BY id {order}", model) for _ in range(5)]
    assert max(cost.fetched_count for cost in costs[1:]) < costs[0].fetched_count / 2
    assert max(cost.trip_count for cost in costs) < 50


def test_a_scan_leaves_other_pages_in_the_cache(db, connect):
    reader, model = Reader(db, "shop", 4 << 20), connect()
    assert reader.cost("SELECT sum(price) FROM child", model).fetched_count > 100
    reader.cost(SCAN, model)
    assert reader.cost("SELECT sum(price) FROM child", model).fetched_count == 0


@pytest.mark.parametrize(
    "query",
    [
        f"{SCAN} WHERE k < 3000",
        f"{JOIN} WHERE child.id < 3000",
        f"{JOIN} WHERE child.id < 6000 AND child.id % 2",
        f"{JOIN} WHERE day BETWEEN 100 AND 400",
        "SELECT length(body) FROM child LEFT JOIN t ON t.id = parent ORDER BY child.id DESC LIMIT 3000",
    ],
)
def test_scattered_rows_are_read_ahead_after_a_scan(db, connect, query):
    reader, model = Reader(db, "shop", 4 << 20), connect()
    reader.cost(SCAN, model)
    reader.cost("SELECT sum(price) FROM child", model)  # SQLite now has the children in its own cache
    cost = reader.cost(query, model)
    assert cost.trip_count <= cost.read_count / 8
    assert cost.fetched_count <= 3.5 * cost.read_count
