"""An index makes statements cheaper, and never makes them fail."""

import itertools
import json

import msgspec
import pytest

import quorate.sync
from quorate import sql
from quorate.api import SyncRangeKeyspace, SyncRangeTransaction
from quorate.client.ranges import channel, transaction
from quorate.kernel.errors import Unreachable
from quorate.node.server.ranges import gateway
from quorate.protocols.transactions import encode_ordered as encode
from quorate.sql.tables import commits, work
from quorate.sql.tables.schema import Schema
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

FILL = "INSERT INTO t SELECT value, value % 2, value, 'm' || value FROM json_each(?)"
SHIFT = "UPDATE t SET n = n + 100, mail = mail || '.' WHERE kind >= 0"


def numbers(*bounds):
    return [json.dumps(list(range(*bounds)))]


@pytest.fixture(scope="module")
def keyspace():
    settings = {"placement": {"by": "range", "split_at": ["sql:\3t", "sql:s"]}}
    with quorate.sync.open(":memory:", keyspaces={"shop": settings}) as db:
        yield db.ranges("shop")


@pytest.fixture
def shop(keyspace):
    with keyspace.transaction() as tx:
        for key, _value in tx.page(b"", b"t", 1_000):
            tx.delete(key)
    return keyspace


@pytest.fixture
def auto(shop):
    connection = sql.connect(shop, autocommit=True)
    connection.execute("BEGIN")
    connection.execute("CREATE TABLE t (id INT PRIMARY KEY, kind INT, n INT, mail TEXT UNIQUE)")
    connection.execute("CREATE INDEX by_kind ON t (kind, n)")
    connection.execute("CREATE TABLE notes (id PRIMARY KEY)")
    connection.execute(FILL, numbers(40))
    connection.commit()
    return connection


@pytest.fixture
def small_limits(auto, monkeypatch):
    """Allow transactions of exactly the rows of the table."""
    for module in (work, transaction):
        monkeypatch.setattr(module, "KEY_COUNT_MAX", 40)
    monkeypatch.setattr(commits, "_PART_KEY_COUNT", 38)  # a step also deletes its part and a marker
    monkeypatch.setattr(commits, "_PATIENCE_S", 0)


def checked_total(connection):
    """Return the sum of n, after comparing the indexes with the table in both directions."""
    rows = list(connection.execute("SELECT * FROM t"))
    assert list(connection.execute("SELECT * FROM t ORDER BY kind, n")) == sorted(rows, key=lambda row: row[1:3])
    assert list(connection.execute("SELECT * FROM t ORDER BY mail DESC")) == sorted(rows, key=lambda row: row[3])[::-1]
    assert sorted(connection.execute("SELECT * FROM t WHERE mail IN (SELECT mail FROM t)")) == rows
    return sum(row[2] for row in rows)


def is_committed(connection, error=sql.SerializationFailure):
    try:
        connection.commit()
    except error:
        return False
    return True


def read_count(shop, text):
    connection = sql.connect(shop)
    rows = list(connection.execute(text))
    return rows, connection._work.read_count


@pytest.mark.parametrize(
    ("text", "expected", "count_max"),
    [
        ("SELECT max(id) FROM t", [(39,)], 3),
        ("SELECT min(id) FROM t", [(0,)], 3),
        ("SELECT id FROM t WHERE id IN (SELECT 1 WHERE 0)", [], 1),
        (
            "SELECT id FROM t WHERE kind IN (SELECT 1 WHERE 0) UNION SELECT id FROM t WHERE id IN (1, 2)",
            [(1,), (2,)],
            3,
        ),
        ("SELECT id FROM t WHERE id IN (1 / 0, 2 / 0)", [], 1),
        ("SELECT max(n) FROM t WHERE kind = 0", [(38,)], 5),
        ("SELECT id FROM t WHERE id < 30 ORDER BY id DESC LIMIT 2", [(29,), (28,)], 3),
        ("SELECT id FROM t WHERE kind = 1 ORDER BY n LIMIT 2", [(1,), (3,)], 5),
        ("SELECT id FROM t WHERE kind = '1' ORDER BY kind, n DESC, id DESC LIMIT 2", [(39,), (37,)], 5),
        ("SELECT id FROM t WHERE kind IN (0, 1) ORDER BY kind DESC, n DESC LIMIT 1", [(39,)], 5),
        ("SELECT count(*) FROM t CROSS JOIN t AS u ON u.id = t.kind", [(40,)], 45),
        ("SELECT count(*) FROM t CROSS JOIN t AS u ON u.kind = t.kind AND u.n < 2", [(40,)], 49),
    ],
)
def test_a_query_reads_few_keys(shop, auto, monkeypatch, text, expected, count_max):
    monkeypatch.setattr(work, "_FIRST_PAGE_COUNT", 2)
    rows, count = read_count(shop, text)
    assert rows == expected
    assert count <= count_max


