"""Generated queries on tables in ranges, compared with SQLite on tables that have no index at all."""

import contextlib
import random
import re

import apsw
import pytest

import quorate.sync
from quorate import sql
from quorate.sql.tables import work
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

TYPES = [
    "INT",
    "INTEGER",
    "TEXT",
    "VARCHAR(9)",
    "TEXT",
    "",
    "",
    "BLOB",
    "REAL",
    "DOUBLE",
    "NUMERIC",
    "DATE",
    "\u0131nt",
]
# Different values of one family are equal after a conversion or in a collation, or are neighbours in a key.
FAMILIES = [
    [1, 1.0, "1", "01", "1.0", " 1", "1e0", "+1", b"1"],
    [2, "2", 2.5, "2.5", 10, "10", "9", ".5"],
    [0, -0.0, "0", "", -1, "-1", "\t0", b""],
    ["a", "A", "a ", "ab", "a\0", "B", "é", b"a", "¿"],
    ["2024-01", "!", "1x", "1\0", ":", 2024, "2025"],
    [2**53, 2**53 + 1, float(2**53), str(2**53 + 1), 2**63 - 1, 2.0**63, str(2**63), -(2**63)],
    [float("inf"), float("-inf"), "Inf", "-Inf", "9e999", "J", b"\xff", b"\0"],
]
# Around the lengths at which keys are cut. Only the columns outside of the primary key get them.
LONG = ["x" * length + end for length in (446, 451, 452, 453, 460, 600) for end in ("", "a", "y")] + [b"\xff" * 500]
# Each word in braces becomes one of its choices, ? a value, and T, U and X a column of these tables.
GRAMMAR = {
    "op": ["=", "=", "=", "<", "<=", ">", ">=", "IS", "!="],
    "collate": ["", "", "", "", "", "", " COLLATE NOCASE", " COLLATE RTRIM", " COLLATE BINARY"],
    "type": ["INT", "TEXT", "REAL", "NUMERIC", "BLOB"],
    "value": ["?", "?", "?", "?{collate}", "CAST(? AS {type})", "(SELECT U FROM u ORDER BY a, b LIMIT 1 OFFSET 2)"],
    "of_u": ["U", "U", "U", "+U", "U{collate}", "CAST(U AS {type})"],
    "term": [
        *["T {op} {value}", "T = ?", "T IN (SELECT {of_u} FROM u)"] * 2,
        "{value} {op} T{collate}",
        "T BETWEEN {value} AND {value}",
        "T{collate} IN ({value}, ?, ?)",
        "T NOT IN (SELECT U FROM u WHERE U = ?)",
        "T IN (SELECT U FROM u WHERE U {op} T)",
        "T IN (SELECT ? UNION SELECT ?)",
        "(T, T) IN (SELECT {of_u}, {of_u} FROM u)",
        "(T, T) IN (VALUES (?, ?), (?, ?), (?, ?))",
        "(T, T) {op} ({value}, {value})",
        "EXISTS (SELECT 1 FROM u WHERE {of_u} {op} T)",
        "(t.a = {value} OR t.a = {value})",
        "T GLOB {pattern}",
        "T LIKE {pattern}",
    ],
    "pattern": ["'a*'", "'1*'", "'I*'", "'¿*'", "'x*'", "'a%'", "'2024-%'"],
    "where": ["{term}", "{term}", "{term} AND {term}", "{term} OR {term}", "t.a = ? AND {term}", "t.c = ? AND {term}"],
    "way": ["", " DESC"],
    "join": ["JOIN", "CROSS JOIN", "LEFT JOIN", "FULL JOIN"],
    "statement": [
        *["SELECT * FROM t WHERE {where}"] * 6,
        *["SELECT {ordered} FROM t WHERE {where} ORDER BY {order} LIMIT 7"] * 2,
        *["SELECT {ordered} FROM t WHERE T = ? ORDER BY {order}"] * 3,
        "SELECT {ordered} FROM t ORDER BY {order}",
        "SELECT a, b FROM t ORDER BY T{collate}{way} NULLS LAST, a, b",
        "SELECT max(T) FROM t WHERE {term} ORDER BY 1",
        "SELECT min(T) FROM t WHERE T = ? ORDER BY 1",
        "SELECT count(*) FROM t WHERE {term} GROUP BY T, T",
        "SELECT count(*) FROM (SELECT DISTINCT T FROM t WHERE {term})",
        *["SELECT * FROM u {join} t ON T {op} {of_u}"] * 3,
        "SELECT * FROM u {join} t ON T = U AND {term}",
        "SELECT t.a, t.b, u.a, u.b FROM u JOIN t ON T = U ORDER BY t.a{way}, t.b{way}, u.a, u.b",
        "WITH x AS MATERIALIZED (SELECT * FROM u) SELECT * FROM x CROSS JOIN t ON T {op} X",
        "SELECT * FROM (SELECT * FROM t UNION ALL SELECT * FROM t) AS t WHERE {term}",
        "SELECT ? IN (SELECT T FROM t)",
        "DELETE FROM t WHERE t.a = ? AND {term}",
        "UPDATE t SET c = ?, d = c WHERE {where}",
    ],
}


