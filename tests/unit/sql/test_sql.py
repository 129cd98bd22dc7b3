"""SQL on a keyspace, compared with plain SQLite."""

import random
import re
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path

import apsw
import pytest

import quorate.sync
from quorate import sql
from quorate.protocols.transactions import encode_ordered as encode
from quorate.sql.tables import migration, work
from tests.searches import sized

pytestmark = [pytest.mark.real, pytest.mark.slow]

VALUES = [0, -0.0, 1, 1.0, 2, 3, -1, -2.5, 2**53, 2**53 + 1, 2**63 - 1, 2.0**63, -(2**63), float("inf")]
VALUES += ["", "1", " 2", "1e0", "!", "2024-01", "a", "A", "a\0", "ab", "é", b"", b"\0", b"\xff"]
# Each @ becomes a column, each ~ an operator, each ? a value, and each # a value or NULL.
STATEMENTS = [
    *["INSERT OR IGNORE INTO t VALUES (?, ?, #, #), (?, ?, #, #)", "REPLACE INTO t VALUES (?, ?, #, #)"] * 2,
    "INSERT INTO t VALUES (?, ?, #, #), (?, ?, #, #)",
    "INSERT INTO t SELECT a, hex(b), NULL, d FROM t WHERE @ = ?",
    "UPDATE t SET @ = ? WHERE @ = #",
    "UPDATE t SET d = # WHERE @ ~ # OR @ ~ #",
    "UPDATE t SET d = # FROM t AS u WHERE t.@ = u.@",
    "UPDATE OR IGNORE t SET @ = ? WHERE (a, b) = (SELECT a, b FROM t ORDER BY a, b LIMIT 1)",
    "DELETE FROM t WHERE @ = # OR @ = #",
    *["SELECT * FROM t WHERE @ ~ # ORDER BY a, b", "SELECT * FROM t WHERE @ ~ # AND @ ~ # ORDER BY a DESC, b"] * 2,
    "SELECT * FROM t WHERE @ IN (#, #, #) ORDER BY a, b",
    "SELECT * FROM t WHERE @ ~ ? COLLATE NOCASE ORDER BY a, b",
    "SELECT * FROM t WHERE b LIKE 'a%' AND typeof(b) = 'text' ORDER BY a, b",
    "SELECT @ FROM t ORDER BY 1 LIMIT 5",
    "SELECT count(*) FROM t GROUP BY @ ORDER BY 1",
    *["SELECT count(*) FROM t JOIN t AS u ON t.@ ~ u.@"] * 2,
    *["CREATE INDEX i ON t (@, @ DESC)", "CREATE UNIQUE INDEX i ON t (@, @)", "DROP INDEX i"],
    *["BEGIN", "COMMIT", "COMMIT", "ROLLBACK", "SAVEPOINT x", "SAVEPOINT y", "ROLLBACK TO x", 'RELEASE "X"'],
]


@pytest.fixture
def shop():
    keyspace = {"placement": {"by": "range", "split_at": ["sql:\3t", "sql:s"]}, "isolation": "read-committed"}
    with quorate.sync.open(":memory:", keyspaces={"shop": keyspace}) as db:
        yield db.ranges("shop")


@pytest.fixture
def auto(shop):
    connection = sql.connect(shop, autocommit=True)
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n INT NOT NULL, mail TEXT UNIQUE) STRICT")
    connection.execute("INSERT INTO t VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, 'c')")
    return connection


def outcome(connection, text, values=()):
    try:
        cursor = connection.execute(text, values)
    except sql.IntegrityError, apsw.ConstraintError:
        return "constraint"
    except sql.ProgrammingError, apsw.SQLError:
        return "invalid"
    if text.startswith(("INSERT", "REPLACE", "UPDATE", "DELETE")):
        return cursor.rowcount if isinstance(cursor, sql.Cursor) else connection.changes()
    return list(cursor)


def test_keys_compare_as_values_do_in_sqlite():
    plain = apsw.Connection(":memory:")
    for a, b in product(VALUES, VALUES):
        assert plain.execute("SELECT ? < ?", (a, b)).get == (encode([a, b"\xff"]) < encode([b, None])), (a, b)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 12))])
