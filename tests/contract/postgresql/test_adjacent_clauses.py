"""A clause belongs to the same part of a statement as in PostgreSQL, whatever comes before it."""

import itertools
import random
from collections import Counter

import pytest

from tests.contract.postgresql.test_own_effects import new_connection

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = """CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT i, i % 3 FROM generate_series(1, 8) i;
    CREATE TABLE conflict (k int); INSERT INTO conflict VALUES (1)"""
ORIGINS = [
    "t, conflict",
    "t CROSS JOIN conflict",
    "t CROSS JOIN (VALUES (1)) v (k)",
    "t CROSS JOIN generate_series(1, 1)",
    "t NATURAL JOIN t u",
    "t NATURAL LEFT JOIN conflict",
    "t JOIN t u USING (id)",
    "t JOIN conflict ON conflict.k = n",
    "t JOIN conflict ON k = n CROSS JOIN conflict c",
    "t LEFT JOIN conflict CROSS JOIN conflict c ON conflict.k = n",
    "t LEFT JOIN conflict JOIN conflict c ON true ON conflict.k = n",
    "t LEFT JOIN (SELECT false AS conflict) f CROSS JOIN conflict c ON conflict",
]
UPSERTS = ["DO NOTHING", "(id) DO UPDATE SET n = -1", "ON CONSTRAINT t_pkey DO NOTHING"]


@pytest.fixture(scope="module")
def sql(postgresql):
    with new_connection() as connection:
        connection.execute(SCHEMA)
        postgresql.execute(SCHEMA)
        yield connection


def rows_of(connection, text):
    connection.execute("BEGIN")
    try:
        return connection.execute(text).fetchall()
    finally:
        connection.execute("ROLLBACK")


@pytest.mark.parametrize("origin", ORIGINS)
def test_on_conflict_can_follow_any_join(sql, postgresql, origin):
    """django-pg-bulk-update puts it right after a CROSS JOIN."""
    for upsert in UPSERTS:
        text = f"INSERT INTO t SELECT t.id + 4, 7 FROM {origin} ON CONFLICT {upsert} RETURNING *"
        assert sorted(rows_of(sql, text)) == sorted(rows_of(postgresql, text)), text


@pytest.mark.parametrize("outer", ["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"])
def test_a_condition_belongs_to_the_last_join_that_needs_one(sql, postgresql, outer):
    inner_joins = [
        "CROSS JOIN c",
        "NATURAL JOIN c",
        "NATURAL FULL JOIN c",
        "JOIN c USING (k)",
        "LEFT JOIN c ON b.k = c.k",
    ]
    tables = "a (id) AS (VALUES (1), (2)), b (id, k) AS (VALUES (2, 1), (3, 2)), c (k) AS (VALUES (1), (5))"
    for inner, more, condition in itertools.product(
        inner_joins, ["", "CROSS JOIN c d"], ["ON a.id = b.id", "USING (id)"]
    ):
        text = f"WITH {tables} SELECT * FROM a {outer} b {inner} {more} {condition}"
        assert Counter(rows_of(sql, text)) == Counter(rows_of(postgresql, text)), text


@pytest.mark.parametrize(
    ("body", "order"),
    [
        ("SELECT id FROM t", "n, t.id DESC"),
        ("SELECT id AS x FROM t", "x DESC"),
        ("SELECT -id AS id FROM t", "id + 1"),
        ("SELECT DISTINCT -id AS id, id + 1 FROM t", "id + 1"),
        ("SELECT id, count(*) FROM t GROUP BY id", "-id"),
        ("SELECT DISTINCT ON (n) n, id FROM t", "n, id DESC"),
        ("SELECT DISTINCT id, -id FROM t", "-id"),
        ("SELECT id FROM t UNION SELECT 20", "1 DESC"),
    ],
)
def test_parentheses_do_not_separate_the_order_and_the_limits_of_a_query(sql, postgresql, body, order):
    clauses = [f"ORDER BY {order}", "LIMIT 3", "OFFSET 2"]
    for count in range(len(clauses) + 1):
        for inside in itertools.combinations(clauses, count):
            outside = [one for one in clauses if one not in inside]
            query = f"({body} {' '.join(inside)}) {' '.join(outside)}"
            for text in (query, f"SELECT * FROM ({query}) q ORDER BY 1"):
                assert rows_of(sql, text) == rows_of(postgresql, text), text


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("(SELECT id FROM t ORDER BY id LIMIT 2) ORDER BY id DESC", [2, 1]),
        ("(SELECT id FROM t ORDER BY id LIMIT 2) LIMIT 5", [1, 2]),
        ("(SELECT id FROM t ORDER BY id OFFSET 3) OFFSET 3", [7, 8]),
        ("(SELECT id AS x FROM t WHERE id < 3 LIMIT 5) ORDER BY -x", [2, 1]),
        ("(SELECT count(*) FROM t LIMIT 1) ORDER BY count + 1", [8]),
        ("(SELECT t.id FROM t, t u WHERE t.id = u.id + 6 LIMIT 5) ORDER BY -id", [8, 7]),
        ("(SELECT 1 AS x UNION SELECT 2 LIMIT 5) ORDER BY -x", [2, 1]),
        ("SELECT id FROM t CROSS JOIN conflict ON conflict.k = id", [1]),
    ],
)
def test_forms_that_postgresql_refuses_keep_their_released_meaning(sql, text, expected):
    assert [row[0] for row in rows_of(sql, text)] == expected


def random_join(dice, numbers):
    """Return a join of the tables t0, t1 and so on, with few parentheses."""
    if len(numbers) == 1:
        rows = ", ".join(f"({value})" for value in dice.sample(range(4), 2))
        return f"(VALUES {rows}) t{numbers[0]} (k{numbers[0]})"
    cut = dice.randrange(1, len(numbers))
    left = random_join(dice, numbers[:cut])
    right = random_join(dice, numbers[cut:])
    kind = dice.choice(["INNER", "LEFT", "RIGHT", "FULL", "CROSS", "NATURAL", "NATURAL LEFT"])
    text = f"{left} {kind} JOIN {right}"
    if not kind.startswith(("CROSS", "NATURAL")):
        text += f" ON k{dice.choice(numbers[:cut])} = k{dice.choice(numbers[cut:])}"
    return f"({text})" if dice.random() < 0.15 else text


@pytest.mark.parametrize("count", [40, pytest.param(1500, marks=pytest.mark.long)])
def test_random_joins_are_grouped_as_in_postgresql(sql, postgresql, count):
    for seed in range(count):
        text = f"SELECT * FROM {random_join(random.Random(seed), range(3 + seed % 4))}"
        assert Counter(rows_of(sql, text)) == Counter(rows_of(postgresql, text)), text