@pytest.fixture(scope="module")
def shop():
    keyspace = {"placement": {"by": "range", "split_at": ["sql:\3i1\0\0\3", "sql:\3t\0\0\3", "sql:s"]}}
    with quorate.sync.open(":memory:", keyspaces={"shop": keyspace}) as db:
        yield db.ranges("shop")


class Pair:
    """The same rows in both systems."""

    def __init__(self, shop, seed):
        self.rng = rng = random.Random(seed)
        self.ours, self.plain = sql.connect(shop), apsw.Connection(":memory:")
        self.plain.execute("PRAGMA automatic_index = OFF")
        self.short = [value for family in rng.sample(FAMILIES, 2) for value in family]
        self.values = [*self.short, None, None, *rng.sample(LONG, rng.choice([0, 8]))]
        self.keys, self.log = [], []
        for name, row_count in (("t", 40), ("u", 8)):
            is_strict = rng.random() < 0.1
            columns = ", ".join(f"{column} {'ANY' if is_strict else rng.choice(TYPES)}" for column in "abcd")
            self.keys.append(key := rng.choice(["ab", "ba"]))
            self.log.append(f"CREATE TABLE {name} ({columns}, PRIMARY KEY ({', '.join(key)})){' STRICT' * is_strict}")
            self.ours.execute(self.log[-1])
            self.plain.execute(f"CREATE TABLE {name} ({columns}){' STRICT' * is_strict}")
            self.insert(name, row_count)

    def insert(self, name, row_count):
        for _ in range(row_count):
            row = self.rng.choices(self.short, k=2) + self.rng.choices(self.values, k=2)
            if self.ours.execute(f"INSERT OR IGNORE INTO {name} VALUES (?, ?, ?, ?)", row).rowcount:
                self.plain.execute(f"INSERT INTO {name} VALUES (?, ?, ?, ?)", row)

    def add_indexes(self):
        for number, table in enumerate("tttu"):
            self.keys.append(key := self.rng.sample("abccdd", self.rng.randint(1, 2)))
            # With the whole primary key in it, a unique index never refuses a row.
            kind, columns = self.rng.choice([("", key), ("", key), ("UNIQUE", [*key, "a", "b"])])
            self.log.append(f"CREATE {kind} INDEX i{number} ON {table} ({', '.join(columns)})")
            self.ours.execute(self.log[-1])

    def statement(self):
        rng, text = self.rng, "{statement}"
        key, way = [*rng.choice(self.keys), *self.keys[0]], rng.choice(GRAMMAR["way"])
        ordered = key[rng.randrange(2) :][: rng.randint(1, 3)]
        order = ", ".join(column + rng.choice([way, way, way, "{way}"]) for column in ordered)
        grammar = GRAMMAR | {"ordered": [", ".join(ordered)], "order": [order]}
        while "{" in text:
            text = re.sub(r"{(\w+)}", lambda word: rng.choice(grammar[word[1]]), text)
        text = re.sub(r"\b[TUX]\b", lambda word: f"{word[0].lower()}.{rng.choice([*'abcd', key[0], key[0]])}", text)
        return text, rng.choices(self.values, k=text.count("?"))

    def compare(self, text, values=()):
        cursor, expected = self.ours.execute(text, values), list(self.plain.execute(text, values))
        if text.startswith(("DELETE", "UPDATE")):
            assert cursor.rowcount == self.plain.changes(), (self.log, text, values)
            self.compare("SELECT * FROM t")
        elif re.search(r"ORDER BY [^)]*$", text):  # either of 1 and 1.0 may come first, and they are equal here too
            assert list(cursor) == expected, (self.log, text, values)
        else:
            assert sorted(map(repr, cursor)) == sorted(map(repr, expected)), (self.log, text, values)

    def close(self):
        self.ours.rollback()
        with self.ours:
            self.ours.execute("DROP TABLE IF EXISTS t")
            self.ours.execute("DROP TABLE IF EXISTS u")