def test_random_statements_agree_with_sqlite(shop, seed, monkeypatch):
    monkeypatch.setattr(work, "_FIRST_PAGE_COUNT", 3)
    rng, ours, plain = random.Random(seed), sql.connect(shop, autocommit=True), apsw.Connection(":memory:")
    key = ["a, b", "b, a"][seed % 2]
    create = f"CREATE TABLE t (a INT, b TEXT, c UNIQUE, d NUMERIC CHECK (d != 3), PRIMARY KEY ({key}))"
    choices = {"@": "abcd", "~": ["=", "<", "<=", ">", ">="], "#": "?"}
    for template in [
        create,
        *rng.choices(STATEMENTS, k=sized(quick=250, soak=500)),
        "COMMIT",
        "SELECT * FROM t ORDER BY a, b",
        "DROP TABLE t",
    ]:
        values = [rng.choice(VALUES + [None] * 9 * (mark == "#")) for mark in re.findall("[?#]", template)]
        text = re.sub("[@~#]", lambda mark: rng.choice(choices[mark[0]]), template)
        assert outcome(ours, text, values) == outcome(plain, text, values), (text, values)
        assert ours.in_transaction == plain.in_transaction
    assert not list(shop.scan())


@pytest.mark.parametrize(
    ("first", "second", "is_conflict"),
    [
        ("UPDATE t SET n = n + 1 WHERE id = 1", "UPDATE t SET n = n + 2 WHERE id = 1", True),
        ("INSERT INTO t VALUES (4, 0, 'x')", "INSERT INTO t VALUES (5, 0, 'x')", True),
        ("INSERT INTO t VALUES (4, 1, 'x')", "INSERT INTO t SELECT 5, sum(n), 'y' FROM t", True),
        ("CREATE INDEX i ON t (n)", "INSERT INTO t VALUES (4, 0, 'x')", True),
        ("INSERT INTO t VALUES (4, 0, 'x')", "CREATE INDEX i ON t (n)", True),
        # These would conflict if they scanned the table.
        ("UPDATE t SET n = 0 WHERE id = 2", "DELETE FROM t WHERE id IN (1, 3)", False),
        ("UPDATE t SET n = 0 WHERE id = 2", "DELETE FROM t WHERE id > 2", False),
        ("UPDATE t SET n = 0 WHERE id = 2", "DELETE FROM t WHERE mail < 'b'", False),
    ],
)
def test_two_connections(shop, auto, first, second, is_conflict):
    other = sql.connect(shop)
    other.execute(second)
    auto.execute(first)
    before = dict(shop.scan())
    if is_conflict:
        with pytest.raises(sql.SerializationFailure):
            other.commit()
    other.commit()
    assert (dict(shop.scan()) == before) == is_conflict


def test_refused_statements_name_the_reason_and_change_nothing(shop, auto):
    before = dict(shop.scan())
    auto.execute("BEGIN")
    for reason, text in {
        "DEFAULT": "create table u (a primary key, b/**/default 1)",
        "REFERENCES": "CREATE TABLE u (a PRIMARY KEY REFERENCES t)",
        "COLLATE": "CREATE INDEX i ON t (mail COLLATE NOCASE)",
        "ON CONFLICT": "CREATE TABLE u (a PRIMARY KEY ON CONFLICT IGNORE)",
        "generated column": "CREATE TABLE u (a PRIMARY KEY, b AS (a))",
        "without PRIMARY KEY": "CREATE TABLE u AS SELECT * FROM t",
        "TEMP": "CREATE TABLE temp.u (a PRIMARY KEY)",
        "VIEW": "CREATE VIEW v AS SELECT 1",
        "partial": "CREATE INDEX i ON t (n) WHERE n",
        "expression": "CREATE INDEX i ON t (n + 1)",
        "ALTER TABLE": "ALTER TABLE t ADD x",
        "ROWID": "SELECT oid FROM t",
        "RETURNING": "DELETE FROM t RETURNING id",
        "generated value": "INSERT INTO t (n) VALUES (1)",
        "one statement": "DELETE FROM t; DROP TABLE t",
        "NOT NULL": "UPDATE t SET n = nullif(id, 3)",
        "cannot store": "UPDATE OR IGNORE t SET n = 'x'",
        "too long": f"CREATE INDEX {'i' * 480} ON t (n)",
    }.items():
        with pytest.raises(sql.DatabaseError, match=reason):
            auto.execute(text)
    auto.commit()
    assert dict(shop.scan()) == before