@pytest.mark.parametrize(("number", "is_conflict"), [(99, True), (30.5, True), (5.5, False)])
def test_a_descending_scan_conflicts_only_with_the_part_that_it_read(shop, auto, number, is_conflict):
    other = sql.connect(shop)
    other.execute("INSERT INTO notes SELECT max(id) FROM t")
    auto.execute("INSERT INTO t (id) VALUES (?)", [number])
    assert is_committed(other) != is_conflict
    assert list(auto.execute("SELECT * FROM notes")) == [(39,)] * (not is_conflict)


def test_the_cache_is_bounded_and_sees_writes_and_rollbacks(auto, monkeypatch):
    join = "SELECT sum(u.n), sum(v.n) FROM t, t AS u, t AS v WHERE u.id = t.kind AND v.kind = t.kind AND v.id < 2"
    for bytes_max in (1 << 20, 2_000):
        monkeypatch.setattr(work, "_CACHE_BYTES_MAX", bytes_max)
        auto.execute("BEGIN")
        assert auto.execute(join).fetchone() == (20, 20)
        auto.execute("SAVEPOINT s")
        auto.execute("REPLACE INTO t SELECT t.id, t.kind, t.n + u.n, t.mail FROM t, t AS u WHERE u.id = t.kind")
        assert auto.execute(join).fetchone() == (40, 40)
        auto.execute("ROLLBACK TO s")
        assert auto.execute(join).fetchone() == (20, 20)
        assert 0 < auto._work._cache.size_bytes <= bytes_max
        auto.rollback()


def test_rows_that_exceed_one_response_are_fetched_in_parts(auto, monkeypatch):
    monkeypatch.setattr(gateway, "READ_BYTES_MAX", 150)
    assert auto.execute("SELECT count(*) FROM t WHERE kind = 1").fetchone() == (20,)


def test_long_values_are_unique_ordered_and_removed(shop, auto):
    mails = sorted("x" * length + end for length in (425, 426, 444, 445, 446, 5_000) for end in "abc")
    auto.executemany("UPDATE t SET mail = ? WHERE id = ?", zip(mails, itertools.count()))
    assert checked_total(auto) == 780
    assert [n for (n,) in auto.execute("SELECT id FROM t WHERE mail > ? ORDER BY mail", [mails[12]])] == [
        *range(13, 18)
    ]
    with pytest.raises(sql.IntegrityError):
        auto.execute("UPDATE t SET mail = ? WHERE id = 39", [mails[-1]])
    with pytest.raises(sql.DataError, match="480 bytes"):
        auto.execute("INSERT INTO notes VALUES (?)", [mails[-1]])
    auto.execute("DELETE FROM t")
    assert [key for key, _value in shop.scan()] == [b"sql:schema"]


def test_the_longest_entry_of_earlier_releases_keeps_its_key(shop, auto):
    key = b"sql:" + encode(["sqlite_autoindex_t_2", mail := "x" * 449])
    auto.execute("UPDATE t SET mail = ? WHERE id = 1", [mail])
    assert (len(key), shop.get(key)) == (479, b"sql:" + encode(["t", 1]))


def test_a_text_that_is_not_utf8_can_be_compared_with_an_indexed_column(auto):
    assert auto.execute("DELETE FROM t WHERE mail < CAST(x'ff' AS TEXT)").rowcount == 40


def test_an_index_does_not_change_the_order_of_updates(auto):
    assert auto.execute("UPDATE t SET id = id - 1 WHERE kind IN (0, 1)").rowcount == 40


def test_only_rows_count_towards_the_limit_of_a_transaction(shop, auto, small_limits):
    assert (auto.execute(SHIFT).rowcount, checked_total(auto)) == (40, 4_780)
    with pytest.raises(sql.DataError, match="may write 40 rows"):
        auto.execute(FILL, numbers(40, 81))
    with sql.connect(shop) as other:
        other.execute(FILL, numbers(40, 80))
    assert checked_total(auto) == 4_780 + sum(range(40, 80))
    assert len(list(shop.scan())) == 1 + 3 * 80


def test_only_rows_count_towards_the_bytes_of_a_transaction(auto, monkeypatch):
    for module in (channel, commits):
        monkeypatch.setattr(module, "ARGUMENT_BYTES_MAX", 5_000)
    monkeypatch.setattr(commits, "_PART_BYTES", 2_000)
    assert (auto.execute(SHIFT).rowcount, checked_total(auto)) == (40, 4_780)
    with pytest.raises(sql.DataError, match="5,000 bytes"):
        auto.execute("UPDATE t SET mail = hex(randomblob(99))")


def test_a_large_transaction_can_change_the_schema(auto, small_limits):
    for text in ("BEGIN", "DROP INDEX by_kind", SHIFT, "CREATE INDEX by_n ON t (n)", "COMMIT"):
        auto.execute(text)
    assert ":by_n:" in auto.execute("EXPLAIN QUERY PLAN SELECT n FROM t ORDER BY n").fetchone()[3]
    assert [n for (n,) in auto.execute("SELECT n FROM t ORDER BY n")] == list(range(100, 140))