@pytest.mark.parametrize("seed", search(range(400), quick_count=2))
def test_generated_statements_agree_with_sqlite(shop, seed, monkeypatch):
    """The rounds are: without indexes, with indexes that are not yet committed, and with stored and new entries."""
    monkeypatch.setattr(work, "_FIRST_PAGE_COUNT", 7)
    with contextlib.closing(Pair(shop, seed)) as pair:
        for prepare in (lambda: None, pair.add_indexes, lambda: pair.insert("t", 10)):
            pair.ours.commit()
            prepare()
            for _ in range(60):
                pair.compare(*pair.statement())
        pair.ours.commit()
    assert not list(shop.scan())


@pytest.mark.parametrize("seed", search(range(100), quick_count=2))
def test_an_empty_list_changes_no_other_condition_of_its_statement(shop, seed):
    with contextlib.closing(Pair(shop, seed)) as pair:
        pair.add_indexes()
        empty = f"SELECT * FROM u WHERE {pair.keys[1][0]} IN (SELECT 1 WHERE 0)"
        for _ in range(200):
            text, values = pair.statement()
            if " IN " in text or " OR " in text:
                pair.compare(text.replace(" t WHERE ", f" t WHERE NOT EXISTS ({empty}) AND ", 1), values)


@pytest.mark.parametrize("kind", ["TEXT", "", "REAL"])
def test_conversions_that_generated_statements_rarely_reach(shop, kind):
    rows = [("02134", 1), ("2134", 3), (2134, 2), ("9", 0), ("a", 0), (float("inf"), 0), (2**53 + 1, 0)]
    ours, plain = sql.connect(shop), apsw.Connection(":memory:")
    plain.execute("PRAGMA automatic_index = OFF")
    for connection, key in ((ours, ", PRIMARY KEY (a, b)"), (plain, "")):
        connection.execute(f"CREATE TABLE t (a {kind}, b INT{key})")
        connection.execute(f"CREATE TABLE u (a INT, b INT{key})")
        connection.executemany("INSERT INTO t VALUES (?, ?)", rows)
        connection.execute("INSERT INTO u VALUES (2134, 1), ('2024-01', 2)")
    for rest in [
        "WHERE a IN (SELECT a FROM u)",
        "WHERE a IN (SELECT a FROM u WHERE b = 9)",
        "WHERE EXISTS (SELECT 1 FROM t AS x WHERE x.a IN (SELECT a FROM u WHERE u.b = t.b))",
        "WHERE a IN (SELECT 1 WHERE 0) UNION ALL SELECT * FROM t WHERE a IN (SELECT 9007199254740993)",
        "WHERE (a, b) IN (SELECT 9007199254740993, 0)",
        "WHERE a IN (SELECT 9007199254740993)",
        "WHERE (a, b) IN (SELECT a, b FROM u)",
        "WHERE a IN (SELECT 'A' COLLATE NOCASE)",
        "WHERE a = CAST(2134 AS INT) ORDER BY b DESC",
        "WHERE a = '2134'",
        "WHERE a = 9e999",
        "WHERE a < CAST(10 AS INT)",
        "WHERE a < (SELECT a FROM u WHERE b = 2)",
        "WHERE a GLOB 'I*'",
        "JOIN (SELECT a FROM t UNION ALL SELECT 1 LIMIT 99) WHERE b = 1",
    ]:
        arrange = list if "ORDER" in rest else lambda found: sorted(map(repr, found))
        text = f"SELECT * FROM t {rest}"
        assert arrange(ours.execute(text)) == arrange(plain.execute(text)), rest