def test_create_index_and_drop_exceed_the_limit_of_a_transaction_with_autocommit(shop, auto, monkeypatch):
    auto.execute("INSERT INTO t SELECT key + 4, key, NULL FROM json_each(?)", [str([0] * 17)])
    monkeypatch.setattr(work, "KEY_COUNT_MAX", 9)
    monkeypatch.setattr(migration, "STEP_ROW_COUNT", 5)
    with pytest.raises(sql.DataError, match="autocommit"):
        sql.connect(shop).execute("CREATE INDEX i ON t (n)")
    with pytest.raises(sql.IntegrityError):
        auto.execute("CREATE UNIQUE INDEX i ON t (n)")
    auto.execute("CREATE INDEX i ON t (n)")
    assert ":i:" in auto.execute("EXPLAIN QUERY PLAN SELECT n FROM t ORDER BY n").fetchone()[3]
    assert [n for (n,) in auto.execute("SELECT n FROM t ORDER BY n")] == sorted([*range(17), 10, 20, 30])
    auto.execute("DROP TABLE t")
    assert not list(shop.scan())


def test_a_table_works_during_an_interrupted_build_and_reindex_finishes_it(auto):
    auto.execute("INSERT INTO t VALUES (4, 10, 'd')")
    auto._alone(lambda one: migration.change_schema(one, "CREATE", "CREATE UNIQUE INDEX i ON t (n)"))
    auto._alone(lambda one: migration.maybe_step(one, "i", 2, is_built=True))
    auto.execute("DELETE FROM t WHERE id IN (2, 4)")
    auto.execute("INSERT INTO t VALUES (0, 0, 'x'), (5, 50, 'y')")
    for _ in range(2):
        assert list(auto.execute("SELECT id FROM t ORDER BY n")) == [(0,), (1,), (3,), (5,)]
        auto.execute("REINDEX")
    auto._alone(lambda one: migration.change_schema(one, "DROP", "DROP INDEX i"))
    with pytest.raises(sql.OperationalError, match="run REINDEX"):
        auto.execute("CREATE INDEX i ON t (mail)")
    auto.execute("REINDEX")
    auto.execute("CREATE INDEX i ON t (mail)")


def test_an_index_is_not_used_with_another_collation(auto):
    assert list(auto.execute("SELECT id FROM t WHERE mail = 'B' COLLATE NOCASE")) == [(2,)]


def test_another_thread_cannot_use_a_connection(auto):
    with ThreadPoolExecutor(1) as pool:
        for call in (auto.commit, auto.rollback, lambda: auto.execute("DELETE FROM t")):
            with pytest.raises(sql.ProgrammingError, match="another thread"):
                pool.submit(call).result()


@pytest.mark.parametrize(("parameters", "text"), [({"a": object()}, "type"), ({"b": 1}, "named parameter 'a'")])
def test_wrong_parameters_are_programming_errors(auto, parameters, text):
    with pytest.raises(sql.ProgrammingError, match=text):
        auto.execute("SELECT :a", parameters)


def test_cursors_and_scripts(auto):
    first, second = sql.split_statements(
        ["SELECT 'returning;' AS x -- ;\n", "WHERE 0; SELECT t.id FROM t, json_each(:j)"]
    )
    assert auto.execute(first).description[0][0] == "x"
    cursor = auto.execute(second, {"j": "[0]"})
    assert (cursor.fetchone(), cursor.fetchmany(), cursor.fetchall()) == ((1,), [(2,)], [(3,)])
    assert auto.executemany("DELETE FROM t WHERE mail = ?", [["a"], ["x" * 999], ["b"]]).rowcount == 2
    for target in (auto, cursor):
        with pytest.raises(sql.NotSupportedError, match="row_factory"):
            target.row_factory = dict
    auto.close()
    with pytest.raises(sql.InterfaceError):
        auto.commit()


def test_the_documented_program_runs(capsys):
    exec(
        (Path(__file__).parents[3] / "docs" / "sql/tables-in-ranges.md")
        .read_text()
        .split("```")[1]
        .removeprefix("python"),
        {},
    )
    assert capsys.readouterr().out == "[('ada',)]\n"


def test_a_statement_takes_more_parameters_than_sqlite_binds(shop):
    assert sql.connect(shop).execute(f"SELECT 39999 IN ({'?,' * 39_999}?)", list(range(40_000))).fetchall() == [(1,)]