@pytest.mark.parametrize("last", ["INSERT INTO notes VALUES (1)", "SELECT 1"])
def test_a_transaction_with_many_reads_commits_unless_one_has_changed(shop, auto, small_limits, last):
    other = sql.connect(shop, isolation="strict-serializable")
    for change in ("UPDATE t SET mail = 'x' WHERE id = 39", "INSERT INTO t VALUES (99, 1, 0, 'y')", "SELECT 1"):
        other.execute("SELECT * FROM t WHERE kind >= 0")
        other.execute(last)
        auto.execute(change)
        assert is_committed(other) == (change == "SELECT 1")
        Schema.from_stored(shop.get("sql:schema"))  # no lock is left
    assert len(list(auto.execute("SELECT * FROM notes"))) == last.count("INSERT")


@pytest.mark.parametrize(
    ("read", "is_conflict"),
    [("SELECT * FROM notes", False), ("SELECT * FROM t WHERE id = 3", True), ("SELECT * FROM t WHERE id > 3", True)],
)
def test_a_large_commit_fails_only_the_transactions_that_read_its_rows(shop, auto, small_limits, read, is_conflict):
    other = sql.connect(shop)
    other.execute(read)
    other.execute("INSERT INTO notes VALUES (1)")
    auto.execute(SHIFT)
    assert is_committed(other) != is_conflict
    assert list(auto.execute("SELECT * FROM notes")) == [(1,)] * (not is_conflict)


@pytest.mark.parametrize(("where", "is_conflict"), [("id = 4", False), ("id = 3", True), ("id < 4", True)])
def test_a_writer_that_paused_for_a_notice_checks_its_reads(shop, auto, monkeypatch, where, is_conflict):
    monkeypatch.setattr(commits, "_NOTICE_S", 0)
    shop.put(work.NOTICE_KEY, "1")
    other = sql.connect(shop)
    other.execute(f"INSERT INTO notes SELECT sum(n) FROM t WHERE {where}")
    auto.execute("UPDATE t SET n = 0 WHERE id = 3")
    assert is_committed(other) != is_conflict


class Interrupted(SyncRangeKeyspace):
    """Calls a function before each transaction after the first few."""

    def __init__(self, shop, count, interrupt):
        super().__init__(shop._loop, shop._inner)
        self.count, self.interrupt = count, interrupt

    def run(self, body, **options):
        self.count -= 1
        if self.count < 0:
            self.interrupt()
        return super().run(body, **options)


def cut_off():
    raise Unreachable("cut off")


# The commit has a transaction for the lock, six for the journal, one to decide, six to apply, and one to unlock.
@pytest.mark.parametrize("count", search([3, 10, 1, 7, 8, 14], quick_count=2))
def test_a_client_may_fail_at_any_step_of_a_large_commit(shop, auto, small_limits, count):
    failing, total = sql.connect(Interrupted(shop, count, cut_off)), 4_780 if count >= 8 else 780
    failing.execute(SHIFT)
    assert is_committed(failing, sql.OperationalError) == (count >= 8)
    with pytest.raises(msgspec.ValidationError):  # as a client of an earlier release reads it
        Schema.from_stored(shop.get("sql:schema"))
    assert checked_total(auto) == total
    with sql.connect(shop) as other:
        other.execute("INSERT INTO notes VALUES (1)")
    assert (checked_total(auto), len(list(shop.scan()))) == (total, 2 + 3 * 40)


def test_a_writer_that_finds_an_unfinished_commit_builds_on_it(shop, auto, small_limits):
    with sql.connect(Interrupted(shop, 8, cut_off)) as failing:
        failing.execute(SHIFT)
    auto.execute("UPDATE t SET n = n + 1 WHERE id = 39")
    assert checked_total(auto) == 4_781


def test_a_large_commit_that_was_aborted_for_its_delay_fails(shop, auto, small_limits):
    slow = sql.connect(Interrupted(shop, 7, lambda: auto.execute("UPDATE t SET n = 1 WHERE id = 0")))
    slow.execute(SHIFT)
    assert not is_committed(slow)
    assert checked_total(auto) == 781


def test_a_transaction_that_outlived_a_large_commit_still_compares_its_reads(shop, auto, small_limits, monkeypatch):
    other, inherit, changes = sql.connect(shop), SyncRangeTransaction.inherit_reads, ["INSERT INTO notes VALUES (5)"]

    def inherit_and_change(*args, **options):
        inherit(*args, **options)
        auto.execute(changes.pop())

    other.execute("INSERT INTO notes SELECT count(*) FROM notes")
    auto.execute(SHIFT)
    monkeypatch.setattr(SyncRangeTransaction, "inherit_reads", inherit_and_change)
    assert not is_committed(other)


@pytest.mark.long
def test_the_real_limit_of_rows_is_reached_with_two_indexes(auto):
    auto.execute(FILL, numbers(40, 10_000))
    assert auto.execute(SHIFT).rowcount == 10_000
    assert checked_total(auto) == sum(range(100, 10_100))
    auto.execute("DROP TABLE t")
